//! A node that cannot write its log serves reads, refuses writes and resumes when it can.

use super::*;
use rustix::process::Signal;

fn await_read_only(client: &mut Client) {
    wait_until("overwrites are refused", || {
        matches!(client.put(&key(0), b"value", 0), Err(Error::Refused { status: Status::OutOfSpace, .. }))
    });
    assert_eq!(count(client, 0..100, Some(b"value")), 100);
}

#[test]
fn a_full_copy_on_write_filesystem_makes_the_node_read_only() {
    let directory = tempfile::tempdir().expect("a directory");
    let [writes, fsyncs] = ["writes", "fsyncs"].map(|name| directory.path().join(name));
    let library = held_back::build(directory.path(), "cow_disk", include_str!("cow_disk.c"));
    let mut node = Node::new(&directory.path().join("data"), &[]);
    node.environment = vec![
        ("LD_PRELOAD", library.expect("Rust links with cc, too").into()),
        ("WRITES_FAIL", writes.clone().into()),
        ("FSYNCS_FAIL", fsyncs.clone().into()),
    ];
    let mut client = node.start();
    put(&mut client, 0..100, b"value");
    for (number, fault, restarts) in [(100, &writes, false), (101, &writes, true), (102, &fsyncs, true)] {
        if restarts {
            node.end();
        }
        fs::write(fault, "").expect("written");
        if restarts {
            await_read_only(&mut node.start());
            // Nothing was changed, so it exits with 0.
            node.end();
            client = node.start();
        }
        await_read_only(&mut client);
        fs::remove_file(fault).expect("removed");
        wait_until("writes resume", || client.put(&key(number), b"value", 0).is_ok());
    }
    node.end();
    assert_eq!(count(&mut node.start(), 0..103, Some(b"value")), 103);
}

#[test]
fn a_missing_data_directory_makes_the_node_read_only() {
    let directory = tempfile::tempdir().expect("a directory");
    let [data, away] = ["data", "away"].map(|name| directory.path().join(name));
    let mut node = Node::new(&data, &[]);
    let mut client = node.start();
    put(&mut client, 0..100, b"value");
    fs::rename(&data, &away).expect("renamed");
    await_read_only(&mut client);
    fs::rename(&away, &data).expect("renamed");
    wait_until("writes resume", || client.put(&key(100), b"value", 0).is_ok());
    node.end();
    assert_eq!(count(&mut node.start(), 0..101, Some(b"value")), 101);
    // A deleted slot is written again from memory, even during the shutdown.
    fs::remove_file(data.join("0001.slot")).expect("removed");
    node.process.as_ref().expect("it runs").signal(Signal::TERM);
    let (code, errors) = node.await_exit();
    assert!(code == Some(0) && errors.contains("0001.slot was deleted"), "{errors}");
    assert_eq!(count(&mut node.start(), 0..101, Some(b"value")), 101);
}
