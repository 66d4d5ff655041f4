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
    node.await_log("reloaded the client CAs");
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
    expired.await_health("[certificate]");
    expired.await_log("it rejected this node's certificate: expired");
    expired.setup.install(&expired.setup.authority.issue());
    wait_until("the new certificate", || expired.tls().ask("mn") == "MN");
}

#[test]
fn a_removed_password_stops_working_whatever_else_is_wrong() {
    let node = Node::start("LOGIN");
    let (mut open, works) = (node.plain(), |login| node.plain().log_in(login) == "STORED");
    assert_eq!(open.log_in(WRITER), "STORED");
    node.await_health("set client-key-file");
    node.setup.write("users", "app n3wer\napp:n3w\n");
    node.await_log("reload-failed: memcached-auth-file: users: line 1: expected USER:PASSWORD");
    assert_eq!([WRITER, "app n3w", READER].map(works), [false, true, true]);
    node.await_health("[reload-failed]");
    assert_eq!(node.metric("credential_reload_failing"), 1);
    node.setup.write("users", "");
    wait_until("the empty list", || node.metric("credential_reload_failing") == 0);
    assert_eq!(["app n3w", READER].map(works), [false, true]);
    fs::remove_file(node.setup.directory.path().join("readers")).unwrap();
    wait_until("the deletion", || !works(READER));
    assert!(open.ask("mn") == "MN" && !node.log().contains("n3w"));
}

#[test]
fn a_removed_or_expired_ca_admits_nobody_even_during_a_renewal() {
    let (setup, revoked, expired) =
        (Setup::new(), Authority::new("revoked"), Authority::until("expired", 2001));
    setup.write("ca.pem", &(setup.authority.pem() + &revoked.pem() + &expired.pem()));
    let node = setup.start("TLS CA --memcached-tls=require");
    let Setup { authority, memcached, .. } = &node.setup;
    let works =
        |ca: &Authority| Client::tls(*memcached, &authority.client(Some(&ca.issue()))).ask("mn") == "MN";
    assert_eq!([authority, &revoked, &expired].map(works), [true, true, false]);
    node.await_health("ca.pem: section 3: the certificate expired at 2001");
    node.setup.write("cert.pem", &authority.issue().certificate);
    node.await_log("this key does not match");
    node.setup.write("ca.pem", &(authority.pem() + &revoked.pem()[..200]));
    wait_until("the removal", || !works(&revoked) && works(authority));
    node.setup.write("ca.pem", "");
    wait_until("the empty list", || !works(authority));
    assert_eq!(node.tls().ask("mn"), "");
}
