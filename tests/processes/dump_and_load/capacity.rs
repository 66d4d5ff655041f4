//! Restores into clusters that are too small, or only just large enough.

use super::snapshots::scratch;
use super::{Nodes, lines};

/// About 30 MiB of records, of which a node with 32 MiB holds more than half.
const KEYS: usize = 3_500;

#[test]
fn a_restore_that_would_not_fit_changes_nothing() {
    let (source, (_parent, path)) = (Nodes::with_data(1, 1, ""), scratch());
    source.check("load", &lines(0..KEYS, &"v".repeat(9_000)), 0, "");
    source.check(&format!("snapshot {path}"), "", 0, "");

    let small = Nodes::with_settings(1, 1, "--memory-mib 32");
    let refusal = format!("nothing was restored: {} would need about", small.addresses[0]);
    small.check(&format!("restore {path}"), "", 4, &refusal);
    assert_eq!(small.check("dump --keys", "", 0, ""), "");
    small.check(&format!("restore {path} --skip-capacity-check"), "", 4, "was empty and now holds a part");
    small.check(&format!("restore {path} --merge"), "", 4, &refusal);
    small.check(&format!("restore {path} --merge --skip-capacity-check"), "", 4, "To undo the merge");
    small.check("wipeout", "", 0, "");
    small.check(&format!("restore {path} --prefix k1"), "", 0, "1,111 applied");

    // Each node is asked about its own share, and keys that it holds need no more room.
    let mut pair = Nodes::with_settings(2, 1, "--memory-mib 32");
    pair.check(&format!("restore {path}"), "", 0, "3,500 applied");
    pair.check(&format!("restore {path} --merge"), "", 0, ": 0 applied");
    pair.client.remove(b"k7").unwrap();
    pair.check(&format!("restore {path} --merge --missing"), "", 0, ": 1 applied");
    pair.check(&format!("restore {path} --merge --replace"), "", 0, "3,500 applied");
}
