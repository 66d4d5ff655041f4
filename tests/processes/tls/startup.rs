//! The settings and files with which a node does not start.

use super::node::{ADMIN_TOKEN, Setup};
use crate::fixture::refusal_of;

#[test]
fn conflicts_and_unusable_files_are_refused_with_the_cause() {
    let setup = Setup::new();
    setup.write("other.pem", &setup.authority.issue().key);
    setup.write("same.token", &format!("{ADMIN_TOKEN}\r\n"));
    setup.write("bad", "app:one\n\nhunter2\n");
    let refusals = [
        "--memcached-tls=require",
        "--client-key-file=admin.token",
        "TLS CA --memcached-tls=accept",
        "--admin-tls=require --tls-cert-file=cert.pem --tls-key-file=other.pem",
        "--admin-tls=require --tls-cert-file=key.pem --tls-key-file=cert.pem",
        "TLS --admin-tls=require --tls-client-ca-file=missing",
        "--memcached-auth-file=bad",
        "--memcached-auth-file=users --memcached-read-only-auth-file=users",
        "--admin-token-file=admin.token --metrics-token-file=same.token",
        "--admin-token-file=admin.token --metrics-token-file=bad",
    ];
    expect_test::expect![[r#"
        violet: memcached-tls needs tls-cert-file and tls-key-file
        violet: memcached: the port would bypass client-key-file; set memcached-auth-file, or memcached-tls=require with tls-client-ca-file
        violet: memcached-tls: with accept, plaintext clients would bypass tls-client-ca-file; use require, or set memcached-auth-file
        violet: tls-key-file: other.pem: this key does not match the first certificate in tls-cert-file
        violet: tls-cert-file: key.pem: has no PEM certificate (BEGIN CERTIFICATE)
        violet: tls-client-ca-file: missing: No such file or directory (os error 2)
        violet: memcached-auth-file: bad: line 3: expected USER:PASSWORD
        violet: memcached-read-only-auth-file: users: line 3: this user and password are in both auth files
        violet: metrics-token-file: this is the admin token, which can start a profile; create a separate token
        violet: metrics-token-file: bad: allowed: one word of printable ASCII characters
    "#]]
    .assert_eq(&refusals.map(|flags| refusal_of(&mut setup.command(flags)) + "\n").concat());
}
