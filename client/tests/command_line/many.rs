//! The multi-key commands: key files, deadlines and refusals.

use expect_test::expect;
use violet_client::Refusal;
use violet_client::wire::Status;
use violet_client::wire::item::Verb;

use super::{answers, check, run};
use crate::scripted::Server;

#[test]
fn keys_may_come_from_a_dump() {
    let dump = "{\"violet_dump\":1}\n{\"key\":\"a\",\"value\":\"b\",\"written\":\"1.2\"}\n{\"end\":true,\"keys\":1}\n";
    for input in ["{\"key\":\"a\"}\n", "\u{feff}{\"key_hex\":\"61\"}\r\n\r\n", dump] {
        let removes = |server: Server| {
            let request = server.receive();
            assert_eq!((request.item().verb, request.item().name), (Verb::Remove, &b"a"[..]));
            server.answer(&request, Status::Success);
        };
        let success = expect![[r#"
            out: ""
            err: ""
            exit: 0
        "#]];
        check(&["remove-many", "--file", "-"], input.as_bytes(), removes, success);
    }
}

#[test]
fn a_bad_key_file_sends_nothing() {
    let server = Server::open();
    for (input, expected) in [
        ("{\"key\":\"a\"}\nplain\n", "line 2: expected {"),
        ("{\"violet_dump\":1}\n{\"key\":\"a\"}\n", "line 3: the dump is truncated"),
        ("", "line 1: the input is empty"),
    ] {
        for command in ["get-many", "remove-many"] {
            let said = run(
                &server.address().to_string(),
                &["-s", "SERVER", command, "--file", "-"],
                input.as_bytes(),
            );
            assert!(said.contains(expected) && said.ends_with("exit: 2\n"), "{said}");
        }
    }
    assert!(server.receive_soon().is_none());
}

#[test]
fn an_access_refusal_is_named_once() {
    check(
        &["remove-many", "a", "b", "c"],
        b"",
        answers(Refusal::SourceNotAllowed.status()),
        expect![[r#"
            out: ""
            err: "violet-client: 3 keys refused: SERVER answered: the source address is not in allow-clients\n"
            exit: 4
        "#]],
    );
}

#[test]
fn one_deadline_covers_all_keys() {
    let server = Server::open();
    // The last key is alone in the second call, which starts after the deadline.
    let input = "{\"key\":\"a\"}\n".repeat(10_000) + "{\"key\":\"last\"}\n";
    let arguments =
        ["-s", "SERVER", "--timeout-ms", "3600000", "--deadline-ms", "20", "remove-many", "--file", "-"];
    assert!(run(&server.address().to_string(), &arguments, input.as_bytes()).ends_with("exit: 3\n"));
    while let Some(request) = server.receive_soon() {
        assert!(!request.bytes.windows(4).any(|bytes| bytes == b"last"));
    }
    let arguments = ["-s", "SERVER", "--timeout-ms", "3600000", "--deadline-ms", "20", "get", "key"];
    assert!(run(&server.address().to_string(), &arguments, b"").ends_with("exit: 3\n"));
}
