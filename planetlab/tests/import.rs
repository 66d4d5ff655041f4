//! Importing hosts on the command line: the inventory is on standard output, what was left out or guessed on standard error.

use std::process::Command;

/// Imports a text; returns the status, the inventory and what was said.
fn import(kind: &str, text: &str, flags: &[&str]) -> (Option<i32>, String, String) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("file"), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_violet-testbed"));
    command.args(["inventory", "import", "--from", kind, "file"]).args(flags);
    let output = command.current_dir(dir.path()).env("USER", "me").output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn what_is_left_out_is_said_and_the_rest_is_written() {
    let (status, inventory, said) = import("csv", "name;host;rack\na;h;7\n", &["--user", "you"]);
    assert_eq!(
        (status, inventory.as_str()),
        (Some(0), "[[host]]\nname = \"a\"\nhost = \"h\"\nuser = \"you\"\n")
    );
    assert_eq!(said, "file: line 1: ignored column 'rack': not an inventory key\n");
    let (status, inventory, said) = import("kubectl", r#"{"kind":"Pod","metadata":{"name":"p"}}"#, &[]);
    assert_eq!((status, inventory.as_str()), (Some(2), ""));
    assert!(
        said.starts_with("file: skipped items of kind Pod") && said.contains("file: no hosts found"),
        "{said}"
    );
}

#[test]
fn the_login_is_that_of_the_user() {
    let manifest = r#"<rspec><node client_id="n"><login hostname="h" username="chief"/><login hostname="h" username="me"/>
        </node></rspec>"#;
    assert!(import("cloudlab", manifest, &[]).1.contains("user = \"me\"\n"));
    assert!(import("cloudlab", manifest, &["--user", "chief"]).1.contains("user = \"chief\"\n"));
    let (status, inventory, said) = import("cloudlab", manifest, &["--user", "you"]);
    assert_eq!((status, inventory.contains("user")), (Some(0), false));
    assert_eq!(said, "file: n: user not set: found logins for chief, me; choose one with --user\n");
}

#[test]
fn control_characters_of_a_file_are_escaped() {
    let text = "name,host,region,x\u{1b}[2J\na\u{9b}1m,h,r\u{7}\u{202e}\u{9b},y\n";
    let (_, inventory, said) = import("csv", text, &[]);
    let is_raw = |character: char| character != '\n' && (character.is_control() || character == '\u{202e}');
    assert!(!inventory.contains(is_raw) && !said.contains(is_raw), "{inventory:?} {said:?}");
    assert!(inventory.contains("\\u009b"), "{inventory:?} {said:?}");
}
