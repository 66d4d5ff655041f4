//! The clients in other languages, each by a test program of its own in `languages/`, beside three real nodes of which one is
//! killed. The nodes need the `violet` program beside this package's, which `cargo test --workspace` builds.

use crate::ports;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use violet_client::servers;

const NODES: u16 = 3;
const ENCRYPTED: &[&str] = &["--set=client-encryption=require"];
const STRICT: &[&str] = &["--data", "--set=consistency=strict"];

/// An empty folder for a test.
fn folder(name: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    // It is there if an earlier run was interrupted.
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).expect("a folder to write to");
    folder
}

/// Runs a command in `languages/`; it must succeed.
fn run(command: &mut Command) {
    let output = command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/languages")).output();
    let output = output.expect("the program runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{command:?}: {}\n{text}", output.status);
    text.lines().filter(|line| line.contains("... skipped")).for_each(|line| eprintln!("{line}"));
}

/// Real nodes that require `client.key`, beside their server list.
fn nodes(folder: &Path) -> Command {
    let violet = Path::new(env!("CARGO_BIN_EXE_violet-client")).with_file_name("violet");
    assert!(violet.is_file(), "the server is not built; use 'cargo test --workspace'");
    let port = ports::free(NODES).to_string();
    let mut cluster = Command::new(violet);
    cluster.args(["cluster", "--nodes", &NODES.to_string(), "--port", &port, "--dir"]).arg(folder);
    let key = folder.join("client.key");
    fs::write(&key, "a key for the language tests\n").expect("the folder is writable");
    cluster.arg("--set").arg(format!("client-key-file={}", key.display()));
    cluster
}

fn run_beside_nodes(folder: &Path, program: &[&str]) {
    run(nodes(folder).arg("--").args(program));
}

/// These nodes require encryption, and also accept `read-only.key`.
fn run_beside_encrypting_nodes(folder: &Path, program: &[&str]) {
    let key = folder.join("read-only.key");
    fs::write(&key, "a read-only key for the language tests\n").expect("the folder is writable");
    let setting = format!("read-only-key-file={}", key.display());
    run(nodes(folder).args(["--set", &setting, "--set", "client-encryption=require", "--"]).args(program));
}

/// Runs a seeded test that cancels, interrupts and stalls calls, beside nodes with these flags.
fn check_abandonment(name: &str, flags: &[&str], program: impl FnOnce(&Path, &mut Command)) {
    let folder = folder(name);
    let mut cluster = nodes(&folder);
    program(&folder, cluster.args(flags).arg("--"));
    cluster.arg(format!("key_file={}", folder.join("client.key").display()));
    run(cluster.arg(format!("encrypt={}", flags == ENCRYPTED)));
    fs::remove_dir_all(folder).expect("it is there");
}

fn abandon_in_python(_: &Path, command: &mut Command) {
    command.args(["python3", "-B", "abandonment_test_python.py"]);
}

fn abandon_in_java(folder: &Path, command: &mut Command) {
    command.args(["java", "-cp", &compile_java(folder, "AbandonmentTest.java"), "AbandonmentTest"]);
}

#[test]
fn python_abandonment() {
    check_abandonment("python-abandonment", &[], abandon_in_python);
}

#[test]
#[ignore = "needs cryptography"]
fn python_abandonment_encrypted_needs_cryptography() {
    check_abandonment("python-abandonment-encrypted", ENCRYPTED, abandon_in_python);
}

#[test]
fn python_abandonment_strict() {
    check_abandonment("python-abandonment-strict", STRICT, abandon_in_python);
}

#[test]
#[ignore = "needs java"]
fn java_abandonment_needs_java() {
    check_abandonment("java-abandonment", &[], abandon_in_java);
}

#[test]
#[ignore = "needs java"]
fn java_abandonment_encrypted_needs_java() {
    check_abandonment("java-abandonment-encrypted", ENCRYPTED, abandon_in_java);
}

#[test]
#[ignore = "needs java"]
fn java_abandonment_strict_needs_java() {
    check_abandonment("java-abandonment-strict", STRICT, abandon_in_java);
}

#[test]
fn python() {
    let folder = folder("python");
    run_beside_nodes(&folder, &["python3", "test_violet.py", "--verbose"]);
    fs::remove_dir_all(folder).expect("it is there");
}

#[test]
fn python_streams_failover_and_asyncio() {
    let folder = folder("python-api");
    run_beside_nodes(&folder, &["python3", "-B", "-m", "unittest", "discover", "-p", "test_python_*.py"]);
    fs::remove_dir_all(folder).expect("it is there");
}

#[test]
#[ignore = "needs cryptography"]
fn python_encryption_needs_cryptography() {
    let folder = folder("python-encryption");
    run_beside_encrypting_nodes(&folder, &["python3", "-B", "-m", "unittest", "encryption_test_python"]);
    fs::remove_dir_all(folder).expect("it is there");
}

/// [`python`] leaves this part out without `protoc`.
#[test]
#[ignore = "needs protoc"]
fn python_agrees_with_the_schema_needs_protoc() {
    run(Command::new("protoc").arg("--version"));
    run(Command::new("python3").args(["test_violet.py", "Schema"]));
}

/// `javac` ends before the JVM's optimising compiler has paid for itself.
const QUICK_JIT: &str = "-J-XX:TieredStopAtLevel=1";

/// Compiles the client with a test program, and returns the class path.
fn compile_java(folder: &Path, program: &str) -> String {
    let classes = folder.join("classes");
    let mut compiler = Command::new("javac");
    compiler.args([QUICK_JIT, "--release", "11", "-Xlint:all", "-Werror", "-d"]).arg(&classes);
    run(compiler.args(["../../java/Violet.java", program]));
    classes.to_str().expect("text").to_owned()
}

#[test]
#[ignore = "needs java"]
fn java_needs_java() {
    let folder = folder("java");
    let classes = compile_java(&folder, "VioletTest.java");
    run_beside_nodes(&folder, &["java", "-cp", &classes, "VioletTest", "../vectors.txt"]);
    fs::remove_dir_all(folder).expect("it is there");
}

#[test]
#[ignore = "needs java"]
fn java_lock_needs_java() {
    let folder = folder("java-lock");
    let classes = compile_java(&folder, "LockTest.java");
    let key = folder.join("client.key");
    run_beside_nodes(&folder, &["java", "-cp", &classes, "LockTest", key.to_str().expect("text")]);
    fs::remove_dir_all(folder).expect("it is there");
}

#[test]
#[ignore = "needs java"]
fn java_encryption_needs_java() {
    let folder = folder("java-encryption");
    let classes = compile_java(&folder, "EncryptionTest.java");
    run_beside_encrypting_nodes(&folder, &["java", "-cp", &classes, "EncryptionTest"]);
    fs::remove_dir_all(folder).expect("it is there");
}

#[test]
#[ignore = "needs java"]
fn java_builds_as_a_jar_with_a_named_package_needs_java() {
    let folder = folder("jar");
    let source = include_str!("../java/Violet.java");
    fs::write(folder.join("Violet.java"), format!("package violet.client;\n{source}")).expect("writable");
    run(Command::new("javac").args([QUICK_JIT, "-d"]).arg(&folder).arg(folder.join("Violet.java")));
    let jar = folder.join("violet.jar");
    let mut archiver = Command::new("jar");
    archiver.args(["--create", "--main-class", "violet.client.Violet", "--file"]).arg(&jar);
    run(archiver.arg("-C").arg(&folder).arg("violet"));
    run(Command::new("java").arg("-jar").arg(&jar).arg("--help"));
    fs::remove_dir_all(folder).expect("it is there");
}

/// The other tests compile the single file, whose nesting hides a missing import or a private member.
#[test]
#[ignore = "needs java"]
fn java_builds_from_its_source_tree_needs_java() {
    let folder = folder("java-sources");
    let sources = concat!(env!("CARGO_MANIFEST_DIR"), "/java/src/main/java/violet/client");
    let files = fs::read_dir(sources).expect("it is there").map(|entry| entry.expect("readable").path());
    let mut compiler = Command::new("javac");
    compiler.args([QUICK_JIT, "--release", "11", "-Xlint:all", "-Werror", "-d"]).arg(&folder);
    run(compiler.args(files.filter(|path| path.extension().is_some_and(|extension| extension == "java"))));
    run(Command::new("java").arg("-cp").arg(&folder).args(["violet.client.Violet", "--help"]));
    fs::remove_dir_all(folder).expect("it is there");
}

#[test]
fn the_python_and_java_packages_have_the_version_of_the_release() {
    let line = format!("\nversion = \"{}\"\n", violet_cli_support::release::VERSION);
    assert!(include_str!("../python/pyproject.toml").contains(&line));
    assert!(include_str!("../python/violet.py").contains(&line.replace("version", "__version__")));
    let line = format!("\n  <version>{}</version>\n", violet_cli_support::release::VERSION);
    assert!(include_str!("../java/pom.xml").contains(&line));
}

/// The Python and Java test programs run the same table.
#[test]
fn rust_reads_the_shared_server_lists() {
    let folder = folder("lists");
    let path = folder.join("servers.txt");
    for case in include_str!("languages/server_lists.txt").lines().filter(|line| line.contains(" | ")) {
        let [form, text, expected] = case.split(" | ").collect::<Vec<_>>()[..] else { panic!("{case}") };
        let text = unescape(text);
        let bytes: Vec<u8> = match form {
            "utf-16le" => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            "utf-16be" => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            "iso-8859-1" => text.chars().map(|character| character as u8).collect(),
            _ => text.clone().into_bytes(),
        };
        fs::write(&path, bytes).expect("writable");
        match servers::find(if form == "inline" { &text } else { path.to_str().expect("text") }) {
            Ok(found) => {
                let addresses: Vec<_> =
                    found.servers.iter().map(|server| server.address.to_string()).collect();
                assert_eq!(addresses.join(" "), expected, "{case}");
            }
            Err(error) => {
                let part = expected.strip_prefix("error: ");
                assert!(part.is_some_and(|part| error.to_string().contains(part)), "{case}: {error}");
            }
        }
    }
    fs::write(&path, vec![b'#'; (4 << 20) + 1]).expect("writable");
    assert!(servers::read_file(&path).is_err_and(|error| error.to_string().contains("size limit")));
    fs::remove_dir_all(folder).expect("it is there");
}

/// Replaces each `<HEX>` with that character.
fn unescape(text: &str) -> String {
    let character = |hex| char::from_u32(u32::from_str_radix(hex, 16).expect("hex")).expect("a character");
    let parts = text.split(['<', '>']).enumerate();
    parts
        .map(|(index, part)| if index % 2 == 0 { part.to_owned() } else { character(part).to_string() })
        .collect()
}
