//! No command destroys keys that it did not write.

use violet_client::Client;

use crate::plan::{KillOnDrop, agent, await_line};
use crate::reference::{Defect, Reference};
use crate::{said, testclient};

const SHORT_LOAD: &str = "load --clients 4 --seconds 0.2 --warm-up 0 --keys 300";
const COMMANDS: [&str; 4] = [
    "grid --seconds 1 --cells S2,R4",
    "check --stages wipeout,wipeout-retry,crash-test,overwrite,key-limits,read-your-writes",
    "run smoke --set seconds=0.2 --set keys=300",
    SHORT_LOAD,
];

fn run(cluster: &Reference, command: &str) -> String {
    said(&testclient(&format!("{command} --servers {}", cluster.list())))
}

fn get_greeting(cluster: &Reference) -> bool {
    let mut client = Client::new(cluster.servers.clone()).unwrap();
    client.get(b"greeting").unwrap().is_some()
}

#[test]
fn keys_of_others_outlive_every_command() {
    for command in COMMANDS {
        let cluster = Reference::start(2, Defect::TellsItsKeys);
        let mut client = Client::new(cluster.servers.clone()).unwrap();
        // The second is one of those that a stage tries.
        for key in [b"greeting".as_slice(), &[1]] {
            client.put(key, b"hello", 0).unwrap();
        }
        let said = run(&cluster, command);
        assert!(get_greeting(&cluster), "{command}: {said}");
        if command != SHORT_LOAD {
            assert!(said.contains("did not write (2 on one server)"), "{command}: {said}");
        }
        assert_eq!(cluster.keys(), 2, "only its own keys are gone: {command}: {said}");
    }
}

#[test]
fn the_malformed_stage_does_not_wipe_keys_of_others() {
    let cluster = Reference::start(1, Defect::TellsItsKeys);
    Client::new(cluster.servers.clone()).unwrap().put(b"greeting", b"hello", 0).unwrap();
    let said = run(&cluster, "check --format raw --stages malformed");
    assert!(get_greeting(&cluster), "{said}");
    assert_eq!(cluster.keys(), 1, "{said}");
}

#[test]
fn empty_servers_are_left_empty_and_a_person_may_allow_more() {
    for command in COMMANDS {
        let cluster = Reference::start(2, Defect::TellsItsKeys);
        let said = run(&cluster, command);
        assert_eq!(cluster.keys(), 0, "{command}: {said}");
    }
    for command in &COMMANDS[..3] {
        let cluster = Reference::start(2, Defect::TellsItsKeys);
        Client::new(cluster.servers.clone()).unwrap().put(b"greeting", b"hello", 0).unwrap();
        let said = run(&cluster, &format!("{command} --wipe"));
        assert!(!get_greeting(&cluster), "{command}: {said}");
    }
}

#[test]
fn agents_remove_their_keys_when_the_run_is_over() {
    let cluster = Reference::start(2, Defect::TellsItsKeys);
    Client::new(cluster.servers.clone()).unwrap().put(b"greeting", b"hello", 0).unwrap();
    let (process, address) = agent("");
    let mut process = KillOnDrop(process);
    let said = run(&cluster, &format!("run smoke --set seconds=0.2 --set keys=300 --agents {address}"));
    await_line(&mut process.0, " ended");
    assert_eq!(cluster.keys(), 1, "{said}");
}
