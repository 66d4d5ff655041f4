//! The commands that use items.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use std::thread;

use expect_test::expect;
use violet_client::wire::batch::pieces::batch_id_of;
use violet_client::wire::item::{CONFLICT, key_of};
use violet_client::wire::scan::Query;
use violet_client::wire::{Operation, Status};

use super::run;
use crate::scripted::{Script, Server};

/// Runs a command line against a server that gives these answers. A success has the value `42`. `LONG` is a 33-byte key.
fn transcript(line: &str, input: &[u8], answers: &'static [Status]) -> String {
    let (server, long) = (Server::open(), "k".repeat(33));
    let address = server.address().to_string();
    let requests = thread::spawn(move || {
        let answer = |&status| {
            let request = server.receive();
            let Operation::Unknown(_) = request.operation() else {
                server.answer(&request, status);
                return format!("plain {}; ", request.operation().command());
            };
            if status == Status::Success {
                server.answer_item(&request, b"42")
            } else {
                server.answer(&request, status)
            }
            let it = request.item();
            format!("{:?} {:?} {} {} {:?}; ", it.verb, it.expiry, it.token, it.delta, it.initial)
        };
        answers.iter().map(answer).collect::<String>()
    });
    let arguments = format!("--servers SERVER --timeout-ms 60000 {}", line.replace("LONG", &long));
    let output = run(&address, &Vec::from_iter(arguments.split(' ')), input).replace(&long, "LONG");
    format!("{line} => {}{}\n", requests.join().unwrap(), output.trim_end().replace('\n', " "))
}

#[test]
fn each_command_sends_its_verb() {
    let lines = [
        "put k v --ttl 90",
        "add k v --ttl 250ms --json",
        "set k v --json",
        "replace k v",
        "cas k v --token 5",
        "remove k --token 5",
        "touch k --ttl 2h",
        "touch k --no-ttl",
        "incr k",
        "decr k 3 --initial 9 --ttl 1 --json",
        "ttl k",
        "get k --token",
        "get k --token --json",
        "put LONG v",
        "get LONG",
        "remove LONG",
    ];
    expect![[r#"
        put k v --ttl 90 => Set AfterMs(90000) 0 0 None; out: "" err: "" exit: 0
        add k v --ttl 250ms --json => Add AfterMs(250) 0 0 None; out: "{\"key\":\"k\",\"outcome\":\"success\",\"token\":\"7\"}\n" err: "" exit: 0
        set k v --json => Set Never 0 0 None; out: "{\"key\":\"k\",\"outcome\":\"success\",\"token\":\"7\"}\n" err: "" exit: 0
        replace k v => Replace Never 0 0 None; out: "" err: "" exit: 0
        cas k v --token 5 => Set Never 5 0 None; out: "" err: "" exit: 0
        remove k --token 5 => Remove Never 5 0 None; out: "" err: "" exit: 0
        touch k --ttl 2h => Touch AfterMs(7200000) 0 0 None; out: "" err: "" exit: 0
        touch k --no-ttl => Touch Never 0 0 None; out: "" err: "" exit: 0
        incr k => Increment Never 0 1 None; out: "42\n" err: "" exit: 0
        decr k 3 --initial 9 --ttl 1 --json => Decrement AfterMs(1000) 0 3 Some(9); out: "{\"key\":\"k\",\"outcome\":\"success\",\"value\":\"42\"}\n" err: "" exit: 0
        ttl k => Get Never 0 0 None; out: "2\n" err: "" exit: 0
        get k --token => Get Never 0 0 None; out: "7\n" err: "" exit: 0
        get k --token --json => Get Never 0 0 None; out: "{\"key\":\"k\",\"outcome\":\"success\",\"token\":\"7\",\"ttl_ms\":1500,\"value\":\"42\",\"version\":3}\n" err: "" exit: 0
        put LONG v => Set Never 0 0 None; out: "" err: "" exit: 0
        get LONG => Get Never 0 0 None; out: "42" err: "" exit: 0
        remove LONG => Remove Never 0 0 None; out: "" err: "" exit: 0
    "#]].assert_eq(&lines.map(|line| transcript(line, b"", &[Status::Success])).concat());
}

#[test]
fn plain_requests_are_used_for_short_puts_and_for_servers_without_items() {
    let lines = format!(
        "{{\"key\":\"a\",\"value\":\"{}\"}}\n{}\n{}",
        "v".repeat(10_001),
        r#"{"key":"a","value":"v","token":"5"}"#,
        r#"{"key":"a","value":"v","expires":1766282874000}"#
    );
    let transcripts = [
        transcript("put k", &[0; 10_000], &[Status::Success]),
        transcript("put k", &[0; 10_001], &[Status::Success]),
        transcript("get k", b"", &[Status::Success]),
        transcript("get-many k", b"", &[Status::Success]),
        transcript("remove-many k", b"", &[Status::Success]),
        transcript("get k --policy 2016", b"", &[Status::UnknownCommand, Status::Success]),
        transcript("remove k", b"", &[Status::UnknownCommand, Status::Success]),
        transcript("set-many --ttl 5", lines.as_bytes(), &[Status::Success; 3]),
        transcript("put-many", lines.as_bytes(), &[Status::Success; 3]),
    ];
    expect![[r#"
        put k => plain 1; out: "" err: "" exit: 0
        put k => Set Never 0 0 None; out: "" err: "" exit: 0
        get k => Get Never 0 0 None; out: "42" err: "" exit: 0
        get-many k => Get Never 0 0 None; out: "{\"key\":\"k\",\"value\":\"42\",\"version\":3}\n" err: "" exit: 0
        remove-many k => Remove Never 0 0 None; out: "" err: "" exit: 0
        get k --policy 2016 => Get Never 0 0 None; plain 2; out: "" err: "" exit: 0
        remove k => Remove Never 0 0 None; plain 3; out: "" err: "" exit: 0
        set-many --ttl 5 => Set AfterMs(5000) 0 0 None; Set AfterMs(5000) 0 0 None; Set AfterMs(5000) 0 0 None; out: "" err: "" exit: 0
        put-many => Set Never 0 0 None; plain 1; Set AtMs(1766282874000) 0 0 None; out: "" err: "" exit: 0
    "#]].assert_eq(&transcripts.concat());
}

#[test]
fn failed_conditions_and_bad_input_have_their_exit_codes() {
    let cases: [(&str, &[Status]); 14] = [
        ("add k v", &[CONFLICT]),
        ("cas k v --token 5 --json", &[CONFLICT]),
        ("incr k", &[CONFLICT]),
        ("replace k v", &[Status::NoSuchKey]),
        ("get LONG", &[Status::NoSuchKey]),
        ("get LONG", &[Status::UnknownCommand]),
        ("put k v --ttl 0", &[]),
        ("put k v --ttl -5s", &[]),
        ("put k v --ttl 1 --context 00", &[]),
        ("cas k v --token 0", &[]),
        ("incr k -1", &[]),
        ("incr k --ttl 1", &[]),
        ("touch k", &[]),
        ("add k v --format raw --version 1", &[]),
    ];
    expect![[r#"
        add k v => Add Never 0 0 None; out: "" err: "violet-client: the key exists\n" exit: 5
        cas k v --token 5 --json => Set Never 5 0 None; out: "{\"error\":\"the token does not match; the key was written since it was read, or has siblings\",\"outcome\":\"conflict\"}\n" err: "" exit: 5
        incr k => Increment Never 0 1 None; out: "" err: "violet-client: the value is not an unsigned 64-bit decimal number, or the key has siblings\n" exit: 5
        replace k v => Replace Never 0 0 None; out: "" err: "violet-client: no such key\n" exit: 1
        get LONG => Get Never 0 0 None; out: "" err: "violet-client: no such key\n" exit: 1
        get LONG => Get Never 0 0 None; out: "" err: "violet-client: TTLs, conditional writes, counters, long keys and large values need items, which SERVER does not support\n" exit: 4
        put k v --ttl 0 => out: "" err: "violet-client: invalid value '0' for '--ttl <TTL>': expected whole seconds or a time such as 500ms, 15m, 2h or 7d, from 1ms to 3650d (see --help)\n" exit: 2
        put k v --ttl -5s => out: "" err: "violet-client: invalid value '-5s' for '--ttl <TTL>': expected whole seconds or a time such as 500ms, 15m, 2h or 7d, from 1ms to 3650d (see --help)\n" exit: 2
        put k v --ttl 1 --context 00 => out: "" err: "violet-client: the argument '--ttl <TTL>' cannot be used with '--context <HEX>' (see --help)\n" exit: 2
        cas k v --token 0 => out: "" err: "violet-client: invalid value '0' for '--token <N>': expected the positive number that 'get --token' printed (see --help)\n" exit: 2
        incr k -1 => out: "" err: "violet-client: invalid value '-1' for '[DELTA]': expected a whole number from 0 to 18446744073709551615 (see --help)\n" exit: 2
        incr k --ttl 1 => out: "" err: "violet-client: the following required arguments were not provided: --initial <N> (see --help)\n" exit: 2
        touch k => out: "" err: "violet-client: the following required arguments were not provided: --ttl <TTL> (see --help)\n" exit: 2
        add k v --format raw --version 1 => out: "" err: "violet-client: the raw format has no versions; omit --version\n" exit: 2
    "#]].assert_eq(&cases.map(|(line, answers)| transcript(line, b"", answers)).concat());
}

#[test]
fn a_batch_reports_each_line_or_sends_nothing() {
    let lines = br#"{"op":"set","key":"k","value_hex":"ff","ttl_ms":5}
        {"op":"cas","key":"k","value":"v","token":"18446744073709551615"}
        {"op":"increment","key_hex":"6b","initial":3,"ttl_ms":null}
        {"op":"get","key":"k"}"#;
    let mut shown =
        transcript("batch", lines, &[Status::Success, CONFLICT, Status::Success, Status::NoSuchKey]);
    for bad in [
        r#"{"op":"set","key":"k","value":"v","token":1}"#,
        r#"{"op":"touch","key":"k","ttl_ms":-1}"#,
        r#"{"op":"get","key":""}"#,
        r#"{"op":"add","key":"k"}"#,
    ] {
        shown += &transcript("batch", &[lines, &b"\n"[..], bad.as_bytes()].concat(), &[]);
    }
    shown += &transcript("batch", b"\n", &[]);
    expect![[r#"
        batch => Set AfterMs(5) 0 0 None; Set Never 18446744073709551615 0 None; Increment Never 0 1 Some(3); Get Never 0 0 None; out: "{\"key\":\"k\",\"outcome\":\"success\",\"token\":\"7\"}\n{\"error\":\"the token does not match; the key was written since it was read, or has siblings\",\"key\":\"k\",\"outcome\":\"conflict\"}\n{\"key\":\"k\",\"outcome\":\"success\",\"value\":\"42\"}\n{\"error\":\"no such key\",\"key\":\"k\",\"outcome\":\"no such key\"}\n" err: "" exit: 1
        batch => out: "" err: "violet-client: standard input line 5: this operation has no field \"token\". Nothing was sent\n" exit: 2
        batch => out: "" err: "violet-client: standard input line 5: ttl_ms is not a whole number, or is out of range. Nothing was sent\n" exit: 2
        batch => out: "" err: "violet-client: standard input line 5: the key has 0 bytes; 1 to 250 are allowed. Nothing was sent\n" exit: 2
        batch => out: "" err: "violet-client: standard input line 5: expected a string in either value or value_hex. Nothing was sent\n" exit: 2
        batch => out: "" err: "violet-client: the input has no operations\n" exit: 2
    "#]].assert_eq(&shown);
}

#[test]
fn the_retry_of_a_scan_asks_for_a_smaller_page() {
    let server = Server::open();
    let address = server.address().to_string();
    let script = crate::scripted::Script::play(move || {
        let sizes = [(); 2].map(|()| server.receive()).map(|request| {
            let page_bytes = Query::decode(request.format(), &request.bytes).unwrap().page_bytes;
            if page_bytes < 48 << 10 {
                server.answer_value(&request, b"\x00\x01a", 0);
            }
            page_bytes
        });
        assert_eq!(sizes, [48 << 10, 24 << 10]);
    });
    let shown = super::run(&address, &["--servers", "SERVER", "--timeout-ms", "1000", "scan"], b"");
    script.end();
    assert!(shown.ends_with("exit: 0\n"), "{shown}");
}

#[test]
fn a_scan_follows_its_cursor_past_empty_pages() {
    let pages = |server: Server| {
        for (cursor, page) in [(&b""[..], &b"\x01A\x02p1"[..]), (b"A", b"\x01B"), (b"B", b"\x00\x02p\xff")] {
            let request = server.receive();
            server.answer_value(&request, page, 0);
            assert_eq!(
                Query::decode(request.format(), &request.bytes),
                Ok(Query { cursor, prefix: b"p", page_bytes: 48 << 10 })
            );
            assert!(batch_id_of(request.id()).is_some(), "it is a limited read");
        }
    };
    super::check(
        &["scan", "p", "--datagram-bytes", "600"],
        b"",
        pages,
        expect![[r#"
        out: "{\"key\":\"p1\"}\n{\"key_hex\":\"70ff\"}\n"
        err: ""
        exit: 0
    "#]],
    );
}

#[test]
fn a_scan_prints_each_page_before_the_next_and_ends_on_a_closed_pipe() {
    let server = Server::open();
    let mut child = Command::new(env!("CARGO_BIN_EXE_violet-client"))
        .args(["--servers", &server.address().to_string(), "--timeout-ms", "3600000", "scan", "p"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    server.answer_value(&server.receive(), b"\x01A\x02p1", 0);
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "{\"key\":\"p1\"}\n");
    server.answer_value(&server.receive(), b"\x01B\x02p2", 0);
    assert_eq!(child.wait().unwrap().code(), Some(141));
}

#[test]
fn a_lost_number_is_6() {
    super::check(
        &["incr", "k"],
        b"",
        super::answers(Status::Success),
        expect![[r#"
        out: ""
        err: "violet-client: the counter was changed, but the result was lost; read the key instead of retrying\n"
        exit: 6
    "#]],
    );
}

#[test]
fn a_long_key_is_located_by_its_hash() {
    let (server, name) = (Server::open(), "k".repeat(250));
    let (address, key) = (server.address().to_string(), key_of(name.as_bytes()).unwrap());
    let script = Script::play(move || {
        let request = server.receive();
        server.answer_value(&request, b"holder", 0);
        assert_eq!(request.operation(), Operation::Locate { key });
    });
    assert!(run(&address, &["--servers", "SERVER", "where", &name], b"").ends_with("exit: 0\n"));
    script.end();
}

#[test]
fn activate_says_that_it_is_not_needed() {
    expect![[r#"
        out: ""
        err: "violet-client: 'activate' is no longer needed, because every cluster takes items; remove the call (see --help)\n"
        exit: 2
    "#]]
    .assert_eq(&run("SERVER", &["activate", "--wait-seconds", "0"], b""));
}

#[test]
fn activate_is_in_no_help_text() {
    for arguments in ["--help", "print man", "print completions bash", "print completions zsh"] {
        let text = run("SERVER", &Vec::from_iter(arguments.split(' ')), b"");
        assert!(text.contains("replicas") && !text.contains("activat"), "{arguments}: {text}");
    }
}
