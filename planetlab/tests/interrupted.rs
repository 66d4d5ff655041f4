//! A command that is interrupted while it waits for a host leaves nothing behind and blames no host.

use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Interrupts a command as a terminal does, with all that it has started; returns its status and what it said.
fn check(
    dir: &Path,
    signal: &str,
    arguments: &[&str],
    temporary_directories: usize,
) -> (Option<i32>, String) {
    // It takes the connection and says nothing.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let inventory = dir.join("inventory.toml");
    std::fs::write(&inventory, format!("[[host]]\nname = \"a\"\nhost = \"127.0.0.1\"\nssh_port = {port}\n"))
        .unwrap();
    let temporary = dir.join("tmp");
    std::fs::create_dir_all(&temporary).unwrap();
    let said = dir.join("said");
    // The tests may run under `nohup` or behind `&`; their child must not inherit that.
    let mut testbed = Command::new("env")
        .args(["--default-signal=HUP,INT", env!("CARGO_BIN_EXE_violet-testbed")])
        .args(arguments)
        .arg("--inventory")
        .arg(&inventory)
        .env("TMPDIR", &temporary)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&said).unwrap())
        .process_group(0)
        .spawn()
        .unwrap();
    // Connected, so it is in the middle of it.
    let _connection = listener.accept().unwrap();
    assert_eq!(std::fs::read_dir(&temporary).unwrap().count(), temporary_directories);
    // The worst order in which a group can get a signal: ssh first.
    let tasks = std::fs::read_dir(format!("/proc/{}/task", testbed.id())).into_iter().flatten().flatten();
    let children: String =
        tasks.map(|task| std::fs::read_to_string(task.path().join("children")).unwrap_or_default()).collect();
    for child in children.split_whitespace() {
        assert!(
            Command::new("bash")
                .args(["-c", r#"kill "$@""#, "kill"])
                .args([signal, child])
                .status()
                .unwrap()
                .success()
        );
    }
    std::thread::sleep(Duration::from_millis(50));
    let group = format!("-{}", testbed.id());
    assert!(
        Command::new("bash")
            .args(["-c", r#"kill "$@""#, "kill"])
            .args([signal, "--", &group])
            .status()
            .unwrap()
            .success()
    );
    let begun = Instant::now();
    let status = loop {
        if let Some(status) = testbed.try_wait().unwrap() {
            break status;
        }
        if Duration::from_secs(30) < begun.elapsed() {
            testbed.kill().unwrap();
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    assert_eq!(std::fs::read_dir(&temporary).unwrap().count(), 0);
    (status.code(), std::fs::read_to_string(said).unwrap())
}

#[test]
#[ignore = "needs openssh"]
fn an_interrupted_command_leaves_nothing_behind_needs_openssh() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(check(dir.path(), "-INT", &["status"], 1), (Some(130), String::new()));
    assert_eq!(check(dir.path(), "-HUP", &["status"], 1), (Some(129), String::new()));
    let programs = dir.path().join("programs");
    std::fs::create_dir(&programs).unwrap();
    for name in ["violet", "violet-testbed"] {
        std::fs::copy("/bin/true", programs.join(name)).unwrap();
    }
    let (status, said) = check(dir.path(), "-INT", &["deploy", "--binaries", programs.to_str().unwrap()], 2);
    assert_eq!(status, Some(130));
    assert!(said.lines().all(|line| line.contains("not static")), "{said}");
}
