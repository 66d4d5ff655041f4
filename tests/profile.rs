//! A profile shows what a node does, wherever its binary is, and leaves the node as it was.

mod exclusive;
mod fixture;

use fixture::{Process, ports, refusal_of, violet};
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use violet::admin::profile::build_id;
use violet_cli_support::process;

const BINARY: &str = env!("CARGO_BIN_EXE_violet");
const LISTENER: &str = "violet_server::data_plane::listener::Listener";

/// A node as in a container after an upgrade: it has no temporary directory, and its binary has been replaced.
struct Node {
    process: Process,
    listen: String,
    admin: String,
    directory: tempfile::TempDir,
}

impl Node {
    fn start() -> Self {
        // Beside the binary, so that it can have a hard link there. The name must not make it a system library.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let folder = directory.path().join("libc-vdso-pthread");
        fs::create_dir(&folder).expect("a folder");
        let program = folder.join("violet");
        fs::hard_link(BINARY, &program).expect("a second name");

        let port = ports::free(2);
        let [listen, admin] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let mut command = Command::new(&program);
        command.args(["serve", "--memory-mib", "32", "--listen", &listen, "--admin", &admin]);
        let process = Process::start(command.env("TMPDIR", "/nonexistent").stderr(Stdio::null()));
        assert_eq!(process.startup.len(), 1, "{:?}", process.startup);
        fs::remove_file(&program).expect("removed");
        fs::write(&program, "another release").expect("written");
        Self { process, listen, admin, directory }
    }

    fn under_load<T>(&self, body: impl FnOnce() -> T) -> T {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a socket");
                while !is_over.load(Ordering::Relaxed) {
                    // Enough to be seen, and something left for other tests.
                    (0..20)
                        .for_each(|_| assert_eq!(client.send_to(&[6; 17], &self.listen).expect("sent"), 17));
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body));
            is_over.store(true, Ordering::Relaxed);
            result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// The head and the body of the response.
    fn get(&self, query: &str) -> (String, String) {
        let mut stream = TcpStream::connect(&self.admin).expect("connected");
        write!(stream, "GET /profile?{query} HTTP/1.1\r\n\r\n").expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        (head.to_owned(), body.to_owned())
    }

    fn command(&self, flags: &str) -> Command {
        let mut command = violet(&["profile"]);
        command.args(flags.replace("NODE", &self.admin).split(' ')).current_dir(&self.directory);
        command
    }

    /// Runs a command, and returns the file that it names and its stderr.
    fn run(&self, mut command: Command) -> (String, String) {
        let output = command.output().expect("it runs");
        let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).expect("text"));
        assert!(output.status.success(), "{command:?}: {stderr}");
        (fs::read_to_string(self.directory.path().join(stdout.trim_end())).expect("a profile"), stderr)
    }
}

#[test]
fn a_node_names_its_frames_without_loading_symbols() {
    let _alone = exclusive::lock();
    let node = Node::start();
    let pid = node.process.child.id();
    let before = process::peak_rss_bytes(pid).expect("it runs");
    let (_, stacks) = node.under_load(|| node.get("seconds=2&hz=999&format=folded"));
    assert!(
        stacks.lines().any(|line| line.starts_with("v-listener;") && line.contains(LISTENER)),
        "{stacks}"
    );
    let growth = process::peak_rss_bytes(pid).expect("it runs") - before;
    assert!(growth < 20 << 20, "{growth} bytes");
}

#[test]
fn the_command_renders_a_raw_profile_with_the_same_build_only() {
    let _alone = exclusive::lock();
    let node = Node::start();
    node.under_load(|| node.run(node.command("--node NODE --seconds 2 --hz 999 --system --format raw")));
    let (svg, _) = node.run(node.command("--input flamegraph.raw"));
    assert!(
        svg.contains("<svg") && svg.contains(">Listener::run (") && !svg.contains("catch_unwind"),
        "{svg}"
    );
    node.run(node.command("--input flamegraph.raw --format folded"));
    for (before, after) in [("raw", "folded"), ("svg", "raw")] {
        let diff = Command::new(Path::new(BINARY).with_file_name("violet-testclient"))
            .args(format!("flame diff --before flamegraph.{before} --after flamegraph.{after}").split(' '))
            .current_dir(&node.directory)
            .output()
            .expect("it runs");
        let text = String::from_utf8_lossy(&diff.stdout);
        assert!(
            text.contains("1 node, ") && !text.contains(" more |") && !text.contains(" less |"),
            "{diff:?}"
        );
    }
    for (flags, expected) in [
        ("--input flamegraph.raw --binary /bin/sh", "/bin/sh is not the profiled build"),
        ("--input flamegraph.svg", "not a raw profile"),
        ("--node NODE --binary /bin/sh", "build: this node runs build "),
        ("--node NODE --binary flamegraph.svg", "is not a readable ELF file with a build ID"),
    ] {
        let refusal = refusal_of(&mut node.command(flags));
        assert!(refusal.contains(expected), "{flags}: {refusal}");
    }
}

#[test]
fn a_caller_of_another_build_lets_the_node_resolve_the_symbols() {
    let _alone = exclusive::lock();
    let node = Node::start();
    let id = build_id(Path::new(BINARY)).expect("a build ID");
    let id: Vec<u8> =
        (0..id.len()).step_by(2).map(|at| u8::from_str_radix(&id[at..at + 2], 16).unwrap()).collect();
    let mut bytes = fs::read(BINARY).expect("readable");
    let at = bytes.windows(id.len()).position(|window| window == id).expect("the note");
    bytes[at] ^= 1;
    // A child writes the copy: a descriptor of this process could leak into another test's child and cause ETXTBSY.
    let [copy, other] = ["copy", "other"].map(|name| node.directory.path().join(name));
    fs::write(&copy, bytes).expect("written");
    assert!(Command::new("install").args([&copy, &other]).status().expect("it runs").success());

    let mut command = Command::new(other);
    command
        .args(node.command("--node NODE --seconds 2 --hz 999 --format folded").get_args())
        .current_dir(&node.directory);
    let (stacks, _) = node.under_load(|| node.run(command));
    assert!(stacks.contains(LISTENER), "{stacks}");
}

#[test]
fn too_few_samples_give_a_warning_everywhere() {
    let _alone = exclusive::lock();
    const WARNING: &str = "Too few samples: ";
    let node = Node::start();
    for format in ["svg", "folded", "raw"] {
        let (head, body) = node.get(&format!("seconds=1&hz=1&format={format}"));
        assert!(head.contains(&format!("\r\nViolet-Warning: {WARNING}")), "{head}");
        assert_eq!(body.contains(WARNING), format == "svg", "{body}");
    }
    let (svg, stderr) = node.run(node.command("--node NODE --seconds 1 --hz 1"));
    assert!(svg.contains(WARNING) && stderr.starts_with(&format!("violet: warning: {WARNING}")), "{stderr}");
}

#[test]
fn a_closed_connection_gives_way_to_the_next_profile_and_otherwise_gets_its_own() {
    let _alone = exclusive::lock();
    let node = Node::start();
    let half_closed = |seconds: u32| {
        let mut stream = TcpStream::connect(&node.admin).expect("connected");
        write!(stream, "GET /profile?seconds={seconds}&format=raw HTTP/1.1\r\n\r\n").expect("sent");
        stream.shutdown(std::net::Shutdown::Write).expect("closed");
        stream
    };
    // Either request may reach the sampler first.
    let mut responses = [3, 3].map(half_closed).map(|it| std::io::read_to_string(it).expect("a response"));
    responses.sort();
    assert!(responses[0].starts_with("HTTP/1.1 200") && responses[1].contains("took over"), "{responses:?}");
}

/// The nodes' admin ports lie 500 above their UDP ports.
const FLAME_PORTS: u16 = 520;

#[test]
fn the_hot_path_opens_no_socket_and_neither_formats_nor_allocates() {
    let _alone = exclusive::lock();
    fixture::pass_testclient("flame check --seconds 4", FLAME_PORTS);
}

#[test]
fn a_fault_planted_on_the_hot_path_is_found() {
    let _alone = exclusive::lock();
    fixture::pass_testclient("flame check --seconds 4 --planted", FLAME_PORTS);
}

#[test]
fn the_profiles_of_several_nodes_are_merged() {
    let _alone = exclusive::lock();
    let (idle, busy) = (Node::start(), Node::start());
    let list = |text: String| fs::write(idle.directory.path().join("admins.txt"), text).expect("written");
    let command = || idle.command("--nodes admins.txt --seconds 2 --hz 999 --format folded");
    list(format!(
        "# both\r\n{0}\r\n\r\n{1}\r\n{0}",
        idle.admin,
        busy.admin.replace("127.0.0.1", "localhost")
    ));
    let (stacks, stderr) = busy.under_load(|| idle.run(command()));
    assert!(stacks.contains("recvmmsg") || stacks.contains("run_batch"), "{stacks}");
    assert!(stderr.contains("2 nodes, ") && stderr.contains("wakeups"), "{stderr}");
    assert!(["queue p99", &idle.admin, &busy.admin].iter().all(|text| stderr.contains(text)), "{stderr}");
    let stopped = busy.admin.clone();
    drop(busy);
    let partial = command().output().expect("the binary runs");
    let stderr = String::from_utf8_lossy(&partial.stderr);
    let expected =
        [&format!("not in the profile: {stopped}"), "queue p99", &idle.admin, "lacks 1 of 2 nodes"];
    assert!(
        partial.status.code() == Some(2) && expected.iter().all(|text| stderr.contains(text)),
        "{stderr}"
    );
    let too_many = (1..=513).map(|port| format!("127.0.0.1:{port}\n")).collect();
    for (text, expected) in
        [(String::new(), "list 1 to 512"), (too_many, "list 1 to 512"), ("\nnode".into(), "line 2")]
    {
        list(text);
        assert!(refusal_of(&mut command()).contains(expected), "{expected}");
    }
}

#[test]
fn a_missing_output_directory_is_reported_before_any_node_is_asked() {
    let arguments = ["profile", "--node", "127.0.0.1:1", "--output", "missing/node.svg"];
    let output = Command::new(env!("CARGO_BIN_EXE_violet")).args(arguments).output().expect("it runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains("missing/node.svg"), "{stderr}");
}
