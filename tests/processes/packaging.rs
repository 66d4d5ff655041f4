//! What an installation needs: files that the program prints, packages that are named after its version, and a node
//! that tells its service manager how it stands.

use crate::fixture::{Process, free_address, violet};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use violet_cli_support::signals::uninterrupted;

/// The longest wait for a message that is due.
const PATIENCE: Duration = Duration::from_secs(20);

fn text(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn printed(arguments: &[&str]) -> String {
    text(violet(&[&["print"], arguments].concat()).output().expect("the binary runs"))
}

#[test]
fn everything_that_is_listed_is_printed() {
    let list = printed(&[]);
    let names = list.lines().skip_while(|line| *line != "Commands:").skip(1);
    let names: Vec<&str> = names.map_while(|line| line.split_whitespace().next()).collect();
    assert!(
        ["systemd", "config", "dockerfile", "completions", "man"].iter().all(|name| names.contains(name))
    );
    for name in names.iter().filter(|name| !["completions", "help"].contains(name)) {
        assert!(100 < printed(&[name]).len(), "{name}");
    }
    for shell in ["bash", "zsh", "fish"] {
        let completions = printed(&["completions", shell]);
        assert!(completions.contains("cluster-key-file"), "{shell}");
    }
    let page = printed(&["man"]);
    let version = env!("CARGO_PKG_VERSION");
    assert!(page.contains(&format!("\"violet {version}\"")) && page.contains("\\-\\-replicas"), "{page}");
    let wrong = violet(&["print", "system"]).output().expect("the binary runs");
    let line = String::from_utf8_lossy(&wrong.stderr).into_owned();
    assert!(
        wrong.status.code() == Some(2) && line.lines().count() == 1 && line.contains("systemd"),
        "{line}"
    );
}

#[test]
fn the_unit_waits_for_ready_and_confines_the_node() {
    let unit = printed(&["systemd"]);
    let lines: BTreeSet<&str> = unit.lines().collect();
    for line in [
        "Type=notify",
        "TimeoutStartSec=90",
        "User=violet",
        "NoNewPrivileges=yes",
        "ProtectSystem=strict",
        "CapabilityBoundingSet=",
        "StateDirectory=violet",
        "LoadCredential=cluster.key:/etc/violet/cluster.key",
        "ExecStart=violet serve --config /etc/violet/violet.toml",
    ] {
        assert!(lines.contains(line), "{line}");
    }
    let settings = printed(&["config"]);
    // Both ends of what the unit hands over.
    assert!(settings.contains("\"/run/credentials/violet.service/cluster.key\""), "{settings}");
    assert!(settings.contains("data = \"/var/lib/violet\""), "{settings}");
}

#[test]
fn the_unit_passes_on_every_secret_and_needs_only_the_cluster_key() {
    let unit = printed(&["systemd"]);
    let loaded: Vec<&str> = unit.lines().filter_map(|line| line.strip_prefix("LoadCredential=")).collect();
    for entry in &loaded {
        let (name, path) = entry.split_once(':').expect("NAME:PATH");
        assert_eq!(path, format!("/etc/violet/{name}"));
        let is_optional = unit.contains(&format!("\nSetCredential={name}:\\n\n"));
        assert_eq!(is_optional, name != "cluster.key", "{name}");
    }
    // One for each setting that names a file of secrets. The CAs of clients are public.
    let reference = repository_file("docs/reference/settings.md");
    let settings = reference.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let secrets = settings.filter(|name| name.ends_with("-file") && *name != "tls-client-ca-file");
    assert_eq!(loaded.len(), secrets.count());
}

fn repository_file(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path)
}

/// A chart cannot read files outside its directory.
#[test]
fn the_chart_has_current_copies_and_the_programs_version() {
    let chart = "planetlab/helm/violet";
    for (directory, name) in [("src/cli/monitoring", "alerts.yml"), ("src/packaging/backup", "backup.sh")] {
        let (source, copy) = (format!("{directory}/{name}"), format!("{chart}/files/{name}"));
        assert!(repository_file(&source) == repository_file(&copy), "run: cp {source} {copy}");
    }
    let version = env!("CARGO_PKG_VERSION");
    let versions = format!("\nversion: {version}\nappVersion: \"{version}\"\n");
    assert!(repository_file(&format!("{chart}/Chart.yaml")).contains(&versions));
}

/// The notifications that a service manager receives.
fn messages(manager: &UnixDatagram) -> impl Iterator<Item = String> {
    manager.set_read_timeout(Some(PATIENCE)).expect("a socket");
    std::iter::repeat_with(|| {
        let mut message = [0; 8_192];
        let length = uninterrupted(|| manager.recv(&mut message)).expect("a message");
        String::from_utf8_lossy(&message[..length]).into_owned()
    })
}

#[test]
fn a_service_manager_hears_why_a_node_is_not_ready() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name).to_str().expect("a plain name").to_owned();
    let start = |name: &str, flags: &[&str]| {
        let manager = UnixDatagram::bind(file(name)).expect("a socket");
        let mut command = violet(&[&["serve"], flags].concat());
        command.env("NOTIFY_SOCKET", file(name)).stdout(Stdio::null()).stderr(Stdio::null());
        (Process::spawn(&mut command), manager)
    };
    let first = |manager, text: &str| {
        let found = messages(manager).take(60).find(|message| message.contains(text) || message == "READY=1");
        found.filter(|message| message.contains(text)).unwrap_or_else(|| panic!("no '{text}'"))
    };
    let [seed, awaiting, refused] = [(); 3].map(|()| free_address().to_string());
    // Held, so that nobody answers there.
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").expect("a socket");
    let silent = silent.local_addr().expect("bound").to_string();
    let awaiting = start("awaiting", &["--listen", &awaiting, "--servers", &silent, "--data", &file("data")]);
    let member = start("member", &["--listen", &seed]);
    first(&member.1, "READY=1");
    // With data the node awaits its seed, so it cannot give up on a slow one and become ready.
    let refused = start(
        "refused",
        &["--listen", &refused, "--servers", &seed, "--replicas=2", "--data", &file("other")],
    );
    let failed = start("failed", &["--replicas", &"9\n".repeat(5_000)]);

    assert!(first(&awaiting.1, "STATUS=Waiting").contains("\nEXTEND_TIMEOUT_USEC="));
    assert!(!first(&refused.1, "replicas is 3 there and 2 here").contains("EXTEND_TIMEOUT_USEC"));
    let status = first(&failed.1, "STATUS=--replicas: '9");
    assert!(status.len() < 4_096 && !status.contains('\n'), "{status}");
}

#[test]
fn a_wait_for_names_does_not_extend_the_start_timeout() {
    let directory = tempfile::tempdir().expect("a directory");
    let [own, other] = [(); 2].map(|()| free_address().to_string());
    let serve = |address: &str, servers: &str| {
        let mut command =
            violet(&["serve", "--listen", address, "--servers", servers, "--bootstrap-expect=2"]);
        command.arg("--data").arg(directory.path().join(address)).stdout(Stdio::null()).stderr(Stdio::null());
        command
    };
    let both = format!("{own},{other}");
    let mut nodes = [&own, &other].map(|address| Process::spawn(&mut serve(address, &both)));
    let client = Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client");
    crate::fixture::pass(Command::new(client).args(["--servers", &both, "health", "--wait=60"]));
    nodes.iter_mut().for_each(Process::stop);

    let socket = directory.path().join("notify");
    let manager = UnixDatagram::bind(&socket).expect("a socket");
    // The resolver refuses a label of over 63 bytes without asking a server.
    let unresolvable = format!("{own},{}.invalid:1", "x".repeat(64));
    let _node = Process::spawn(serve(&own, &unresolvable).env("NOTIFY_SOCKET", socket));
    let status = messages(&manager).take(60).find(|it| it.contains("DNS")).expect("it names the cause");
    assert_eq!(status, "STATUS=Waiting for DNS: no other seed's name resolves");
}

#[test]
fn locked_settings_differ_only_in_access_control() {
    let [open, mut locked] = [&["config"][..], &["config", "--locked"]]
        .map(|arguments| printed(arguments).parse::<toml::Table>().expect("TOML"));
    assert_eq!(locked.remove("admin-commands"), Some("key".into()));
    assert_eq!(locked.remove("verify-source"), Some("on".into()));
    assert_eq!(locked, open);
}

#[test]
fn published_crates_carry_the_licence() {
    let read = |path: &str| fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect(path);
    for copy in ["client/LICENSE", "client/cli-support/LICENSE"] {
        assert!(read(copy) == read("LICENSE"), "{copy} differs from LICENSE");
    }
}

/// With the settings that are printed, but for what a test cannot have.
fn node_tells(manager: &UnixDatagram, name: &str) {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name).to_str().expect("a plain name").to_owned();
    let (settings, key, data) = (file("violet.toml"), file("key"), file("data"));
    fs::write(&settings, printed(&["config"])).expect("a file");
    fs::write(&key, "sixteen letters and more").expect("a file");
    let mut command = violet(&["serve", "--config", &settings, "--listen", "127.0.0.1:0", "--servers", ""]);
    command.args(["--cluster-key-file", &key, "--data", &data]).env("NOTIFY_SOCKET", name);
    let mut node = Process::spawn(command.stdout(Stdio::null()));
    let next = || {
        // A slow start also reports its progress.
        messages(manager).find(|message| !message.starts_with("STATUS=")).expect("the iterator is endless")
    };
    assert_eq!(next(), "READY=1");
    node.signal(Signal::TERM);
    assert_eq!(next(), "STOPPING=1");
    assert!(node.wait().success());
}

#[test]
fn a_service_manager_hears_that_a_node_is_ready_and_that_it_ends() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("notify");
    node_tells(&UnixDatagram::bind(&path).expect("a socket"), path.to_str().expect("a plain name"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_service_manager_may_have_an_abstract_name() {
    use std::os::linux::net::SocketAddrExt as _;
    let name = format!("violet-test-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    node_tells(&UnixDatagram::bind_addr(&address).expect("a socket"), &format!("@{name}"));
}

fn program(path: &Path, script: &str) {
    fs::write(path, script).expect("a file");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("it is ours");
}

/// The programs are small here: scripts, of which one knows its version.
#[test]
#[cfg(target_os = "linux")]
fn packages_have_the_programs_version_and_the_same_bytes_each_time() {
    let directory = tempfile::tempdir().expect("a directory");
    let (programs, packed) = (directory.path().join("programs"), directory.path().join("packed"));
    fs::create_dir(&programs).expect("a directory");
    let real = format!("#!/bin/sh\nexec {} \"$@\"\n", env!("CARGO_BIN_EXE_violet"));
    program(&programs.join("violet"), &real);
    program(&programs.join("violet-testbed"), "#!/bin/sh\necho testbed\n");
    program(&programs.join("violet-client"), "#!/bin/sh\necho client\n");
    program(&programs.join("violet-testclient"), "#!/bin/sh\n");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/packaging/dist.sh");
    let pack = || {
        let output =
            Command::new("sh").args([&script, &programs, &packed]).output().expect("there is a shell");
        text(output)
    };
    let said = pack();
    assert_eq!(said, pack());
    let names = fs::read_dir(&packed).expect("it is there").map(|entry| entry.expect("an entry").file_name());
    let names: BTreeSet<String> = names.filter_map(|name| name.into_string().ok()).collect();
    let (version, machine) = (env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    for name in [
        format!("violet-{version}-{machine}-linux.tar.gz"),
        format!("violet-{version}-{machine}-image.tar"),
        "SHA256SUMS".to_owned(),
    ] {
        assert!(names.contains(&name), "{name}: {names:?}");
    }
    let packages = names.iter().filter(|name| name.ends_with(".deb")).collect::<Vec<_>>();
    let package = format!("violet_{version}_");
    assert!(packages.iter().all(|name| name.starts_with(&package)), "{packages:?}");
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/install.md");
    let page = fs::read_to_string(page).expect("readable");
    assert!(page.contains(&format!("apt install ./{package}amd64.deb")), "the manual names another version");

    let unpacked = |arguments: &[&str]| {
        text(
            Command::new(arguments[0])
                .args(&arguments[1..])
                .current_dir(&packed)
                .output()
                .expect("installed"),
        )
    };
    let image = format!("violet-{version}-{machine}-image.tar");
    let name = format!("\"io.containerd.image.name\":\"docker.io/library/violet:{version}\"");
    assert!(unpacked(&["tar", "-xOf", &image, "index.json"]).contains(&name));
    let archive = format!("violet-{version}-{machine}-linux.tar.gz");
    assert!(unpacked(&["tar", "-xzOf", &archive, "--wildcards", "*/bin/violet-testbed"]).contains("testbed"));
    let sysctl = unpacked(&["tar", "-xzOf", &archive, "--wildcards", "*/10-violet.conf"]);
    assert!(sysctl.contains("net.core.wmem_max") && !sysctl.to_lowercase().contains("tcp"), "{sysctl}");
    let advice = unpacked(&[env!("CARGO_BIN_EXE_violet"), "print", "sysctl"]);
    assert!(advice.contains("\nnet.ipv4.tcp_slow_start_after_idle = 0"), "{advice}");
    unpacked(&["tar", "-xzf", &archive, "--strip-components=3", "--wildcards", "*/share/doc"]);
    let outside =
        r"grep -F '](../' violet/*.md; grep -F '](../../' violet/*/*.md; grep -c '](' violet/README.md";
    let links = unpacked(&["sh", "-c", outside]);
    assert!(links.trim().parse::<u32>().is_ok(), "links leave the packaged manual: {links}");
    let notices = unpacked(&["tar", "-xzOf", &archive, "--wildcards", "*/NOTICES"]);
    for part in [
        "==== glibc",
        "==== Rust standard",
        "Microsoft Corporation",
        "==== symbolic-common",
        "crates/foca/",
        "crates/jiff/",
        "CC BY 4.0",
    ] {
        assert!(notices.contains(part), "{part}");
    }
    for package in packages {
        // A changed conffile would lock an unedited installation on upgrade, and prompt for an edited one.
        assert!(!unpacked(&["dpkg-deb", "--contents", package]).contains("etc/violet/violet.toml"));
        unpacked(&["dpkg-deb", "--extract", package, "root"]);
        assert!(packed.join("root/usr/bin/violet-testbed").is_file());
        let template = fs::read_to_string(packed.join("root/usr/share/violet/violet.toml")).expect("packed");
        assert_eq!(template, printed(&["config", "--locked"]));
    }

    let mut incomplete = Command::new("sh");
    incomplete.args([&script, &programs, &packed]).env("GLIBC_NOTICES", directory.path().join("missing"));
    let output = incomplete.output().expect("there is a shell");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("no licence text for glibc"), "{errors}");
}
