//! `violet print config --for`, `violet serve --check` and the short help.

use crate::fixture::{Process, free_address, refusal_of, violet, wait_until};
use std::fs;
use std::path::Path;
use std::process::Command;
use violet_client::Client;

fn stdout_of(command: &mut Command) -> String {
    let output = command.output().expect("the binary runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Stands in for /etc/violet, with the printed file, a key and a seed list.
fn install(directory: &Path, purpose: &str, listen: &str) -> String {
    let printed = stdout_of(&mut violet(&["print", "config", "--for", purpose, "--locked"]));
    let here = directory.to_str().expect("a plain name");
    let text = printed
        .replace("\"/etc/violet", &format!("\"{here}"))
        .replace("/var/lib/violet", &format!("{here}/data"));
    fs::write(directory.join("violet.toml"), text.replace("127.0.0.1:4410", listen)).expect("a file");
    fs::write(directory.join("servers.txt"), listen).expect("a file");
    stdout_of(violet(&["keygen"]).arg(directory.join("cluster.key")));
    format!("{here}/violet.toml")
}

#[test]
fn each_purpose_passes_the_check_and_starts_in_its_mode() {
    for (purpose, mode) in [
        ("cache", ["available", "none", "evict"]),
        ("sessions", ["available", "sync", "refuse"]),
        ("records", ["strict", "sync", "refuse"]),
    ] {
        let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
        let file = install(directory.path(), purpose, &address.to_string());
        let check = || stdout_of(&mut violet(&["serve", "--check", "--config", &file]));
        assert_eq!(check(), "violet: the settings are valid\n");
        assert!(!directory.path().join("data").exists(), "the check has created it");

        let key = directory.path().join("cluster.key");
        let _node = Process::start(violet(&["serve", "--config", &file, "--cluster-key-file"]).arg(key));
        let mut client = Client::new(vec![address]).expect("a client");
        let mut stats = serde_json::Value::Null;
        wait_until("the stats", || {
            client.stats(address).map(|text| stats = text.parse().expect("JSON")).is_ok()
        });
        assert_eq!(["consistency", "durability", "when_full"].map(|name| &stats["mode"][name]), mode);
        // The port and the directory are in use now.
        check();
    }
}

#[test]
fn the_check_refuses_what_a_start_would() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = install(directory.path(), "records", "127.0.0.1:4410");
    let below_a_file = format!("--data={file}/data");
    for (flag, words) in [
        ("--replicas=9", "allowed: 1 to 7"),
        ("--when-full=evict", "consistency=strict does not allow"),
        ("--admin=0.0.0.0:9410", "admin-token-file is needed"),
        (
            "--client-key-file=/run/credentials/violet.service/client.key",
            directory.path().to_str().expect("text"),
        ),
        ("--memcached-tls=require", "memcached"),
        ("--memcached=0.0.0.0:11211", "violet.toml, write allow-clients = "),
        ("--memcached=127.0.0.1:4410", "also the TCP port of listen"),
        ("--servers=/nonexistent", "servers: /nonexistent"),
        (&below_a_file, "not a directory"),
    ] {
        let refusal = refusal_of(&mut violet(&["serve", "--check", "--config", &file, flag]));
        assert!(refusal.contains(words), "{flag}: {refusal}");
    }
    fs::write(&file, "memory-mib = 64\nmemory-mib = 128\n").expect("a file");
    assert!(
        refusal_of(&mut violet(&["serve", "--check", "--config", &file])).ends_with("line 2: duplicate key")
    );
    let refusal = refusal_of(&mut violet(&["serve", "--check", "--memory-mib=32", "--workers=256"]));
    assert!(refusal.contains("memory-mib"), "{refusal}");
    assert!(refusal_of(&mut violet(&["print", "config", "--for=queue"])).contains("cache"));
}

#[test]
fn the_check_compares_the_settings_with_the_data_directory() {
    let modes = [&[][..], &["--consistency=strict"], &["--backups=1", "--replicas=1"]];
    for written in &modes[..2] {
        let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address().to_string());
        let serve = |flags: &[&str]| {
            let mut command = violet(&[&["serve", "--listen", &address], flags].concat());
            command.arg("--data").arg(directory.path());
            command
        };
        Process::start(&mut serve(written)).stop();
        for flags in modes.iter().filter(|flags| *flags != written).copied().chain([&["--node-id=other"][..]])
        {
            assert_eq!(refusal_of(serve(flags).arg("--check")), refusal_of(&mut serve(flags)));
        }
        let _running = Process::start(&mut serve(written));
        stdout_of(serve(written).arg("--check"));
        assert!(refusal_of(serve(modes[2]).arg("--check")).contains("backups: the data was written"));
    }
}

#[test]
fn a_removed_setting_is_refused_with_its_replacement() {
    let directory = tempfile::tempdir().expect("a directory");
    let (file, nodes) = (directory.path().join("violet.toml"), directory.path().join("cluster"));
    for (name, variable, value, replacement) in [
        ("format", "VIOLET_FORMAT", "1", "scan=off"),
        ("legacy-metrics", "VIOLET_LEGACY_METRICS", "off", "_total"),
    ] {
        let check = |command: &mut Command, origin: &str| {
            let refusal = refusal_of(command);
            let words = [origin, "this setting was removed", replacement];
            assert!(words.iter().all(|it| refusal.contains(it)), "{command:?}: {refusal}");
        };
        let (flag, assignment) = (format!("--{name}"), format!("{name}={value}"));
        fs::write(&file, format!("{name} = '{value}'")).expect("a file");
        for serve in [&["serve", "--check"][..], &["serve"]] {
            check(violet(serve).args([&flag, value]), &flag);
            check(violet(serve).arg(format!("--{assignment}")), &flag);
            check(violet(serve).env(variable, value), variable);
            check(violet(serve).arg("--config").arg(&file), &format!("violet.toml: {name}"));
        }
        let cluster = ["cluster", "--dir", nodes.to_str().expect("text")];
        check(violet(&cluster).args([&flag, value]), &flag);
        check(violet(&cluster).args(["--set", &assignment]), &format!("--set {name}"));
        check(violet(&cluster).env(variable, value), variable);
    }
}

#[test]
fn the_short_help_has_the_common_settings_and_the_long_one_all() {
    let settings = |flag: &str| {
        let help = stdout_of(&mut violet(&["serve", flag]));
        let is_listed =
            |name: &str| help.lines().any(|line| line.trim_start().starts_with(&format!("--{name} <")));
        (
            violet::config::SETTINGS.iter().filter(|setting| is_listed(setting.name)).count(),
            help.lines().count(),
        )
    };
    let (common, lines) = settings("-h");
    assert!(common == 18 && lines <= 60, "{common} settings in {lines} lines");
    assert_eq!(settings("--help").0, violet::config::SETTINGS.len());
}

#[test]
fn the_programs_have_the_version_of_the_workspace() {
    assert_eq!(violet_cli_support::release::VERSION, env!("CARGO_PKG_VERSION"));
    let git = Command::new("git")
        .args(["rev-parse", "--short=8", "HEAD"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output();
    let has_commit = !cfg!(debug_assertions) && git.is_ok_and(|output| output.status.success());
    for name in ["violet", "violet-client"] {
        let program = Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name(name);
        let text = stdout_of(Command::new(program).arg("--version"));
        let commit =
            text.trim_end().strip_prefix(&format!("{name} {}", env!("CARGO_PKG_VERSION"))).expect(&text);
        let hash = commit.trim_start_matches(" (").trim_end_matches(')');
        assert_eq!(8 <= hash.len() && hash.bytes().all(|it| it.is_ascii_hexdigit()), has_commit, "{text}");
    }
}
