//! The binary's exit codes and messages: a bad start is status 2 and one line, a good one says so.

mod settings;

use crate::fixture::{Process, free_address, refusal_of, serve, violet, wait_until};
use rustix::process::Signal;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};

fn output(arguments: &[&str]) -> Output {
    violet(arguments).output().expect("the binary runs")
}

/// The one line that a bad start prints.
fn refusal(arguments: &[&str]) -> String {
    refusal_of(&mut violet(arguments))
}

fn path_text(path: &Path) -> &str {
    path.to_str().expect("the temporary directory has a plain name")
}

#[test]
fn the_simulator_says_which_sizes_there_are() {
    for (nodes, expected) in [
        ("0", "'0' for '--nodes <nodes>': allowed: 1 to 200, or a range like 5-30 (see --help)"),
        ("5-201", "'5-201' for '--nodes <nodes>': allowed: 1 to 200, or a range like 5-30 (see --help)"),
        ("30-5", "'30-5' for '--nodes <nodes>': the smaller number comes first: 5-30 (see --help)"),
    ] {
        let line = refusal(&["sim", "--nodes", nodes]);
        assert_eq!(line, format!("violet: invalid value {expected}"));
    }
}

#[test]
fn a_variable_that_is_no_text_is_not_passed_over() {
    use std::os::unix::ffi::OsStrExt as _;
    // A folder with a Latin-1 name.
    let path = std::ffi::OsStr::from_bytes(b"/cl\xe9s/cluster.key");
    let output = violet(&["serve"]).env("VIOLET_CLUSTER_KEY_FILE", path).output().expect("the binary runs");
    assert_eq!(output.status.code(), Some(2));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(errors, "violet: VIOLET_CLUSTER_KEY_FILE: the variable is not UTF-8\n");
}

#[test]
fn a_bad_setting_is_refused_with_what_is_allowed() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("v.toml");
    std::fs::write(&file, "workers = 1000\n").expect("a file");
    let file = path_text(&file);
    let cases: [(&[&str], &str); 8] = [
        (&["serve", "--replicas", "9"], "violet: --replicas: '9' is not allowed; allowed: 1 to 7 (members)"),
        (
            &["serve", "--workers", "-1"],
            "violet: --workers: '-1' is not allowed; allowed: 0 to 256 (threads)",
        ),
        (
            &["serve", "--replica", "3"],
            "unexpected argument '--replica' found; a similar argument exists: '--replicas' (see --help)",
        ),
        (&["serve", "--config", "/no/such/file"], "violet: config: /no/such/file: "),
        (&["serve", "--config", file], ": workers: '1000' is not allowed; allowed: 0 to 256 (threads)"),
        (&["serve", "--listen", "192.0.2.1:4410"], "is not loopback, so cluster-key-file is needed"),
        (&["serve", "--listen", "0.0.0.0:4410"], "set advertise to a specific address"),
        (&["serve", "--admin", "192.0.2.1:1", "--listen", "127.0.0.1:0"], "192.0.2.1:1 is not loopback"),
    ];
    for (arguments, expected) in cases {
        let line = refusal(arguments);
        assert!(line.contains(expected), "{line}");
    }
    let output = violet(&["serve"]).env("VIOLET_FAN_OUT", "2").output().expect("the binary runs");
    let errors = String::from_utf8(output.stderr).expect("text");
    assert_eq!(errors, "violet: VIOLET_FAN_OUT: '2' is not allowed; allowed: all|adaptive|1 (width)\n");
    assert_eq!(output.status.code(), Some(2));
}

#[test]
fn a_flag_of_another_subcommand_names_its_equivalent() {
    for (arguments, expected) in [
        (["serve", "--port", "1"], "'--port' found; use '--listen HOST:PORT'"),
        (["cluster", "--memory-mib", "64"], "use '--set memory-mib=VALUE'"),
        (["cluster", "--host=localhost", "--replicas=2"], "use '--set replicas=VALUE'"),
        (["cluster", "--listen", "x"], "use '--host' and '--port'"),
        (["cluster", "--servers", "x"], "the cluster sets it"),
        (["cluster", "--node", "3"], "a similar argument exists: '--nodes'"),
    ] {
        let line = refusal(&arguments);
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn key_and_list_must_be_usable() {
    let directory = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("a file");
        path_text(&path).to_owned()
    };
    let key = |path: &str| refusal(&["serve", "--cluster-key-file", path]);
    assert!(key("/no/such/key").contains("cluster-key-file: /no/such/key: "));
    assert!(key(&write("short", "too short")).ends_with("short has 9 bytes; allowed: 16 to 4096"));
    let list = |path: &str| refusal(&["serve", "--servers", path]);
    assert!(list("/no/such/list").contains("servers: /no/such/list: "));
    assert!(list(&write("empty", "\n")).contains("no servers in it"));
    assert!(list(&write("bad", "127.0.0.1:1\nwhat\n")).contains("bad line 2"));
    let line = refusal(&["serve", "--listen", "127.0.0.1:0", "--servers", &write("one", "127.0.0.1:1\n")]);
    assert!(
        line.contains("listen: 127.0.0.1:0 selects an ephemeral port, which only a standalone node"),
        "{line}"
    );
}

#[test]
fn data_go_to_a_directory() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let line = refusal(&["serve", "--listen", "127.0.0.1:0", "--data", path_text(file.path())]);
    assert!(line.ends_with(&format!("{}: not a directory", file.path().display())), "{line}");
}

#[test]
fn a_token_must_be_usable() {
    use std::os::unix::fs::PermissionsExt as _;
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str, mode: u32| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("a file");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("it is ours");
        path_text(&path).to_owned()
    };
    let token = |path: &str| refusal(&["serve", "--admin", "0.0.0.0:0", "--admin-token-file", path]);
    assert!(token("/no/such/token").starts_with("violet: admin-token-file: /no/such/token: No such file"));
    assert!(token(&file("empty", "\n", 0o600)).ends_with("/empty is empty"));
    assert!(token(&file("words", "two words\n", 0o600)).contains("/words: allowed: one word"));
}

#[test]
fn what_others_need_to_watch_a_cluster_is_printed() {
    let dashboard = output(&["print", "grafana"]).stdout;
    assert!(serde_json::from_slice::<serde_json::Value>(&dashboard).expect("JSON")["panels"].is_array());
    assert!(String::from_utf8_lossy(&output(&["print", "alerts"]).stdout).contains("- alert: "));
}

#[test]
#[ignore = "needs promtool"]
fn the_alert_rules_are_valid_needs_promtool() {
    let directory = tempfile::tempdir().expect("a directory");
    let alerts = directory.path().join("alerts.yml");
    std::fs::write(&alerts, output(&["print", "alerts"]).stdout).expect("a file");
    let checked = Command::new("promtool").args(["check", "rules"]).arg(&alerts).output().expect("it runs");
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
}

#[test]
fn a_taken_port_is_refused() {
    let taken = free_address();
    let _holder = UdpSocket::bind(taken).expect("a socket");
    for lanes in ["steered", "shared"] {
        let line = refusal(&["serve", "--listen", &taken.to_string(), "--lanes", lanes]);
        // The development key's notice comes only with a start that works.
        assert_eq!(line, format!("violet: {taken} is already in use"));
    }
    let taken_by_tcp = free_address();
    let _tcp_holder = TcpListener::bind(taken_by_tcp).expect("a socket");
    let line = refusal(&["serve", "--listen", &taken_by_tcp.to_string()]);
    assert_eq!(line, format!("violet: {taken_by_tcp} is already in use (TCP, for bulk transfers)"));
    let directory = tempfile::tempdir().expect("a directory");
    let (port, dir) = (taken.port().to_string(), path_text(directory.path()));
    let line = refusal(&["cluster", "--nodes", "1", "--port", &port, "--dir", dir]);
    assert_eq!(line, format!("violet: {taken} is already in use"));
}

#[test]
fn a_cluster_refuses_what_its_nodes_would_refuse() {
    let refused = |arguments: &[&str]| refusal(&[&["cluster"], arguments].concat());
    assert!(refused(&["--set", "replicas=9"]).contains("'9' is not allowed; allowed: 1 to 7"));
    assert!(
        refused(&["--set", "replica=3"])
            .ends_with("--set replica: there is no such setting; did you mean replicas?")
    );
    assert!(refused(&["--set", "listen=127.0.0.1:1"]).contains("the cluster sets this for each node"));
    assert!(refused(&["--set", "replicas"]).contains("'replicas' is not allowed; allowed: name=value"));
    assert!(refused(&["--nodes", "0"]).contains("allowed: 1 to 256"));
    assert!(refused(&["--port", "65535", "--nodes", "2"]).contains("port 65535 + 1 exceeds 65535"));
}

#[test]
fn a_cluster_for_other_machines_writes_a_list_for_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let (port, path) = (free_address().port().to_string(), path_text(directory.path()));
    let cluster = |public: &str| {
        let options =
            ["--nodes", "1", "--host", "127.0.0.1", "--public", public, "--dir", path, "--port", &port];
        output(&[&["cluster"], &options[..], &["--", "true"]].concat())
    };
    let said = cluster("2001:db8::7");
    assert_eq!(said.status.code(), Some(0), "{}", String::from_utf8_lossy(&said.stderr));
    let list = |name: &str| std::fs::read_to_string(directory.path().join(name)).expect("a list");
    assert_eq!(
        (list("servers.txt"), list("clients.txt")),
        (format!("127.0.0.1:{port}"), format!("[2001:db8::7]:{port}"))
    );
    assert_eq!(cluster("two words").status.code(), Some(2));
    assert!(refusal(&["cluster", "--host", "0.0.0.0"]).contains("not reachable by other hosts"));
}

#[test]
fn a_node_may_be_named_by_its_place_in_the_list() {
    let refused = |arguments: &[&str]| refusal(&[&["serve"], arguments].concat());
    let list = ["--servers", "127.0.0.1:1,127.0.0.1:2"];
    assert!(refused(&["--index", "0"]).contains("--index needs servers"));
    assert!(refused(&[&list[..], &["--index", "2"]].concat()).contains("allowed: 0 to 1"));
    assert!(
        refused(&[&list[..], &["--index", "1", "--listen", "127.0.0.1:2"]].concat()).contains("use only one")
    );
    let taken = TcpListener::bind(free_address()).expect("a socket");
    let address = taken.local_addr().expect("bound").to_string();
    // Another entry's name need not resolve. This label is too long to be sent to a DNS server.
    let servers = format!("{}.invalid:1,{address},127.0.0.1:1", "x".repeat(64));
    assert!(
        refused(&["--servers", &servers, "--index", "1"]).contains(&format!("{address} is already in use"))
    );
}

#[test]
fn a_node_that_dies_at_once_is_shown_with_its_log() {
    let (taken, free) = (free_address(), free_address());
    let _holder = TcpListener::bind(taken).expect("a socket");
    let directory = tempfile::tempdir().expect("a directory");
    let (port, admin_port) = (free.port().to_string(), taken.port().to_string());
    let output = output(&[
        "cluster",
        "--nodes",
        "1",
        "--port",
        &port,
        "--admin-port",
        &admin_port,
        "--dir",
        path_text(directory.path()),
    ]);
    let errors = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(2), "{errors}");
    assert!(errors.contains(&format!("violet: admin: {taken} is already in use")), "{errors}");
    assert!(
        errors.ends_with(&format!("violet: cluster startup failed: node 0 ({free}) died: exit status: 2\n")),
        "{errors}"
    );
    let list = std::fs::read_to_string(directory.path().join("servers.txt")).expect("the list");
    assert_eq!(list, free.to_string());
}

#[test]
fn a_node_whose_output_is_stalled_from_the_start_still_handles_signals() {
    let (_reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(&[0; 1]).is_ok() {}
    writer.set_nonblocking(false).unwrap();
    let (address, output) = (free_address(), || OwnedFd::from(writer.try_clone().unwrap()));
    let mut node =
        Process::spawn(serve(address).env("JOURNAL_STREAM", "0:0").stdout(output()).stderr(output()));
    let mut client = violet_client::Client::new(vec![address]).unwrap();
    wait_until("an answer", || client.alive(address).is_ok());
    // A node that is still waiting for its seeds would stop before it prints the ready line.
    std::thread::sleep(std::time::Duration::from_millis(500));
    node.signal(Signal::HUP);
    node.stop();
}

#[test]
fn a_node_says_when_it_is_ready_and_leaves_on_sigterm() {
    for lanes in ["steered", "shared"] {
        let mut command = violet(&["serve", "--listen", "127.0.0.1:0", "--lanes", lanes, "--workers", "2"]);
        command.env("VIOLET_REPLICS", "2");
        let mut node = Process::start(command.stderr(Stdio::piped()));
        let line = &node.startup[0];
        let pid = node.child.id();
        assert!(line.starts_with("violet: ready on 127.0.0.1:"), "{line}");
        assert!(line.contains(&format!(", pid {pid}, 1 member listed, receive buffers ")), "{line}");
        assert!(line.contains(" bytes granted, 2 workers"), "{line}");
        assert_eq!(line.contains("one shared lane"), lanes == "shared" || cfg!(not(target_os = "linux")));
        node.stop();
        let errors = node.read_stderr();
        // Warnings about socket buffers and memory limits depend on the machine.
        let errors: String = errors.split_inclusive('\n').filter(|line| !line.contains("warning:")).collect();
        assert_eq!(
            errors,
            "violet: no cluster-key-file: using the development key, on loopback only\n\
             violet: VIOLET_REPLICS is not a known setting; did you mean VIOLET_REPLICAS?\n"
        );
    }
}

#[test]
fn a_node_that_its_list_does_not_name_says_so() {
    let directory = tempfile::tempdir().expect("a directory");
    let list = directory.path().join("servers.txt");
    // Held, so that nobody answers there.
    let holder = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    let other = holder.local_addr().expect("bound");
    for (is_listed, members) in [(true, "2 members listed"), (false, "1 member listed")] {
        let own = free_address();
        let text = if is_listed { format!("{other}\n{own}\n") } else { format!("{other}\n") };
        std::fs::write(&list, text).expect("a file");
        let mut command = violet(&["serve", "--listen", &own.to_string(), "--servers", path_text(&list)]);
        let mut node = Process::start(command.stderr(Stdio::piped()));
        let line = &node.startup[0];
        assert!(line.contains(members), "{line}");
        node.kill();
        let errors = node.read_stderr();
        let notice =
            format!("violet: {own} is not in {}; it joins the 1 member listed there", list.display());
        let notices = errors.lines().filter(|line| line.contains("is not in")).collect::<Vec<_>>();
        assert_eq!(notices, if is_listed { vec![] } else { vec![notice.as_str()] }, "{errors}");
    }
}

/// Starts a node, and waits until it answers a client.
fn serving(command: &mut Command, address: SocketAddr) -> Process {
    let node = Process::spawn(command);
    let mut client = violet_client::Client::new(vec![address]).expect("a client");
    assert!((0..20).any(|_| client.put(b"key", b"value", 0).is_ok()), "{address} does not answer");
    node
}

#[test]
fn a_node_serves_although_nobody_can_take_what_it_says() {
    let address = free_address();
    let full = || std::fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    let mut command = violet(&["serve", "--listen", &address.to_string(), "--log-requests", "on"]);
    let mut node = serving(command.stdout(full()).stderr(full()), address);
    node.stop();
}

#[test]
fn a_node_serves_although_nobody_reads_what_it_says() {
    let address = free_address();
    let mut command = violet(&["serve", "--listen", &address.to_string(), "--log-requests", "on"]);
    let node = serving(command.stdout(Stdio::null()).stderr(Stdio::piped()), address);
    let mut client = violet_client::Client::new(vec![address]).expect("a client");
    // Each is written down by a hundred bytes at least, and a pipe takes 64 KiB.
    for _ in 0..2_000 {
        client.put(b"key", b"value", 0).expect("it is taken");
    }
    drop(node);
}

/// What a script starts with `&` is to outlive the script's Ctrl-C.
#[test]
fn a_node_that_was_started_to_ignore_sigint_does() {
    let address = free_address();
    let mut command = Command::new("sh");
    command.args(["-c", "trap '' INT; exec \"$@\"", "sh", env!("CARGO_BIN_EXE_violet"), "serve", "--listen"]);
    let node = serving(command.arg(address.to_string()).stdout(Stdio::null()), address);
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.child.id())).expect("Linux has it");
    let mask = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a mask");
        u64::from_str_radix(line.trim(), 16).expect("a number")
    };
    let bit = |signal: Signal| 1 << (signal.as_raw() - 1);
    let (int, term) = (bit(Signal::INT), bit(Signal::TERM));
    assert_eq!((mask("SigIgn:") & int, mask("SigCgt:") & (int | term)), (int, term));
}

/// A node may wait for others for a minute, and longer while they refuse it.
#[test]
fn a_node_that_is_not_ready_yet_reads_its_settings_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let list = directory.path().join("servers.txt");
    // Held, so that nobody answers there.
    let holder = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    std::fs::write(&list, holder.local_addr().expect("bound").to_string()).expect("a file");
    // Whoever is not where it says takes itself for the first node only after six seconds.
    let (listen, elsewhere) = (free_address().to_string(), free_address().to_string());
    let mut command = Command::new("env");
    command.args(["--default-signal=HUP", env!("CARGO_BIN_EXE_violet"), "serve", "--listen", &listen]);
    command.args(["--advertise", &elsewhere, "--servers", path_text(&list)]);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut node = Process::spawn(&mut command);
    let mut lines = node.stderr_lines();
    assert!(lines.any(|line| line.ends_with("it joins the 1 member listed there")));
    node.signal(Signal::HUP);
    assert!(lines.any(|line| line.starts_with("violet: settings reloaded: ")), "it has ended");
}

#[test]
fn servers_are_a_file_or_a_list_for_nodes_as_for_clients() {
    let (first, second) = (free_address(), free_address());
    let mut started = [first, second].map(|own| {
        let mut command = serve(own);
        command.env("VIOLET_SERVERS", format!("{first},{second}")).stdout(Stdio::piped());
        Process::spawn(&mut command)
    });
    for node in &mut started {
        let line = node.stdout_lines().next().expect("a line");
        assert!(line.contains("2 members listed"), "{line}");
    }
    assert!(refusal(&["serve", "--servers", "127.0.0.1:1,what"]).contains("\"what\": no port"));
}

#[test]
fn a_simulation_goes_on_where_it_was_stopped() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("seeds.txt");
    let run = |arguments: &[&str]| {
        let common = ["sim", "--seconds", "1", "--nodes", "3", "--record", path_text(&file)];
        violet(&[&common, arguments].concat())
    };
    let mut many = Process::spawn(run(&["--profile", "calm", "--seeds", "100000"]).stdout(Stdio::null()));
    let text = || std::fs::read_to_string(&file).unwrap_or_default();
    let has_begun = (0..3_000).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(20));
        text().contains("--profile calm: 1")
    });
    assert!(has_begun, "{}", text());
    let said = |command: &mut Command| {
        let output = command.output().expect("the binary runs");
        let said = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        (output.status.code(), said)
    };
    let (status, refused) = said(&mut run(&["--profile", "calm"]));
    assert!(status == Some(2) && refused.contains("in use by another simulation"), "{refused}");
    many.kill();
    let stopped = text();
    let (status, again) = said(&mut run(&["--profile", "calm"]));
    assert!(status == Some(0) && again.starts_with("1 of 1 seeds are done"), "{again}");
    assert_eq!(text(), stopped, "nothing is run again");
    // Another build may do something else with the same seeds.
    let build = stopped.lines().nth(1).expect("a build");
    std::fs::write(&file, stopped.replace(build, "build: another")).expect("written");
    let (status, anew) = said(&mut run(&["--each-profile"]));
    assert!(status == Some(0) && anew.contains("is from another build, starting over"), "{anew}");
    let all = format!("\n{} seeds, 0 failed\n", violet::sim::faults::profile::FaultProfile::ALL.len());
    assert!(anew.contains(&all), "{anew}");
    assert!(text().contains("--profile busy: 1\n") && !text().contains("--profile calm: 1-"), "{}", text());
    assert!(directory.path().join("seeds.txt.old").exists());
}

#[test]
fn a_node_that_does_not_fit_is_refused_and_both_say_why() {
    let directory = tempfile::tempdir().expect("a directory");
    let (list, key) = (directory.path().join("servers.txt"), directory.path().join("key"));
    let (one, two) = (free_address(), free_address());
    // Held, so that nobody answers there.
    let holder = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    let nobodys = holder.local_addr().expect("bound");
    std::fs::write(&list, format!("{one}\n")).expect("a file");
    std::fs::write(&key, "sixteen letters and more").expect("a file");
    let start = |listen: SocketAddr, more: &[&str]| {
        let mut command = violet(&["serve", "--listen", &listen.to_string(), "--servers", path_text(&list)]);
        command.args(more).stdout(Stdio::piped()).stderr(Stdio::piped());
        Process::spawn(&mut command)
    };
    let await_line = |mut lines: &mut dyn Iterator<Item = String>, text: &str| {
        (&mut lines).find(|line| line.contains(text)).unwrap_or_else(|| panic!("it ended without '{text}'"))
    };
    for (more, why) in [
        (["--cluster-key-file", path_text(&key)], "cluster-key-file: the cluster keys differ"),
        (["--replicas", "2"], "replicas is 2 there and 3 here"),
        (["--advertise", &nobodys.to_string()], &format!("advertise: it does not answer at {nobodys}")),
    ] {
        let mut member = start(one, &[]);
        await_line(&mut member.stdout_lines(), "ready on ");
        let mut stranger = start(two, &more);
        let line = await_line(&mut member.stderr_lines(), "refuse each other");
        assert_eq!(line, format!("violet: {two} and this node refuse each other: {why}"));
        let line = await_line(&mut stranger.stderr_lines(), "refuse each other");
        assert!(line.starts_with(&format!("violet: {one} and this node refuse each other: ")), "{line}");
        stranger.kill();
        assert_eq!(stranger.stdout_lines().next(), None, "it is not ready");
    }
}

#[test]
fn a_budget_ends_a_recorded_run_and_the_profiles_take_turns() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("seeds.txt");
    let mut command =
        violet(&["sim", "--seconds=1", "--nodes=3", "--seeds=5000", "--each-profile", "--budget=1"]);
    let output = command.arg("--record").arg(&file).output().expect("the binary runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("the budget ended after "), "{text}");
    let record = std::fs::read_to_string(&file).expect("a record");
    let seeds: Vec<&str> =
        record.lines().skip(2).filter_map(|line| Some(line.rsplit_once(": ")?.1)).collect();
    assert!(28 <= seeds.len() || seeds.iter().all(|seeds| *seeds == "1"), "{record}");
    assert_eq!(violet(&["sim", "--budget=1"]).output().expect("the binary runs").status.code(), Some(2));
}
