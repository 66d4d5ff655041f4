//! Commands about a key: its value, its concurrent values, its holders.

use expect_test::expect;
use violet_client::wire::{Context, Key, Operation, Status, Value};

use super::{answers, check, run};
use crate::scripted::Server;

fn stores(value: &'static [u8], version: i32) -> impl FnOnce(Server) + Send + 'static {
    move |server| {
        let request = server.receive();
        let key = Key::parse(b"key").unwrap();
        let value = Value { bytes: value, version };
        assert_eq!(request.operation(), Operation::Put { key, value });
        server.answer(&request, Status::Success);
    }
}

#[test]
fn a_value_comes_from_an_argument_a_file_or_standard_input() {
    let nothing_said = || {
        expect![[r#"
            out: ""
            err: ""
            exit: 0
        "#]]
    };
    check(&["put", "key", "value"], b"", stores(b"value", 0), nothing_said());
    check(&["put", "key", "-7", "--version", "-1"], b"", stores(b"-7", -1), nothing_said());
    check(&["put", "key", "-"], b"a\nb\0\xff", stores(b"a\nb\0\xff", 0), nothing_said());
    check(&["put", "key"], b"", stores(b"", 0), nothing_said());
    check(&["put", "--key-hex", "6B6579", "value"], b"", stores(b"value", 0), nothing_said());
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripted/mod.rs");
    let contents = include_bytes!("../scripted/mod.rs");
    check(&["put", "key", "--file", file], b"", stores(contents, 0), nothing_said());
}

#[test]
fn a_value_is_written_as_it_is() {
    let found = |server: Server| server.answer_hit(&server.receive(), b"a\nb", -1);
    check(
        &["get", "key"],
        b"",
        found,
        expect![[r#"
            out: "a\nb"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["--json", "get", "key"],
        b"",
        found,
        expect![[r#"
            out: "{\"key\":\"key\",\"outcome\":\"success\",\"value\":\"a\\nb\",\"version\":-1}\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["--json", "get", "key"],
        b"",
        |server| server.answer_hit(&server.receive(), b"\xff\0", 0),
        expect![[r#"
            out: "{\"key\":\"key\",\"outcome\":\"success\",\"value_hex\":\"ff00\",\"version\":0}\n"
            err: ""
            exit: 0
        "#]],
    );
}

#[test]
fn a_missing_key_is_1() {
    for command in ["get", "remove", "siblings"] {
        check(
            &[command, "key"],
            b"",
            answers(Status::NoSuchKey),
            expect![[r#"
                out: ""
                err: "violet-client: no such key\n"
                exit: 1
            "#]],
        );
    }
    check(
        &["--json", "remove", "key"],
        b"",
        answers(Status::NoSuchKey),
        expect![[r#"
            out: "{\"error\":\"no such key\",\"key\":\"key\",\"outcome\":\"no such key\"}\n"
            err: ""
            exit: 1
        "#]],
    );
}

#[test]
fn who_mixes_up_the_formats_is_told() {
    let other_format = |server: Server| {
        server.answer(&server.receive(), Status::NoSuchKey);
        server.answer_hit(&server.receive(), b"hello", 0);
    };
    check(
        &["get", "greeting"],
        b"",
        other_format,
        expect![[r#"
            out: ""
            err: "violet-client: the key exists in the other wire format; use --format raw\nviolet-client: no such key\n"
            exit: 1
        "#]],
    );
}

#[test]
fn siblings_are_lines_and_a_context() {
    let reads = |server: Server| {
        let request = server.receive();
        assert_eq!(request.operation(), Operation::GetSiblings { key: Key::parse(b"key").unwrap() });
        let field = b"\x02\0\x01\xff\x03\x08\0\x07\0\0\0two word\x03\0\xff\xff\xff\xffa\nb\0\0\0\0\0\0";
        server.answer_value(&request, field, 0);
    };
    check(
        &["siblings", "key"],
        b"",
        reads,
        expect![[r#"
            out: "value 7 two word\nvalue-hex -1 610a62\nvalue 0 \ncontext 01ff\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["--json", "siblings", "key"],
        b"",
        reads,
        expect![[r#"
            out: "{\"context\":\"01ff\",\"key\":\"key\",\"outcome\":\"success\",\"values\":[{\"value\":\"two word\",\"version\":7},{\"value\":\"a\\nb\",\"version\":-1},{\"value\":\"\",\"version\":0}]}\n"
            err: ""
            exit: 0
        "#]],
    );
}

#[test]
fn what_would_break_a_line_or_turn_it_around_is_written_out() {
    let reads = |server: Server| {
        let field = b"\x02\0\x01\xff\x01\x04\0\0\0\0\0\xe2\x80\xaea";
        server.answer_value(&server.receive(), field, 0);
    };
    check(
        &["siblings", "key"],
        b"",
        reads,
        expect![[r#"
            out: "value-hex 0 e280ae61\ncontext 01ff\n"
            err: ""
            exit: 0
        "#]],
    );
    // It is too long, so nobody is asked.
    let key = format!("a\n{}", "b".repeat(249));
    expect![[r#"
        out: ""
        err: "violet-client: a\\n...b: the key has 251 bytes; 1 to 250 are allowed\n"
        exit: 2
    "#]]
    .assert_eq(&run("none", &["--servers", "127.0.0.1:9", "get-many", &key], b"").replace(&key[3..], "..."));
}

#[test]
fn a_value_goes_with_a_context() {
    let stores_with = |context: &'static [u8]| {
        move |server: Server| {
            let request = server.receive();
            let (key, context) = (Key::parse(b"key").unwrap(), Context::parse(context).unwrap());
            let value = Value { bytes: b"value", version: 3 };
            assert_eq!(request.operation(), Operation::PutWithContext { key, context, value });
            server.answer_value(&request, b"\x02\0\x02\xfe\0", 0);
        }
    };
    let put = ["put", "key", "value", "--version", "3", "--context"];
    check(
        &[&put[..], &["01Ff"]].concat(),
        b"",
        stores_with(b"\x01\xff"),
        expect![[r#"
            out: "context 02fe\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &[&put[..], &["", "--json"]].concat(),
        b"",
        stores_with(b""),
        expect![[r#"
            out: "{\"context\":\"02fe\",\"key\":\"key\",\"outcome\":\"success\"}\n"
            err: ""
            exit: 0
        "#]],
    );
}

#[test]
fn who_answers_for_a_key_is_printed() {
    let tells = |server: Server| {
        let request = server.receive();
        assert_eq!(request.operation(), Operation::Locate { key: Key::parse(b"key").unwrap() });
        server.answer_value(&request, b"127.0.0.1:1 replica\n127.0.0.1:2 stand-in\n", 0);
    };
    check(
        &["where", "key"],
        b"",
        tells,
        expect![[r#"
            out: "127.0.0.1:1 replica\n127.0.0.1:2 stand-in\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["--json", "where", "key"],
        b"",
        tells,
        expect![[r#"
            out: "{\"holders\":[\"127.0.0.1:1 replica\",\"127.0.0.1:2 stand-in\"],\"key\":\"key\",\"outcome\":\"success\",\"server\":\"SERVER\"}\n"
            err: ""
            exit: 0
        "#]],
    );
}
