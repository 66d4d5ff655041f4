//! Settings as users write them: access control, `~`, host names, foreign variables and control characters.

use super::{Process, free_address, path_text, refusal, violet};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// Starts a node and stops it once it is ready. Returns the ready line and stderr.
fn start_and_stop(command: &mut Command) -> (String, String) {
    let mut node = Process::start(command.stderr(Stdio::piped()));
    node.kill();
    (node.startup.pop().expect("the ready line"), node.read_stderr())
}

fn write(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    fs::write(&path, text).expect("a file");
    path_text(&path).to_owned()
}

#[test]
fn an_open_port_is_refused_with_the_flag_to_add() {
    let directory = tempfile::tempdir().expect("a directory");
    let key = format!("--cluster-key-file={}", write(directory.path(), "key", "sixteen letters and more"));
    let (address, other) = (free_address(), free_address().port());
    let service = format!("--listen=0.0.0.0:{} --advertise={address}", address.port());
    let memcached = format!("--listen={address} --memcached=0.0.0.0:{other}");
    for (flags, credential) in
        [(service, "--client-key-file=FILE"), (memcached, "--memcached-auth-file=FILE")]
    {
        let serve: Vec<&str> = ["serve", &key].into_iter().chain(flags.split(' ')).collect();
        let line = refusal(&serve);
        assert!(line.contains("add --allow-clients=ADDRESS") && line.contains(credential), "{line}");
        assert_eq!(refusal(&[&serve[..], &["--check"]].concat()), line);
        start_and_stop(violet(&serve).arg("--allow-clients=127.0.0.1"));
        crate::fixture::pass(violet(&serve).args(["--allow-clients=any", "--check"]));
    }
    let unused = directory.path().join("cluster");
    for flag in ["--host=192.0.2.1", "--set=memcached=0.0.0.0:11211"] {
        let line = refusal(&["cluster", flag, "--dir", path_text(&unused)]);
        assert!(line.contains("add --set allow-clients=ADDRESS") && !unused.exists(), "{line}");
    }
}

#[test]
fn a_credential_refuses_the_development_key() {
    let directory = tempfile::tempdir().expect("a directory");
    let secret = write(directory.path(), "secret", "sixteen letters and more");
    let public = write(directory.path(), "public", "development only, loopback only\n");
    let locked = "--admin-commands=key";
    for (flags, expected) in [
        (&["--client-key-file", &secret][..], "client-key-file needs cluster-key-file"),
        (&["--backup-key-file", &secret], "backup-key-file needs cluster-key-file"),
        (&[locked, "--accepted-key-file", &secret], "admin-commands=key needs cluster-key-file"),
        (&[locked, "--cluster-key-file", &public], "cluster-key-file: this is the development key"),
        (
            &[locked, "--cluster-key-file", &secret, "--accepted-key-file", &public],
            "accepted-key-file: this is the development key",
        ),
    ] {
        let line = refusal(&[&["serve", "--check"], flags].concat());
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn bad_access_settings_fail_with_the_cause() {
    let directory = tempfile::tempdir().expect("a directory");
    let key = write(directory.path(), "key", "sixteen letters and more");
    let (copy, short) = (
        write(directory.path(), "copy", "sixteen letters and more\n"),
        write(directory.path(), "short", "short"),
    );
    for (flag, value, expected) in [
        ("--allow-clients", "10.0.0.0/33", "--allow-clients: '10.0.0.0/33' is not allowed; allowed: "),
        ("--client-key-file", &short, "has 5 bytes; allowed: 16 to 4096"),
        ("--client-key-file", &copy, "client-key-file: this is the cluster key"),
        ("--accepted-client-key-file", &copy, "accepted-client-key-file needs client-key-file"),
    ] {
        let line = refusal(&["serve", "--listen", "127.0.0.1:0", "--cluster-key-file", &key, flag, value]);
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn a_tilde_is_the_home_directory_unless_the_path_exists() {
    let directory = tempfile::tempdir().expect("a directory");
    let (work, home) = (directory.path(), directory.path().join("home"));
    let config = write(work, "v.toml", "listen = '127.0.0.1:0'\ndata = '~/v'");
    let node = || {
        let mut command = violet(&["serve", "--config", &config]);
        command.current_dir(work).env("HOME", &home);
        command
    };
    let output = node().env_remove("HOME").output().expect("the binary runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains("data: '~/v': cannot expand '~'"));
    assert!(refusal(&["serve", "--data=~ann/v"]).contains("only '~/' is expanded"));
    assert!(refusal(&["cluster", "--dir=~ann/v"]).contains("only '~/' is expanded"));

    start_and_stop(&mut node());
    assert!(home.join("v/lock").exists() && !work.join("~").exists());

    fs::rename(&home, work.join("~")).expect("it is ours");
    let (_, errors) = start_and_stop(&mut node());
    assert!(errors.contains("using the existing ./~/v") && !home.exists(), "{errors}");
}

#[test]
fn listen_takes_a_host_name_and_service_links_are_not_typos() {
    let mut command = violet(&["serve", "--listen", "localhost:0", "--admin", "localhost:0"]);
    command.envs([
        ("VIOLET_PORT", "udp://10.0.0.1:4410"),
        ("VIOLET_PORT_4410_UDP", "udp://10.0.0.1:4410"),
        ("VIOLET_PORT_4410_UDP_ADDR", "10.0.0.1"),
        ("VIOLET_SERVICE_HOST", "10.0.0.1"),
        ("VIOLET_ADMIN_SERVICE_PORT_HTTP", "80"),
        ("VIOLET_ADMIN_PORT", "8080"),
    ]);
    let (ready, errors) = start_and_stop(&mut command);
    assert!(ready.contains("ready on 127.0.0.1:"), "{ready}");
    let unknown: Vec<&str> = errors.lines().filter(|line| line.contains("not a known setting")).collect();
    assert!(matches!(unknown[..], [line] if line.contains("VIOLET_ADMIN_PORT")), "{errors}");
    let cluster = ["cluster", "--host=localhost", "--set=memcached=localhost:1", "--nodes=0"];
    assert!(!refusal(&cluster).contains("localhost"));
    assert!(refusal(&["serve", "--listen", "127.0.0.010:0"]).contains("is not allowed"));
}

#[test]
fn control_characters_of_a_file_are_escaped() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| write(directory.path(), name, text);
    let is_escaped = |text: &str| text.contains("\\u{1b}") && !text.contains('\u{1b}');
    for arguments in [
        ["serve", "--config", &file("name.toml", "\"\\u001b[2J\" = 1")],
        ["serve", "--servers", &file("list.txt", "127.0.0.1:\u{1b}[2J")],
        ["sim", "--script", &file("script.txt", "nodes 1\nput k=\u{1b}[2J via n0\n")],
    ] {
        let output = violet(&arguments).output().expect("the binary runs");
        let said = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(is_escaped(&said), "{arguments:?}: {said:?}");
    }
    // Held, so that nobody answers there.
    let seed = std::net::UdpSocket::bind("127.0.0.1:0").expect("a socket");
    let list = file("\u{1b}[2J", &seed.local_addr().expect("bound").to_string());
    let (_, errors) =
        start_and_stop(&mut violet(&["serve", "--listen", &free_address().to_string(), "--servers", &list]));
    assert!(is_escaped(&errors), "{errors:?}");
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs script"]
fn a_node_exits_when_its_terminal_hangs_up_needs_script() {
    let directory = tempfile::tempdir().expect("a directory");
    let log = directory.path().join("log");
    assert!(Command::new("mkfifo").arg(&log).status().expect("mkfifo is installed").success());
    // `script` owns the terminal, which hangs up when `script` is killed.
    let serve = r#"exec env -i --default-signal=HUP "$PROGRAM" serve --listen 127.0.0.1:0 >"$LOG" 2>&1"#;
    let mut script = Command::new("script");
    script.args(["-qc", serve, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::null());
    script.env("SHELL", "/bin/sh").env("PROGRAM", env!("CARGO_BIN_EXE_violet")).env("LOG", &log);
    let terminal = Process::spawn(&mut script);
    let mut lines = BufReader::new(fs::File::open(&log).expect("a pipe")).lines().map_while(Result::ok);
    let ready = lines.find(|line| line.contains("ready on")).expect("it starts");
    let pid = ready.split(", ").find_map(|part| part.strip_prefix("pid ")).expect("a pid");
    drop(terminal);
    // The log ends when the node exits.
    if lines.any(|line| line.contains("settings reloaded")) {
        Command::new("bash")
            .args(["-c", r#"kill "$@""#, "kill"])
            .args(["-9", pid])
            .status()
            .expect("bash is installed");
        panic!("the hangup was taken for a reload");
    }
}

#[test]
fn a_key_file_with_invisible_characters_warns() {
    let directory = tempfile::tempdir().expect("a directory");
    let errors = |flag: &str, text: &str| {
        let (listen, key) = (free_address().to_string(), write(directory.path(), "key", text));
        start_and_stop(&mut violet(&["serve", "--listen", &listen, flag, &key])).1
    };
    assert!(
        errors("--cluster-key-file", "\u{feff}sixteen letters and more").contains("has a byte order mark")
    );
    assert!(errors("--accepted-key-file", "sixteen letters and more\n\n").contains("has a blank line"));
    assert!(!errors("--cluster-key-file", "sixteen letters and more\r\n").contains("part of the key"));
}
