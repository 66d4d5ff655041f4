//! Commands about the servers themselves: who they are, and that they forget, end or leave.

use std::net::UdpSocket;

use expect_test::expect;
use violet_client::wire::{Operation, Status};

use super::{answers, check, run};
use crate::scripted::{Script, Server};

#[test]
fn a_list_of_which_one_name_is_gone_is_used_all_the_same() {
    let gone = "gone.example.invalid:33002";
    let server = Server::open();
    let address = server.address().to_string();
    let servers = format!("{address},{gone}");
    let script = Script::play(move || {
        server.answer(&server.receive(), Status::Success);
        server.answer(&server.receive(), Status::Success);
    });
    let all = |command: &[&str]| {
        run(&address, &[&["--servers", &servers, "--timeout-ms", "60000"], command].concat(), b"")
    };
    let put = all(&["put", "key", "value"]);
    assert!(put.ends_with("; skipping this server\\n\"\nexit: 0\n") && put.contains(gone), "{put}");
    let alive = all(&["alive"]);
    assert!(alive.starts_with("out: \"SERVER alive\\n\"\nerr: \"violet-client: server \\\"gone"), "{alive}");
    assert!(alive.ends_with("exit: 3\n"), "{alive}");
    script.end();
}

#[test]
fn questions_about_servers_give_a_line_each() {
    check(
        &["alive"],
        b"",
        answers(Status::UnknownCommand),
        expect![[r#"
            out: "SERVER alive\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["--format", "raw", "pid"],
        b"",
        |server| {
            let request = server.receive();
            server.send(&request, &request.reply(|response| response.pid = Some(899)));
        },
        expect![[r#"
            out: "SERVER 899\n"
            err: ""
            exit: 0
        "#]],
    );
    let count = |server: Server| {
        let request = server.receive();
        server.send(&request, &request.reply(|response| response.membership_count = Some(20)));
    };
    check(
        &["members", "--one"],
        b"",
        count,
        expect![[r#"
            out: "SERVER 20\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["members", "--json"],
        b"",
        count,
        expect![[r#"
            out: "{\"members\":20,\"outcome\":\"success\",\"server\":\"SERVER\"}\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["list"],
        b"",
        |server| server.answer_value(&server.receive(), b"a:1 alive\nb:2 down\nc:3 down left\n", 0),
        expect![[r#"
            out: "a:1 alive\nb:2 down\nc:3 down left\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["list", "--json"],
        b"",
        |server| server.answer_value(&server.receive(), b"a:1 alive\nb:2 down\nc:3 down left\n", 0),
        expect![[r#"
            out: "{\"left\":[\"c:3\"],\"members\":[\"a:1 alive\",\"b:2 down\",\"c:3 down\"],\"outcome\":\"success\",\"server\":\"SERVER\"}\n"
            err: ""
            exit: 0
        "#]],
    );
    let stats = |server: Server| server.answer_value(&server.receive(), b"{\"gets\": 7,\n\"puts\": 1}\n", 0);
    check(
        &["stats"],
        b"",
        stats,
        expect![[r#"
            out: "SERVER {\"gets\": 7, \"puts\": 1}\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["stats", "--json"],
        b"",
        stats,
        expect![[r#"
            out: "{\"outcome\":\"success\",\"server\":\"SERVER\",\"stats\":{\"gets\":7,\"puts\":1}}\n"
            err: ""
            exit: 0
        "#]],
    );
}

#[test]
fn a_cluster_that_is_not_ready_yet_is_waited_for() {
    check(
        &["get", "key"],
        b"",
        |server| {
            server.answer(&server.receive(), Status::Overload);
            server.answer_hit(&server.receive(), b"value", 0);
        },
        expect![[r#"
            out: "value"
            err: ""
            exit: 0
        "#]],
    );
    let gives_up = |server: &Server| {
        let request = server.receive();
        let reply = request.reply(|reply| {
            reply.status = Status::Overload;
            reply.overload_wait_ms = Some(-1);
        });
        server.send(&request, &reply);
    };
    let server = Server::open();
    let address = server.address().to_string();
    let script = Script::play(move || {
        gives_up(&server);
        gives_up(&server);
    });
    let get = |list| run(&address, &["--servers", list, "--timeout-ms", "60000", "get", "key"], b"");
    expect![[r#"
        out: ""
        err: "violet-client: the servers are overloaded, not ready yet, or without a majority; `violet-client health` shows why\n"
        exit: 4
        out: ""
        err: "violet-client: SERVER is overloaded, is not ready yet, or lacks members; `violet-client health` shows which\n"
        exit: 4
    "#]]
    .assert_eq(&[get("SERVER,SERVER"), get("SERVER")].concat());
    script.end();
}

#[test]
fn a_refused_item_names_the_missing_members() {
    let server = Server::open();
    let address = server.address().to_string();
    let script = Script::play(move || {
        let request = server.receive();
        let reply = request.reply(|reply| {
            reply.status = Status::Overload;
            reply.value = Some(violet_client::Value { bytes: b"no majority\x1b without n2", version: 0 });
        });
        server.send(&request, &reply);
    });
    expect![[r#"
        out: ""
        err: "violet-client: no result in time; SERVER refuses items: no majority without n2; `violet-client health` shows what to do\n"
        exit: 3
    "#]]
    .assert_eq(&run(&address, &["--servers", "SERVER", "--deadline-ms", "900", "get", "key"], b""));
    script.end();
}

/// One server of two cannot be reached: the other one is wiped all the same, and the exit code tells.
#[test]
fn all_servers_are_wiped() {
    let server = Server::open();
    let address = server.address().to_string();
    let script = Script::play(move || {
        let mut request = server.receive();
        while request.operation() == Operation::GetMembershipList {
            server.answer(&request, Status::UnknownCommand);
            request = server.receive();
        }
        assert_eq!(request.operation(), Operation::Wipeout);
        server.answer(&request, Status::Success);
    });
    // The system refuses to send to the broadcast address of the loopback network.
    let list = "--servers=SERVER,127.255.255.255:9";
    let shown = run(&address, &["--json", list, "--timeout-ms", "60000", "wipeout"], b"");
    script.end();
    let lines: Vec<&str> = shown.lines().collect();
    assert!(lines[0].contains(r#"{\"outcome\":\"success\",\"server\":\"SERVER\"}\n{\"error\":"#), "{shown}");
    assert_eq!(lines[1..], [r#"err: """#, "exit: 3"]);
}

#[test]
fn many_servers_are_not_shut_down_by_accident() {
    let server = Server::open();
    let list = "--servers=SERVER,SERVER";
    expect![[r#"
        out: ""
        err: "violet-client: the list has 2 servers; name the one to shut down with --servers HOST:PORT, or pass --all\n"
        exit: 2
    "#]]
    .assert_eq(&run(&server.address().to_string(), &[list, "shutdown"], b""));
    check(
        &["shutdown"],
        b"",
        |server| {
            let request = server.receive();
            assert_eq!(request.operation(), Operation::Shutdown);
            server.answer(&request, Status::Success);
        },
        expect![[r#"
            out: "SERVER shut down\n"
            err: ""
            exit: 0
        "#]],
    );
}

#[test]
fn a_server_that_left_is_0_and_one_that_stays_is_3() {
    let begins = |server: &Server, status| {
        for (operation, status) in [(Operation::GetStats, Status::Success), (Operation::Leave, status)] {
            let request = server.receive();
            assert_eq!(request.operation(), operation);
            server.answer(&request, status);
        }
    };
    check(
        &["leave"],
        b"",
        move |server| {
            begins(&server, Status::Success);
            // Three attempts in vain; the socket stays open, so that no other process gets its port.
            (0..3).for_each(|_| assert_eq!(server.receive().operation(), Operation::IsAlive));
        },
        expect![[r#"
            out: "SERVER left\n"
            err: ""
            exit: 0
        "#]],
    );
    check(
        &["leave"],
        b"",
        move |server| begins(&server, Status::UnknownCommand),
        expect![[r#"
            out: ""
            err: "violet-client: SERVER answered: unknown command\n"
            exit: 4
        "#]],
    );
    check(
        &["leave"],
        b"",
        move |server| begins(&server, Status::InternalFailure),
        expect![[r#"
            out: ""
            err: "violet-client: SERVER is the last member and cannot hand off its data; send it SIGTERM to stop it anyway\n"
            exit: 4
        "#]],
    );
    let server = Server::open();
    let address = server.address().to_string();
    // It answers as long as requests come; an empty datagram ends it.
    let script = Script::play(move || {
        begins(&server, Status::Success);
        loop {
            let request = server.receive();
            if request.bytes.is_empty() {
                break;
            }
            server.answer(&request, Status::Success);
        }
    });
    let arguments = ["--servers", "SERVER", "--timeout-ms", "60000", "leave", "--wait-seconds", "1"];
    let shown = run(&address, &arguments, b"");
    UdpSocket::bind(("127.0.0.1", 0)).unwrap().send_to(b"", &address).unwrap();
    script.end();
    expect![[r#"
        out: ""
        err: "violet-client: SERVER still answers after 1 s; its leave continues (see its log, or run `leave --cancel`)\n"
        exit: 3
    "#]]
    .assert_eq(&shown);
}
