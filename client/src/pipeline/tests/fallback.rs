//! `Get` and `Remove` as item commands, and their fallback to the plain ones.

use std::collections::BTreeSet;

use super::items::{NOW, engine, id_of, reply, response, results, sent};
use super::*;
use crate::wire::item::{self, NOT_ACTIVATED};
use crate::wire::{self, Accept, Value};

fn command_of(request: &[u8]) -> u32 {
    wire::decode_request(request, Accept::Auto).unwrap().operation.command()
}

#[test]
fn neither_loss_nor_overload_nor_a_dead_node_leads_to_a_plain_command() {
    for format in [Format::Raw, Format::Protobuf] {
        let mut world = World::new(3, Options { format, ..Options::default() });
        (world.cluster.overload_percent, world.fault_percent, world.dead) = (10, 4, vec![node(1)]);
        world.run(500, 100, 200);
        assert_eq!(world.cluster.asked_plainly, BTreeSet::new());
    }
}

#[test]
fn only_a_short_key_falls_back_and_only_from_a_server_without_items() {
    for (command, plain) in [
        (Command::Get(&[1; 32]), Some(2)),
        (Command::Remove(&[1; 32]), Some(3)),
        (Command::Get(&[1; 33]), None),
        (Command::Remove(&[1; 33]), None),
        (Command::GetItem(b"key"), None),
    ] {
        for status in [Status::UnknownCommand, NOT_ACTIVATED, Status::Malformed, Status::InvalidKey] {
            let mut engine = engine();
            engine.submit(command).unwrap();
            let [first] = sent(&mut engine);
            assert_eq!(command_of(&first), item::COMMAND);
            // The duplicate must not pass for the reply to the plain command.
            (0..2).for_each(|_| engine.on_datagram(NOW, node(1), &reply(&first, status, b"")));
            let Some(plain) = plain.filter(|_| status == Status::UnknownCommand) else {
                assert!(results(&mut engine).starts_with("[Err("), "{command:?} {status:?}");
                continue;
            };
            let [second] = sent(&mut engine);
            assert_eq!(command_of(&second), plain);
            engine.on_datagram(NOW, node(1), &response(id_of(&second), Status::NoSuchKey, b""));
            assert_eq!(results(&mut engine), "[Ok(NoSuchKey)]");
        }
    }
}

#[test]
fn a_node_without_items_changes_neither_the_calls_to_others_nor_later_ones() {
    for format in [Format::Raw, Format::Protobuf] {
        let mut world = World::new(3, Options { format, ..Options::default() });
        world.cluster.without_items.push(node(1));
        assert!(world.run(1_000, 300, 100) < FIRST_TIMEOUT);
        assert_eq!(std::mem::take(&mut world.cluster.asked_plainly), [node(1)].into());
        world.cluster.without_items.clear();
        world.run(300, 300, 100);
        assert_eq!(world.cluster.asked_plainly, BTreeSet::new());
    }
}

#[test]
fn course_servers_execute_each_write_once_despite_loss() {
    for format in [Format::Raw, Format::Protobuf] {
        let mut world = World::new(2, Options { format, ..Options::default() });
        (world.cluster.dialect, world.fault_percent) = (Dialect::Course(Some(Status::UnknownCommand)), 2);
        world.run(500, 100, 100);
    }
}

#[test]
fn an_abandoned_remove_does_not_fall_back() {
    let mut engine = engine();
    engine.submit(Command::Remove(b"key")).unwrap();
    let [request] = sent(&mut engine);
    engine.abandon(|_| true);
    engine.on_datagram(NOW, node(1), &reply(&request, Status::UnknownCommand, b""));
    let [] = sent(&mut engine);
    assert!(results(&mut engine).starts_with("[Err("));
}

#[test]
fn a_read_in_the_raw_format_has_a_padded_name_and_no_version() {
    for (format, name_bytes, version) in [(Format::Protobuf, 3, -7), (Format::Raw, 32, 0)] {
        let mut engine = Engine::new(&[node(1)], Options { format, ..Options::default() }, 1).unwrap();
        engine.submit(Command::Get(b"key")).unwrap();
        let ([request], mut datagram) = (sent(&mut engine), Vec::new());
        assert_eq!(item::Command::decode(format, &request).unwrap().1.name.len(), name_bytes);
        let stored = item::Reply { value: Value { bytes: b"", version: -7 }, ..item::Reply::default() };
        stored.encode_response(format, id_of(&request), &mut datagram);
        engine.on_datagram(NOW, node(1), &datagram);
        assert_eq!(results(&mut engine), format!("[Ok(Value(Stored {{ bytes: [], version: {version} }}))]"));
    }
}
