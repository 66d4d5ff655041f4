//! Listings that may lack keys say so, and ambiguous input is refused.

use super::snapshots::scratch;
use super::{Nodes, finish, lines};
use std::path::Path;
use std::process::Command;

#[test]
fn a_scan_names_unreachable_members_and_fails_without_a_majority() {
    // By default the last node would refuse every scan, without naming a member.
    let mut nodes = Nodes::with_settings(3, 3, "--minority-items serve");
    nodes.check("load", &lines(0..100, "v"), 0, "");
    let mut scan = nodes.client.scan(b"");
    assert!(scan.all(|key| key.is_ok()));
    assert_eq!(scan.unreachable(), Some(&[][..]));
    let addresses = Vec::from_iter(nodes.addresses.iter().map(ToString::to_string));
    for (index, code) in [(2, 0), (1, 4)] {
        nodes.kill(index);
        for command in ["scan", "--json --format raw scan"] {
            let listed = finish(Nodes::command_at(&addresses[0], command), "", code, &addresses[index]);
            assert_eq!(100 <= listed.lines().count(), code == 0);
        }
    }
}

#[test]
fn a_listing_into_a_closed_pipe_exits_with_141() {
    let check = |program: &str, arguments: &str| {
        let (_, writer) = std::io::pipe().unwrap();
        let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name(program));
        let output = command.args(arguments.split(' ')).stdout(writer).output().unwrap();
        assert_eq!(output.status.code(), Some(141), "{arguments}: {output:?}");
    };
    let (mut nodes, (_parent, path)) = (Nodes::with_data(1, 1, ""), scratch());
    nodes.check("load", &lines(0..10, "v"), 0, "");
    nodes.check(&format!("snapshot {path}"), "", 0, "");
    for command in ["scan", "--json scan", "dump", "dump --keys", &format!("dump --snapshot {path}")] {
        check("violet-client", &format!("--servers {} {command}", nodes.list()));
    }
    let data = nodes.data.as_ref().unwrap().path().join(nodes.addresses[0].port().to_string());
    nodes.kill(0);
    check("violet", &format!("log {} --dump", data.display()));
}

#[test]
fn conflicting_duplicate_fields_are_refused() {
    let (nodes, refusal) = (Nodes::start(1, 1), r#"line 1: the field "key" appears twice"#);
    for command in ["load", "put-many", "set-many", "get-many --file -", "remove-many --file -"] {
        nodes.check(command, "{\"key\":\"k1\",\"key\":\"k2\",\"value\":\"v\"}\n", 2, refusal);
    }
    nodes.check("batch", r#"{"op":"set","key":"k1","key":"k2","value":"v"}"#, 2, refusal);
    nodes.check("put-many", r#"{"key":"k3","key":"k3","value":"v"}"#, 0, "");
    assert_eq!(nodes.keys(), [3].into());
}
