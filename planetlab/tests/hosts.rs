//! Deploying to hosts, running nodes on them and reading their logs, for real: several sshd of this machine's own, on
//! loopback addresses, with keys, configuration and directories of their own.
//!
//! Among them are hosts that are dead, do not take the key, are not known, and have a full disk. Needs root and an
//! OpenSSH server; the nodes need the `violet` program beside this package's
//! own, where `cargo test --workspace` puts it.

use crate::ports;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use violet_cli_support::process::Status;

const SSHD: &str = "/usr/sbin/sshd";
const TESTBED: &str = env!("CARGO_BIN_EXE_violet-testbed");
const GOOD: [&str; 3] = ["good1", "good2", "good3"];

/// The hosts of a test, and what has to be undone after it.
struct World {
    dir: tempfile::TempDir,
    sshds: Vec<Child>,
    full_disk: PathBuf,
}

impl Drop for World {
    fn drop(&mut self) {
        // A test that failed on the way may have left nodes running.
        let mut stop = Command::new(TESTBED);
        stop.args(["stop", "--force", "--only", &GOOD.join(","), "--inventory"])
            .arg(self.at("inventory.toml"));
        drop(stop.stdin(Stdio::null()).output());
        for sshd in &mut self.sshds {
            drop(sshd.kill());
            drop(sshd.wait());
        }
        drop(Command::new("umount").arg(&self.full_disk).status());
    }
}

fn did(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all("/run/sshd").unwrap();
        for key in ["host_key", "user_key", "wrong_key"] {
            did(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(at(key)));
        }
        fs::copy(at("user_key.pub"), at("authorized_keys")).unwrap();
        fs::write(
            at("sshd_config"),
            format!(
                "UsePAM no\nStrictModes no\nPasswordAuthentication no\nPermitRootLogin yes\nPidFile none\nHostKey {}\n\
                 AuthorizedKeysFile {}\nSubsystem sftp internal-sftp\nSetEnv HOME={}\n",
                at("host_key").display(),
                at("authorized_keys").display(),
                // So that no start-up file of root's shell has a say, or takes its time.
                at("home").display()
            ),
        )
        .unwrap();
        let full_disk = at("full");
        fs::create_dir(&full_disk).unwrap();
        did(Command::new("mount").args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"]).arg(&full_disk));
        fs::create_dir(at("tmp")).unwrap();
        let mut world = Self { sshds: Vec::new(), full_disk, dir };
        world.write_inventory();
        world
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts an sshd on an address and returns its port.
    fn sshd(&mut self, address: &str) -> u16 {
        let port = ports::free(1);
        let sshd = Command::new(SSHD)
            .args(["-D", "-e", "-f"])
            .arg(self.at("sshd_config"))
            .args(["-o", &format!("ListenAddress={address}:{port}")])
            .stdin(Stdio::null())
            .stderr(fs::File::create(self.at(&format!("sshd-{address}.log"))).unwrap())
            .spawn()
            .unwrap();
        self.sshds.push(sshd);
        let begun = Instant::now();
        while std::net::TcpStream::connect((address, port)).is_err() {
            assert!(begun.elapsed() < Duration::from_secs(20), "sshd does not start");
            std::thread::sleep(Duration::from_millis(10));
        }
        port
    }

    fn write_inventory(&mut self) {
        let mut known = String::new();
        let host_key = fs::read_to_string(self.at("host_key.pub")).unwrap();
        let mut hosts = String::new();
        let addresses = [1, 2, 3, 4, 5, 6, 7].map(|n| format!("127.0.98.{n}"));
        let names = [&GOOD[..], &["dead", "wrong", "unknown", "full"]].concat();
        for (name, address) in names.iter().zip(&addresses) {
            let port = if *name == "dead" { ports::free(1) } else { self.sshd(address) };
            if *name != "unknown" {
                known.push_str(&format!("[{address}]:{port} {host_key}"));
            }
            let key = self.at(if *name == "wrong" { "wrong_key" } else { "user_key" });
            let dir =
                if *name == "full" { self.full_disk.join("violet") } else { self.at("hosts").join(name) };
            let node_port = ports::free(1);
            hosts.push_str(&format!(
                "[[host]]\nname = \"{name}\"\nhost = \"{address}\"\nssh_port = {port}\nidentity = \"{}\"\ndir = \"{}\"\n\
                 node_port = {node_port}\nsite = \"at-{name}\"\n",
                key.display(),
                dir.display()
            ));
        }
        let known_hosts = self.at("known_hosts");
        fs::write(&known_hosts, known).unwrap();
        let defaults = format!(
            "[defaults]\nuser = \"root\"\nssh_options = [\"UserKnownHostsFile={}\", \"GlobalKnownHostsFile=/dev/null\", \
             \"KexAlgorithms=curve25519-sha256\", \
             \"StrictHostKeyChecking=yes\", \"IdentityAgent=none\"]\n[node]\nsettings = {{ memory-mib = 64, forget-after-ms = 2000 }}\n",
            known_hosts.display()
        );
        fs::write(self.at("inventory.toml"), defaults + &hosts).unwrap();
    }

    /// Runs the testbed; returns its status and all that it said.
    fn run(&self, arguments: &[&str]) -> (i32, String) {
        let ended = self.run_beside(arguments);
        // Whatever happened, neither masters nor their sockets stay.
        assert_eq!(fs::read_dir(self.at("tmp")).unwrap().count(), 0);
        ended
    }

    /// Like `run`, but skips the check for leftover sockets, so that other testbed commands may run concurrently.
    fn run_beside(&self, arguments: &[&str]) -> (i32, String) {
        let output = Command::new(TESTBED)
            .args(arguments)
            .args(["--inventory"])
            .arg(self.at("inventory.toml"))
            .args(["--dir"])
            .arg(self.at("local"))
            .env("TMPDIR", self.at("tmp"))
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let said = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(said).unwrap())
    }

    /// Runs the testbed on the `GOOD` hosts, asserts success, and returns its output.
    fn good(&self, arguments: &[&str]) -> String {
        let (status, said) = self.run(&[arguments, &["--only", &GOOD.join(",")]].concat());
        assert_eq!(status, 0, "{arguments:?}: {said}");
        said
    }

    fn statuses(&self) -> Vec<Value> {
        let (_, said) = self.run(&["status", "--json", "--only", &GOOD.join(",")]);
        said.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["status"].clone()).collect()
    }
}

/// A folder with the programs to deploy.
fn programs(dir: &Path) -> PathBuf {
    let programs = dir.join("programs");
    fs::create_dir(&programs).unwrap();
    let violet = Path::new(TESTBED).with_file_name("violet");
    assert!(violet.is_file(), "the server is not built; use 'cargo test --workspace'");
    fs::copy(violet, programs.join("violet")).unwrap();
    fs::copy(TESTBED, programs.join("violet-testbed")).unwrap();
    programs
}

fn has(said: &str, parts: &[&str]) {
    for part in parts {
        assert!(said.contains(part), "'{part}' is missing in: {said}");
    }
}

#[test]
#[ignore = "needs sshd"]
fn a_command_runs_among_emulated_hosts_needs_sshd() {
    let dir = tempfile::tempdir().unwrap();
    // Nothing is deployed here, so any file will do.
    fs::write(dir.path().join("violet-testclient"), "").unwrap();
    let output = Command::new(TESTBED)
        .args(["trial", "--preset", "lan", "--nodes", "2", "--binaries"])
        .arg(dir.path())
        .arg("--dir")
        .arg(dir.path().join("trial"))
        .args(["--", TESTBED, "status"])
        .current_dir(dir.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(said.matches("nothing is deployed").count(), 2, "{said}");
    has(&said, &["2 hosts accept ssh", "nothing is left behind"]);
    assert_eq!(output.status.code(), Some(1), "{said}");
}

#[test]
#[ignore = "needs sshd"]
fn hosts_that_fail_are_named_and_the_others_run_needs_sshd() {
    let world = World::new();
    let programs = programs(world.dir.path());
    deploying(&world, programs.to_str().unwrap());
    keeping_masters(&world, programs.to_str().unwrap());
    locking(&world, programs.to_str().unwrap());
    running(&world);
    crashing(&world);
    restarting(&world);
    measuring(&world);
    stopping(&world);
    sweeping(&world);
    playing_a_timeline(&world);
    stopping_on_a_full_disk(&world);
    removing(&world);
}

fn deploying(world: &World, programs: &str) {
    let (status, said) = world.run(&["status"]);
    assert_eq!(status, 1);
    has(&said, &["nothing is deployed", "dead host: ", "wrong key: ", "unknown host key: "]);
    let (status, said) = world.run(&["latency", "--only", "good1"]);
    assert_eq!(status, 1);
    has(&said, &["from good1: ", "this version is not deployed"]);
    let (status, said) = world.run(&["deploy", "--binaries", programs]);
    assert_eq!(status, 1);
    has(
        &said,
        &["uploaded to 3, switched on 0, unchanged on 0, failed on 4 of 7 hosts", "full: disk full: "],
    );
    has(
        &said,
        &[
            "dead: dead host: ssh: connect to host 127.0.98.4",
            "wrong: wrong key: ",
            "unknown: unknown host key: ",
        ],
    );
    // Nothing half is left where there was no room.
    let left: Vec<_> = fs::read_dir(world.full_disk.join("violet/releases")).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
    assert!(
        !world.full_disk.join("violet/lock").exists() && !world.full_disk.join("violet/current").exists()
    );
    has(&world.good(&["deploy", "--binaries", programs]), &["unchanged on 3, failed on 0"]);
    // Of three releases the last two stay, and the way back is a switch.
    let first = fs::read_link(world.at("hosts/good1/current")).unwrap();
    for (number, uploaded) in [(1, true), (2, true), (1, false)] {
        fs::copy(
            if number == 1 { "/bin/true" } else { "/bin/false" },
            Path::new(programs).join("violet-testclient"),
        )
        .unwrap();
        let said = world.good(&["deploy", "--binaries", programs]);
        has(&said, &[if uploaded { "uploaded to 3" } else { "switched on 3" }]);
    }
    let releases = fs::read_dir(world.at("hosts/good1/releases")).unwrap();
    let releases: Vec<_> = releases.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(releases.len(), 2, "{releases:?}");
    assert!(!releases.contains(&first.file_name().unwrap().to_owned()));
}

/// Where the user gives a place for ssh's masters, the next command needs no new connection.
fn keeping_masters(world: &World, programs: &str) {
    let (file, masters) = (world.at("inventory.toml"), world.at("masters"));
    fs::create_dir(&masters).unwrap();
    let before = fs::read_to_string(&file).unwrap();
    let option = format!("ssh_options = [\"ControlPath={}/%C\", ", masters.display());
    fs::write(&file, before.replace("ssh_options = [", &option)).unwrap();
    let connections = || {
        let log = fs::read_to_string(world.at("sshd-127.0.98.1.log")).unwrap();
        log.matches("Accepted publickey").count()
    };
    has(&world.good(&["deploy", "--binaries", programs]), &["unchanged on 3"]);
    let first = connections();
    has(&world.good(&["deploy", "--binaries", programs]), &["unchanged on 3"]);
    assert_eq!(connections(), first);
    let sockets: Vec<_> = fs::read_dir(&masters).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(sockets.len(), 3, "{sockets:?}");
    for socket in sockets {
        let path = format!("ControlPath={}", socket.display());
        did(Command::new("ssh").args(["-F", "none", "-o", &path, "-O", "exit", "master"]));
    }
    fs::write(&file, before).unwrap();
}

fn locking(world: &World, programs: &str) {
    // Held by a process that lives: this one.
    let pid = std::process::id();
    let start = Status::of(pid as i32).unwrap().start_ticks;
    let lock = world.at("hosts/good2/lock");
    fs::write(&lock, format!("{pid} {start} ann@box since then (deploy)\n")).unwrap();
    fs::remove_file(Path::new(programs).join("violet-testclient")).unwrap();
    let deploy = ["deploy", "--binaries", programs, "--only", "good1,good2,good3"];
    let (status, said) = world.run(&deploy);
    assert_eq!(status, 1);
    has(
        &said,
        &[
            "uploaded to 2",
            "failed on 1 of 3",
            "good2: locked by ann@box since then (deploy); override with --force",
        ],
    );
    assert!(lock.exists());
    has(&world.good(&["deploy", "--binaries", programs, "--force"]), &["uploaded to 1", "unchanged on 2"]);
    assert!(!lock.exists());
}

fn running(world: &World) {
    has(&world.good(&["start", "--gossip", "lan", "--set", "replicas=2"]), &["3 nodes started, 0 failed"]);
    for file in ["hosts/good1/node/cluster.key", "local/cluster.key"] {
        assert_eq!(fs::metadata(world.at(file)).unwrap().permissions().mode() & 0o777, 0o600, "{file}");
    }
    // The hosts send from 127.0.0.1, which the inventory does not name.
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", world.statuses()[0]["pid"])).unwrap();
    has(&arguments, &["--allow-clients=127.0.0.1,127.0.98.1,127.0.98.2,"]);
    // Nodes know each other's sites; clients of the course take addresses only.
    let (members, servers) = ("hosts/good1/node/servers.txt", "local/servers.txt");
    let [members, servers] = [members, servers].map(|file| fs::read_to_string(world.at(file)).unwrap());
    assert_eq!(members.lines().filter(|line| line.contains(" at-")).count(), 7, "{members}");
    assert!(servers.lines().count() == 7 && !servers.contains(' '), "{servers}");
    let (status, said) = world.run(&["start", "--only", "good1"]);
    assert_eq!(status, 1);
    has(&said, &["good1: command failed (1): already running: process ", ", started by "]);
    await_members(world, 3);
    let (status, said) = world.run(&["status"]);
    assert_eq!(status, 1);
    has(&said, &["good1    running  ", "dead host: "]);
    let (status, said) = world.run(&["start", "--set", "replica=2", "--only", "good1"]);
    assert_eq!((status, said.lines().count()), (1, 2), "{said}");
}

fn await_members(world: &World, members: u64) {
    let begun = Instant::now();
    while !world
        .statuses()
        .iter()
        .all(|status| status["members_alive"] == members && status["is_settled"] == true)
    {
        assert!(begun.elapsed() < Duration::from_secs(60), "{:?}", world.statuses());
    }
}

fn crashing(world: &World) {
    let pid = world.statuses()[1]["pid"].as_i64().unwrap();
    did(Command::new("bash").args(["-c", r#"kill "$@""#, "kill"]).args(["-9", &pid.to_string()]));
    let begun = Instant::now();
    while world.statuses()[1]["last_error"] != "ended: signal 9" {
        assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", world.statuses());
    }
    assert_eq!(world.statuses()[1]["state"], "died");
    // The log can be read all the same, and tells it in its place.
    let (status, said) = world.run(&["logs", "-o", "-"]);
    assert_eq!(status, 1);
    has(
        &said,
        &[
            "good1 out violet: ready on 127.0.98.1:",
            "good2 end signal 9",
            "wrong: wrong key",
            "good3: clock ",
        ],
    );
    let times: Vec<&str> =
        said.lines().filter_map(|line| line.split_once("Z good")).map(|(time, _)| time).collect();
    assert!(3 <= times.len() && times.is_sorted(), "{said}");
    let said = world.good(&["logs", "--node", "good2", "--text", "SIGNAL", "-o", "-"]);
    assert_eq!(said.lines().filter(|line| line.contains("Z good")).count(), 1, "{said}");
    let (status, said) = world.run(&["start", "--only", "good2"]);
    assert_eq!(status, 0, "{said}");
    await_members(world, 3);
}

fn restarting(world: &World) {
    let pids = || world.statuses().iter().map(|status| status["pid"].as_i64().unwrap()).collect::<Vec<_>>();
    let before = pids();
    // A connection that breaks before the request is there takes no node down.
    let mut cut_off = Command::new(world.at("hosts/good1/current/violet-testbed"));
    cut_off.args(["on-host", "restart"]).arg(world.at("hosts/good1")).stdin(Stdio::null());
    let said = String::from_utf8(cut_off.output().unwrap().stderr).unwrap();
    has(&said, &["incomplete request, so nothing was done"]);
    // Nor does an invalid setting.
    has(&world.run(&["restart", "--set", "workers=many"]).1, &["'many'", "the node was left as it was"]);
    assert_eq!(pids(), before);
    // From here on the nodes refuse every client without the cluster key, the hosts included.
    let said = world.good(&[
        "restart",
        "--rolling",
        "--locked",
        "--set",
        "replicas=2",
        "--set",
        "allow-clients=127.0.99.1",
    ]);
    has(&said, &["good1: restarted, in sync after", "good3: restarted, in sync after"]);
    let after = pids();
    assert!(before.iter().all(|pid| !after.contains(pid)), "{before:?} {after:?}");
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", after[0])).unwrap();
    has(&arguments, &["--admin-commands=key", "--verify-source=on", "--allow-clients=127.0.99.1\0"]);
    has(&fs::read_to_string(world.at("local/settings.json")).unwrap(), &["\"locked\":true"]);
}

/// Runs of a test client that only waits.
fn measuring(world: &World) {
    let client = world.at("client");
    fs::write(&client, "#!/bin/sh\ntrap 'echo {} >\"$6\"; exit 1' TERM\necho begun\nsleep 600 &\nwait\n")
        .unwrap();
    fs::set_permissions(&client, fs::Permissions::from_mode(0o755)).unwrap();
    let client = client.to_str().unwrap();
    let only = ["--only", "good1,good2", "--program", client];
    let (status, said) = world.run(&[&["run", "waits", "--limit", "1"], &only[..]].concat());
    assert_eq!(status, 1);
    has(&said, &["good1: was ended: timed out after 1 s, see --limit", "result.json is not a result file"]);
    let (status, said) = world.run(&["fetch"]);
    assert_eq!(status, 0);
    has(&said, &["Nothing to fetch"]);
    // A run that goes on keeps others away, whichever host they would come from, until it is ended.
    let first = std::thread::scope(|scope| {
        let first = scope.spawn(|| world.run_beside(&[&["run", "first"], &only[..]].concat()));
        let is_first = |entry: fs::DirEntry| {
            let id = entry.file_name().into_string().unwrap();
            (id.ends_with("-first") && entry.path().join("process").exists()).then_some(id)
        };
        let id = loop {
            let runs = fs::read_dir(world.at("hosts/good1/runs")).unwrap();
            if let Some(id) = runs.flatten().find_map(is_first) {
                break id;
            }
            std::thread::sleep(Duration::from_millis(10));
        };
        let (status, said) = world.run_beside(&[&["run", "second", "--from", "good2"], &only[..]].concat());
        assert_eq!(status, 1);
        has(&said, &["good2: not started: run ", &id, " is in progress on good1"]);
        let (status, said) = world.run_beside(&["fetch", "--end", &id, "--only", "good1,good2"]);
        assert_eq!(status, 1, "{said}");
        has(&said, &["was stopped\n", "good1: was ended: by "]);
        first.join().unwrap()
    });
    has(&first.1, &["good1: was ended: by "]);
    // A run that cannot begin says what would be right.
    fs::write(client, "#!/bin/sh\necho no such plan >&2\nexit 2\n").unwrap();
    let (status, said) = world.run(&[&["run", "third"], &only[..]].concat());
    assert_eq!(status, 1);
    has(&said, &["good1: the test client exited with status 2: no such plan; see "]);
}

/// A timeline's faults take effect in order, a planned crash is no loss, and no node stays paused.
fn playing_a_timeline(world: &World) {
    world.good(&["start"]);
    let (plan, client) = (world.at("faulty.toml"), Path::new(TESTBED).with_file_name("violet-testclient"));
    fs::write(
        &plan,
        "name = 'faulty'\nstep = [{ do = 'load', keys = 10, mix = 'put:1', rates = [10], seconds = 6 }]",
    )
    .unwrap();
    let run =
        ["run", plan.to_str().unwrap(), "--program", client.to_str().unwrap(), "--only", "good1,good2,good3"];
    let (status, said) = world.run(&[&run[..], &["--timeline", "1s isolate n2"]].concat());
    assert_eq!(status, 2);
    has(&said, &["link commands need the emulator"]);
    let timeline =
        ["0s crash good2", "0s start good2", "0s pause good2", "0s crash good3"].map(|it| ["--timeline", it]);
    let (_, said) = world.run(&[&run[..], timeline.as_flattened()].concat());
    let mut setups = fs::read_dir(world.at("local/setups")).unwrap().map(|it| it.unwrap().path());
    let file = setups.find(|it| it.to_str().unwrap().ends_with("-faulty.json")).unwrap();
    let setup: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let commands = setup["faults"].as_array().expect(&said).iter().map(|it| it["command"].as_str().unwrap());
    let commands: Vec<&str> = commands.filter(|it| it.ends_with("good2")).collect();
    assert_eq!(commands, ["crash good2", "start good2", "pause good2"], "{said}");
    assert!(setup["lost"] == serde_json::json!([]) && setup["timeline_failures"].is_null(), "{setup:#}");
    let statuses = world.statuses();
    assert_ne!(Status::of(statuses[1]["pid"].as_i64().unwrap() as i32).unwrap().state, 'T');
    assert_eq!(statuses[2]["state"], "died");
    // The timeline of a killed command ends with its own run, and with its node.
    let (dir, log) = (world.at("hosts/good1"), world.at("hosts/good1/node/timeline.log"));
    let begin = || {
        let mut player = Command::new(TESTBED)
            .args(["on-host", "timeline-begin"])
            .arg(&dir)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let part = serde_json::json!({ "run": "left", "entries": [[0, 9e9, "Crash"]], "deadline": 9e9 });
        serde_json::to_writer(player.stdin.take().unwrap(), &part).unwrap();
        assert!(player.wait().unwrap().success());
    };
    begin();
    world.good(&["fetch", "--end", "other"]);
    assert!(log.exists());
    world.good(&["fetch", "--end", "left"]);
    assert!(!log.exists());
    begin();
    world.good(&["stop"]);
    assert!(!log.exists());
}

/// A sweep from all hosts at once, which is interrupted in its second size.
fn sweeping(world: &World) {
    fs::remove_file(world.at("local/settings.json")).unwrap();
    let mut sweep = Command::new(TESTBED)
        .args(
            "sweep --hosts 1,2 --together --agent-port 0 --clients 3 --dir local -i inventory.toml"
                .split(' '),
        )
        .args("--set keys=30 --set mixed.seconds=2 --set mixed.repeats=1".split(' '))
        .args(["--only", &GOOD.join(","), "--program"])
        .arg(Path::new(TESTBED).with_file_name("violet-testclient"))
        .current_dir(world.dir.path())
        .spawn()
        .unwrap();
    let agents = || fs::read_dir(world.at("hosts/good3/runs")).map_or(0, Iterator::count);
    while agents() < 2 {
        assert_eq!(sweep.try_wait().unwrap(), None);
        std::thread::sleep(Duration::from_millis(10));
    }
    did(Command::new("sh").args(["-c", &format!("kill {}", sweep.id())]));
    assert_eq!(sweep.wait().unwrap().code(), Some(143));
    assert!(world.statuses().iter().all(|status| status["state"] == "stopped"));
    for agent in fs::read_dir(world.at("hosts/good3/runs")).unwrap() {
        assert!(agent.unwrap().path().join("status").exists(), "an agent has not exited");
    }
    did(Command::new(TESTBED).args(["report", "--dir"]).arg(world.at("local")));
    has(
        &fs::read_to_string(world.at("local/report.html")).unwrap(),
        &["mixed, from 3 hosts together", "3 clients"],
    );
}

fn stopping_on_a_full_disk(world: &World) {
    let violet = world.full_disk.join("violet");
    std::os::unix::fs::symlink(world.at("hosts/good1/current"), violet.join("current")).unwrap();
    // As much as there is room for.
    assert!(fs::write(violet.join("rest"), vec![1; 2 << 20]).is_err());
    let (status, said) = world.run(&["start", "--only", "full"]);
    assert_eq!(status, 1);
    has(&said, &["full: disk full"]);
    let (status, said) = world.run(&["stop", "--only", "full"]);
    assert_eq!(status, 0, "{said}");
}

fn removing(world: &World) {
    has(&world.good(&["undeploy"]), &["removed from 3 hosts, failed on 0"]);
    assert_eq!(fs::read_dir(world.at("hosts")).unwrap().count(), 0);
}

fn stopping(world: &World) {
    let pids: Vec<i64> = world.statuses().iter().map(|status| status["pid"].as_i64().unwrap()).collect();
    has(&world.good(&["stop"]), &["3 nodes stopped, 0 were not running"]);
    has(&world.good(&["stop"]), &["0 nodes stopped, 3 were not running"]);
    for pid in pids {
        let status = Status::of(pid as i32);
        assert!(status.is_none_or(|status| status.has_ended()), "process {pid} is still there: {status:?}");
    }
    assert!(world.statuses().iter().all(|status| status["state"] == "stopped"));
}
