//! Certificates and passwords that change while the node runs.

use super::authority::Authority;
use super::client::Client;
use super::node::{Node, READER, Setup, WRITER};
use crate::fixture::wait_until;
use std::fs;
use std::os::unix::fs::symlink;

const EXPIRY: &str = "tls_certificate_expiry_timestamp_seconds";

/// Publishes a CA and a pair as the kubelet does: in a new directory, to which it then renames a symlink.
fn publish(setup: &Setup, version: &str, authority: &Authority) {
    let (root, pair) = (setup.directory.path(), authority.issue());
    fs::create_dir(root.join(version)).unwrap();
    for (name, text) in [("cert.pem", pair.certificate), ("key.pem", pair.key), ("ca.pem", authority.pem())] {
        fs::write(root.join(version).join(name), text).unwrap();
        if !root.join(name).is_symlink() {
            fs::remove_file(root.join(name)).unwrap();
            symlink(format!("..data/{name}"), root.join(name)).unwrap();
        }
    }
    symlink(version, root.join("..next")).unwrap();
    fs::rename(root.join("..next"), root.join("..data")).unwrap();
}

#[test]
fn a_swapped_secret_applies_to_new_connections_of_both_ports() {
    let (setup, new) = (Setup::new(), Authority::new("new"));
    publish(&setup, "1", &setup.authority);
    let node = setup.start("TLS CA --memcached-tls=require --admin-tls=require");
    let Setup { authority: old, memcached, admin, .. } = &node.setup;
    let mut open = Client::tls(*memcached, &old.client(Some(&old.issue())));
    assert_eq!(open.ask("mn"), "MN");
    publish(&node.setup, "2", &new);
    node.await_log("reloaded the TLS files; the certificate is valid until 2100-01-01");
    let config = new.client(Some(&new.issue()));
    assert_eq!([Client::tls(*memcached, &config).ask("mn"), open.ask("mn")], ["MN"; 2]);
    assert_eq!(Client::tls(*admin, &config).http("/metrics", "").0, 200);
    assert_eq!(Client::tls(*memcached, &new.client(Some(&old.issue()))).ask("mn"), "");
}

#[test]
fn unusable_files_leave_the_old_certificate_in_use() {
    let node = Node::start("TLS --memcached-tls=require");
    let (setup, next) = (&node.setup, node.setup.authority.issue_for(2000, 2101));
    let expiry = node.metric(EXPIRY);
    setup.write("cert.pem", &next.certificate[..200]);
    node.await_log("tls-cert-file: cert.pem: a PEM section has no END line");
    setup.write("cert.pem", &next.certificate);
    node.await_log("tls-key-file: key.pem: this key does not match");
    setup.install(&setup.authority.issue_for(2000, 2001));
    node.await_log("expired at 2001-01-01T00:00:00Z; the previous files stay in use");
    assert_eq!((node.tls().ask("mn").as_str(), node.metric(EXPIRY)), ("MN", expiry));
    assert!(3 <= node.metric("credential_reloads_failed"));
    setup.install(&next);
    node.await_metric(EXPIRY, expiry + 365 * 86_400);
    node.await_metric("credential_reloads", 1);
}

#[test]
fn a_node_names_its_own_invalid_certificate_and_recovers_with_a_new_one() {
    let start = |from, until| {
        let setup = Setup::new();
        setup.install(&setup.authority.issue_for(from, until));
        setup.start("TLS --memcached-tls=require")
    };
    let (expired, early) = (start(2000, 2001), start(2099, 2100));
    expired.await_log("tls-cert-file: cert.pem: the certificate expired at 2001-01-01T00:00:00Z");
    early.await_log("tls-cert-file: cert.pem: the certificate is not valid before 2099-01-01T00:00:00Z");
    assert_eq!(expired.tls().ask("mn"), "");
    expired.await_log("it rejected this node's certificate: expired");
    expired.setup.install(&expired.setup.authority.issue());
    wait_until("the new certificate", || expired.tls().ask("mn") == "MN");
}

#[test]
fn passwords_rotate_and_a_bad_file_changes_nothing() {
    let node = Node::start("LOGIN");
    let mut open = node.plain();
    assert_eq!(open.log_in(WRITER), "STORED");
    node.setup.write("users", "app:n3w\napp n3wer\n");
    node.await_log(
        "memcached-auth-file: users: line 2: expected USER:PASSWORD; the previous files stay in use",
    );
    assert_eq!(node.plain().log_in(WRITER), "STORED");
    node.setup.write("readers", "");
    node.setup.write("users", "app:n3w\n");
    wait_until("the new password", || node.plain().log_in("app n3w") == "STORED");
    assert_eq!(
        [WRITER, READER].map(|it| node.plain().log_in(it)),
        ["CLIENT_ERROR authentication failure"; 2]
    );
    assert!(open.ask("mn") == "MN" && !node.log().contains("n3w"));
}
