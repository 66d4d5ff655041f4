//! The command line from outside: arguments and standard input in; standard output, standard error and
//! exit code out.

mod bulk;
mod forget;
mod items;
mod keys;
mod large;
mod many;
mod recover;
mod servers;
mod sites;

use std::io::Write;
use std::process::{Command, Stdio};

use crate::scripted::{Script, Server};
use expect_test::{Expect, expect};
use violet_client::wire::Status;

/// Runs the program and shows all that came out of it. `SERVER` stands for the scripted server.
fn run(server: &str, arguments: &[&str], input: &[u8]) -> String {
    let mut child = Command::new(env!("CARGO_BIN_EXE_violet-client"))
        .args(arguments.iter().map(|argument| argument.replace("SERVER", server)))
        .env_remove("VIOLET_SERVERS")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    let [out, err] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).replace(server, "SERVER"));
    format!("out: {out:?}\nerr: {err:?}\nexit: {}\n", output.status.code().unwrap())
}

/// Runs the program against a server that plays a script.
fn check(arguments: &[&str], input: &[u8], script: impl FnOnce(Server) + Send + 'static, expected: Expect) {
    let server = Server::open();
    let address = server.address().to_string();
    let script = Script::play(move || script(server));
    let mut all = vec!["--servers", "SERVER", "--timeout-ms", "60000"];
    all.extend(arguments);
    let shown = run(&address, &all, input);
    script.end();
    expected.assert_eq(&shown);
}

fn answers(status: Status) -> impl FnOnce(Server) + Send + 'static {
    move |server| server.answer(&server.receive(), status)
}

#[test]
fn a_refusal_is_4_and_says_why() {
    check(
        &["put", "key", "value"],
        b"",
        answers(Status::OutOfSpace),
        expect![[r#"
            out: ""
            err: "violet-client: SERVER answered: out of space\n"
            exit: 4
        "#]],
    );
    check(
        &["pid"],
        b"",
        answers(Status::UnknownCommand),
        expect![[r#"
            out: ""
            err: "violet-client: SERVER answered: unknown command\n"
            exit: 4
        "#]],
    );
}

#[test]
fn who_waits_is_told_and_hears_who_was_asked() {
    let servers = [Server::open(), Server::open()];
    let [one, other] = servers.each_ref().map(|server| server.address().to_string());
    let list = format!("{one},{other}");
    let said = run("none", &["--servers", &list, "--timeout-ms", "600", "get", "key"], b"");
    assert!(
        said.contains("err: \"violet-client: no reply yet, still trying …\\nviolet-client: no reply from "),
        "{said}"
    );
    assert!(
        said.contains(&one) && said.contains(&other) && said.contains("check that the servers are running"),
        "{said}"
    );
}

#[test]
fn a_mistyped_command_line_gets_one_line_with_a_tip() {
    expect![[r#"
        out: ""
        err: "violet-client: unexpected argument '--server' found; a similar argument exists: '--servers' (see --help)\n"
        exit: 2
    "#]]
    .assert_eq(&run("none", &["--server", "127.0.0.1:1", "alive"], b""));
}

#[test]
fn a_list_and_a_value_may_come_from_standard_input() {
    let server = Server::open();
    let address = server.address().to_string();
    let script = Script::play(move || server.answer(&server.receive(), Status::Success));
    let said = run(&address, &["--servers", "-", "--timeout-ms", "60000", "alive"], address.as_bytes());
    assert!(said.starts_with("out: \"SERVER alive"), "{said}");
    script.end();
    let said = run("none", &["--servers", "-", "put", "key"], address.as_bytes());
    assert!(
        said.contains("standard input: already read for another argument") && said.ends_with("exit: 2\n"),
        "{said}"
    );
    let said = run("none", &["--servers", &address, "put", "key", "--file", "/dev/zero"], b"");
    assert!(said.contains("/dev/zero: exceeds the size limit of ") && said.ends_with("exit: 2\n"), "{said}");
}

#[test]
fn silence_is_3() {
    let server = Server::open();
    let arguments = ["--servers", "SERVER", "--timeout-ms", "1", "remove", "key"];
    expect![[r#"
        out: ""
        err: "violet-client: no reply from SERVER; is it running?\n"
        exit: 3
    "#]]
    .assert_eq(&run(&server.address().to_string(), &arguments, b""));
}

#[test]
fn the_exit_code_stays_when_nobody_can_take_the_message() {
    for wrong in
        [&["--servers", "127.0.0.1:9,127.0.0.1:10", "leave"][..], &["--server", "127.0.0.1:9", "alive"]]
    {
        let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
        let mut command = Command::new(env!("CARGO_BIN_EXE_violet-client"));
        assert_eq!(command.args(wrong).stderr(full).status().expect("it runs").code(), Some(2), "{wrong:?}");
    }
}

#[test]
fn mistakes_are_2_and_one_clear_line() {
    let long_key = "k".repeat(251);
    let mistakes: &[&[&str]] = &[
        &["wipeout"],
        &["--servers", "no-such-file", "get", "key"],
        &["--servers", "127.0.0.1:0", "get", "key"],
        &["--servers", "127.0.0.1:9", "get", &long_key],
        &["--servers", "127.0.0.1:9", "get", "--key-hex", "6b6"],
        &["--servers", "127.0.0.1:9", "put", "key", "--file", "no-such-file"],
        &["--servers", "127.0.0.1:9", "put", "key", "value", "--context", "0g"],
        &["--servers", "127.0.0.1:9,127.0.0.1:10", "leave"],
        &["--servers", "127.0.0.1:9", "--format", "raw", "put", "key", "value", "--version", "1"],
    ];
    let shown: String = mistakes.iter().map(|arguments| run("SERVER", arguments, b"")).collect();
    expect![[r#"
        out: ""
        err: "violet-client: no servers; administrative commands have no default, so give --servers FILE or HOST:PORT[,...], or set VIOLET_SERVERS\n"
        exit: 2
        out: ""
        err: "violet-client: \"no-such-file\" is neither an existing file nor HOST:PORT\n"
        exit: 2
        out: ""
        err: "violet-client: server \"127.0.0.1:0\": port \"0\" is not a number from 1 to 65535\n"
        exit: 2
        out: ""
        err: "violet-client: the key has 251 bytes; 1 to 250 are allowed\n"
        exit: 2
        out: ""
        err: "violet-client: \"6b6\" is not a valid hex key\n"
        exit: 2
        out: ""
        err: "violet-client: cannot read no-such-file: No such file or directory (os error 2)\n"
        exit: 2
        out: ""
        err: "violet-client: \"0g\" is not a valid hex context\n"
        exit: 2
        out: ""
        err: "violet-client: the list has 2 servers; name the one to decommission with --servers HOST:PORT\n"
        exit: 2
        out: ""
        err: "violet-client: the raw format has no versions; omit --version\n"
        exit: 2
    "#]]
    .assert_eq(&shown);
}

#[test]
fn a_value_that_is_too_long_is_not_sent() {
    let server = Server::open();
    let address = server.address().to_string();
    let said = |arguments: &[&str], input: &[u8]| {
        run(&address, &[&["--servers", "SERVER", "--timeout-ms", "1"], arguments].concat(), input)
    };
    let long = "v".repeat(1_048_577);
    let line = format!("{{\"key\":\"a\",\"value\":\"short\"}}\n{{\"key\":\"b\",\"value\":\"{long}\"}}\n");
    expect![[r#"
        out: ""
        err: "violet-client: the value has 1048577 bytes; at most 1048576 are allowed\n"
        exit: 2
        out: ""
        err: "violet-client: standard input line 2: value: 1048577 bytes; allowed: up to 1048576. Nothing was stored\n"
        exit: 2
    "#]]
    .assert_eq(&[said(&["put", "a"], long.as_bytes()), said(&["put-many"], line.as_bytes())].concat());
    assert!(server.receive_soon().is_none());
}

#[test]
fn the_list_may_come_from_the_environment() {
    let server = Server::open();
    let address = server.address().to_string();
    let script = Script::play(move || server.answer(&server.receive(), Status::Success));
    let output = Command::new(env!("CARGO_BIN_EXE_violet-client"))
        .args(["remove", "key", "--timeout-ms", "60000"])
        .env("VIOLET_SERVERS", address)
        .output()
        .unwrap();
    script.end();
    assert_eq!(output.status.code(), Some(0));
}

#[test]
fn the_commands_of_other_stores_get_the_right_tip() {
    for (typed, meant) in [("keys", "scan"), ("SET", "set"), ("del", "remove"), ("delete", "remove")] {
        let said = run("none", &[typed, "key"], b"");
        assert!(said.contains(&format!("exists: '{meant}' (see")) && said.ends_with("exit: 2\n"), "{said}");
    }
}

#[test]
fn control_characters_from_a_server_are_escaped() {
    let hostile = "\"a\u{1b}\u{7f}\u{9b}\u{202e}\"".as_bytes();
    for command in [
        &["list"][..],
        &["stats"],
        &["where", "k"],
        &["get-many", "k"],
        &["get", "k", "--json"],
        &["stats", "--json"],
    ] {
        let server = Server::open();
        let mut program = Command::new(env!("CARGO_BIN_EXE_violet-client"));
        program.args(["--timeout-ms", "60000", "--servers", &server.address().to_string()]).args(command);
        let answer = if command[0].starts_with("get") { Server::answer_hit } else { Server::answer_value };
        let script = Script::play(move || answer(&server, &server.receive(), hostile, 0));
        let out = String::from_utf8(program.output().unwrap().stdout).unwrap();
        script.end();
        assert!(
            out.contains("202e") && out.trim_end().bytes().all(|byte| (b' '..=b'~').contains(&byte)),
            "{out:?}"
        );
    }
}
