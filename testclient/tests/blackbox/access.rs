//! Against servers with access control, the commands name the cause and the remedy.

use violet_client::Refusal;

use crate::reference::{Defect, Reference};
use crate::{said, testclient};

#[test]
fn a_refused_client_stops_at_once_with_the_remedy() {
    for refusal in [Refusal::SourceUnverified, Refusal::ClientKeyRequired, Refusal::SourceNotAllowed] {
        let cluster = Reference::start(1, Defect::RefusesAll(refusal));
        for command in ["check", "check --format raw", "load", "grid", "run smoke"] {
            let output = testclient(&format!("{command} --servers {}", cluster.list()));
            let said = said(&output);
            assert_eq!(output.status.code(), Some(2), "{command}: {said}");
            let (_, remedy) = said.split_once(&format!("refuses the test client: {refusal}; ")).expect(&said);
            assert!(remedy.contains("allow-clients"), "{command}: {said}");
        }
    }
}

#[test]
fn without_admin_commands_stages_are_skipped_and_keys_are_still_removed() {
    let stages = "overwrite,wipeout,wipeout-retry,crash-test,capacity,crash";
    for (command, remedies) in [
        (&*format!("check --format protobuf --destructive --stages {stages}"), 5),
        ("run smoke --set seconds=0.1 --set keys=50", 1),
        ("grid --seconds 0.1 --cells S1,R2", 1),
        ("load --clients 2 --seconds 0.1 --warm-up 0 --keys 50", 0),
    ] {
        let cluster = Reference::start(2, Defect::RefusesAdmin);
        let output = testclient(&format!("{command} --servers {}", cluster.list()));
        let said = said(&output);
        // On a busy host, a load this short may end without a reply and fail.
        assert!(output.status.success() || !command.starts_with("check"), "{command}: {said}");
        assert_eq!(said.matches("admin-commands=open").count(), remedies, "{command}: {said}");
        assert_eq!(cluster.keys(), 0, "{command}: {said}");
    }
}
