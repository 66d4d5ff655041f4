//! The memcached login, and read-only users.

use super::node::{Node, READER, Setup, WRITER};

#[test]
fn nothing_runs_before_a_text_login() {
    let node = Node::start("TLS LOGIN --memcached-tls=accept");
    for mut client in [node.plain(), node.tls()] {
        for command in ["get k", "mg k v N0", "stats"] {
            assert_eq!(client.ask(command), "CLIENT_ERROR unauthenticated");
        }
        assert_eq!(client.set("k", &"v".repeat(100_000)), "CLIENT_ERROR unauthenticated");
        assert_eq!(client.set("k", "v"), "CLIENT_ERROR bad authentication token format");
        assert_eq!(client.log_in("app r3ad"), "CLIENT_ERROR authentication failure");
        // Commands may follow the login without waiting for its reply.
        assert_eq!(client.ask(&format!("set login 0 0 10\r\n{WRITER}\r\nget k login")), "STORED");
        assert_eq!(client.values().len(), 0);
        assert_eq!(client.ask("ms other 1\r\nx"), "HD");
    }
    node.await_metric("memcached_auth_failed", 12);
    node.await_log("refused: wrong user or password");
    assert!(!node.log().contains("r3ad"));
}

#[test]
fn a_binary_client_logs_in_with_sasl_beside_a_client_key() {
    let setup = Setup::new();
    setup.write("client.key", "a key of the native clients");
    let node = setup.start("LOGIN --client-key-file=client.key");
    let (mut client, failure) = (node.plain(), (0x20, "Auth failure.".to_owned()));
    assert_eq!(client.binary(1, 8, "k", "v"), failure);
    client.await_close();
    let mut client = node.plain();
    assert_eq!(client.binary(0x20, 0, "", ""), (0, "PLAIN".to_owned()));
    assert_eq!(client.binary(0x21, 0, "PLAIN", "\0app\0wrong"), failure);
    assert_eq!(client.binary(0x21, 0, "PLAIN", "\0app\0s3cret"), (0, "Authenticated".to_owned()));
    assert_eq!([client.binary(0, 0, "k", "").0, client.binary(1, 8, "k", "v").0], [1, 0]);
    node.await_metric("memcached_auth_failed", 2);
}

#[test]
fn a_read_only_user_changes_nothing() {
    let node = Node::start("LOGIN --memcached-flush=on");
    let (mut writer, mut reader, refusal) =
        (node.plain(), node.plain(), "CLIENT_ERROR this user is read-only");
    assert_eq!([writer.log_in(WRITER), reader.log_in(READER), writer.set("k", "1")], ["STORED"; 3]);
    assert_eq!([writer.ask("ms stale 1\r\nx"), writer.ask("md stale I")], ["HD"; 2]);
    let before = writer.ask("mg k c t s");
    // An oversized `set` would delete the old value.
    let oversized = format!("set k 0 0 {}\r\n{}", 2 << 20, "x".repeat(2 << 20));
    let writes = [
        "set k 0 0 1\r\n2",
        "add new 0 0 1\r\n2",
        "append k 0 0 1\r\n2",
        "cas k 0 0 1 7\r\n2",
        &oversized,
        "delete k",
        "incr k 1",
        "touch k 9",
        "gat 9 k",
        "gats 9 k",
        "mg k T9",
        "mg new N9",
        "mg k R9",
        "ms k 1\r\n2",
        "ms k 1 E7\r\n2",
        "md k",
        "md k I q",
        "ma k",
        "ma new N0",
        "flush_all",
        "stats reset",
    ];
    for command in writes {
        assert_eq!(reader.ask(command), refusal, "{:.20}", command);
    }
    let mut quiet = node.plain();
    assert_eq!(quiet.log_in(READER), "STORED");
    assert_eq!(quiet.ask("delete k noreply\r\nmn"), "", "a refused write with noreply closes the connection");
    let mut binary = node.plain();
    assert_eq!(binary.binary(0x21, 0, "PLAIN", "\0report\0r3ad").0, 0);
    for (opcode, extra_bytes, key) in [(1, 8, "k"), (0x14, 0, "k"), (5, 20, "k"), (0x1d, 4, "k"), (8, 0, "")]
    {
        assert_eq!(binary.binary(opcode, extra_bytes, key, ""), (0x20, "this user is read-only".to_owned()));
    }
    node.await_metric("refused_privilege", writes.len() as u64 + 6);
    assert_eq!((reader.get("k new"), binary.binary(0, 0, "k", "").1), (vec!["1".to_owned()], "1".to_owned()));
    assert_eq!(reader.ask("mg k c t s"), before);
    // A plain read of a stale item leaves its lease to a client that can refill it.
    assert_eq!([reader.ask("mg stale"), writer.ask("mg stale")], ["HD X", "HD X W"]);
    assert!(reader.ask("stats").starts_with("STAT "));
}

#[test]
fn a_repeated_login_is_answered_but_not_stored() {
    let node = Node::start("LOGIN");
    let (mut writer, mut reader) = (node.plain(), node.plain());
    assert_eq!(
        [
            writer.log_in(WRITER),
            writer.log_in(WRITER),
            writer.set("other", READER),
            reader.log_in(READER),
            reader.log_in(READER)
        ],
        ["STORED"; 5]
    );
    assert_eq!(writer.ask(&format!("set login 0 0 10 noreply\r\n{WRITER}\r\nmn")), "MN");
    assert_eq!(writer.set("similar", "app s3creT"), "STORED");
    assert_eq!(reader.get("login other similar"), ["app s3creT"]);
}
