//! `values=disk` on a real process: more data than memory, both modes on one directory, damage, and refused settings.

use super::*;
use std::os::unix::fs::FileExt;

const KEYS: usize = 3_000;
const ON_DISK: [&str; 4] = ["--values", "disk", "--memory-mib", "32"];

fn serve_with(data: Option<&Path>, address: SocketAddr, settings: &[&str]) -> Command {
    let mut command = fixture::serve(address);
    command.env("VIOLET_DURABILITY", "buffered").args(settings);
    command.args(data.iter().flat_map(|data| ["--data".as_ref(), data.as_os_str()]));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn value(number: usize) -> Vec<u8> {
    format!("<{number}>").into_bytes().into_iter().cycle().take(10_000).collect()
}

fn slots(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    let slots = paths.filter(|path| path.extension().is_some());
    slots.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

#[test]
fn data_larger_than_memory_opens_in_the_modes_that_it_fits() {
    let (root, address) = (tempfile::tempdir().unwrap(), free_address());
    let (data, mut client) = (Some(root.path()), client(address));
    let has = |client: &mut Client, keys| (0..keys).all(|at| get(client, &at.to_string()) == Some(value(at)));
    let mut node = start_command(serve_with(data, address, &ON_DISK));
    (0..KEYS).for_each(|number| client.put(number.to_string().as_bytes(), &value(number), 0).unwrap());
    assert!(has(&mut client, KEYS));
    node.stop();

    let before = slots(root.path());
    let too_small =
        [(&ON_DISK[2..], "memory-mib"), (&[&ON_DISK[..], &["--disk-mib", "80"]].concat(), "disk-mib")];
    for (settings, limit) in too_small {
        assert!(
            refusal_of(&mut serve_with(data, address, settings)).contains(&format!("than {limit} allows"))
        );
    }
    assert!(before == slots(root.path()));

    let mut node = start_command(serve_with(data, address, &["--memory-mib", "80"]));
    assert!(has(&mut client, KEYS));
    (100..KEYS).for_each(|number| _ = client.remove(number.to_string().as_bytes()).unwrap());
    node.stop();
    let mut node = start_command(serve_with(data, address, &ON_DISK[2..]));
    assert!(has(&mut client, 100) && get(&mut client, "100").is_none());
    node.stop();

    let _node = start_command(serve_with(data, address, &ON_DISK));
    assert!(has(&mut client, 100));
}

/// Starts a node with 100 keys, and damages the value of key 7. The log has no garbage, so compaction does not move the value
/// away, and the damage is too wide for parity.
fn start_with_damaged_value(root: &tempfile::TempDir, address: SocketAddr) -> Process {
    let (data, mut client) = (Some(root.path()), client(address));
    let mut node = start_command(serve_with(data, address, &ON_DISK));
    (0..100).for_each(|number| client.put(number.to_string().as_bytes(), &value(number), 0).unwrap());
    node.stop();

    let node =
        start_command(serve_with(data, address, &[&ON_DISK[..], &["--scrub-mib-per-s", "0"]].concat()));
    for (path, bytes) in slots(root.path()) {
        if let Some(at) = bytes.windows(6).position(|window| window == b"<7><7>") {
            std::fs::OpenOptions::new()
                .write(true)
                .open(path)
                .unwrap()
                .write_all_at(b"!!!!!!!!!!!!", at as u64)
                .unwrap();
        }
    }
    let key = Key::parse(b"7").unwrap();
    assert_eq!(client.ask(address, Operation::Get { key }).unwrap().status, Status::InternalFailure);
    node
}

#[test]
fn a_shutdown_gives_up_a_repair_that_cannot_finish() {
    let root = tempfile::tempdir().unwrap();
    let mut node = start_with_damaged_value(&root, free_address());
    node.stop();
    let errors = std::io::read_to_string(node.child.stderr.take().unwrap()).unwrap();
    assert!(
        errors.contains("0001.slot is damaged") && errors.contains("the log is still damaged"),
        "{errors}"
    );
}

#[test]
fn a_damaged_only_copy_is_an_error_until_it_is_overwritten() {
    let (root, address) = (tempfile::tempdir().unwrap(), free_address());
    let (_node, mut client) = (start_with_damaged_value(&root, address), client(address));
    client.put(b"7", &value(7), 0).unwrap();
    assert!((0..100).all(|number| get(&mut client, &number.to_string()) == Some(value(number))));
}

#[test]
fn storage_settings_that_do_not_fit_together_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let cases: [(Option<&Path>, &[&str], &str); 8] = [
        (None, &["--values", "disk"], "values: disk needs a data directory"),
        (None, &["--durability", "sync"], "durability: sync needs a data directory"),
        (None, &["--consistency=strict"], "consistency: strict needs a data directory"),
        (
            Some(&data),
            &["--consistency=strict", "--write-rule=quorum"],
            "write-rule: consistency=strict allows",
        ),
        (
            Some(&data),
            &["--consistency=strict", "--read-rule=quorum"],
            "read-rule: consistency=strict allows",
        ),
        (Some(&data), &["--consistency=strict", "--fan-out=all"], "fan-out: consistency=strict allows"),
        (Some(&data), &["--disk-mib", "500"], "disk-mib: applies only to values=disk"),
        (
            Some(&data),
            &["--values", "disk", "--disk-mib", "87"],
            "disk-mib: compaction needs at least 88 MiB",
        ),
    ];
    for (data, settings, message) in cases {
        let refusal = refusal_of(&mut serve_with(data, free_address(), settings));
        assert!(refusal.contains(message), "{refusal}");
    }
    assert!(!data.exists());
}
