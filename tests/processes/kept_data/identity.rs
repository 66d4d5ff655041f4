//! Member IDs with real processes: moves, clones, `forget`, and the settings for orchestrators.

use super::{client, free_address, get, refusal, serve};
use crate::fixture::{Process, wait_until};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::SystemTime;
use violet_client::members::key;
use violet_client::members::line::Line;
use violet_client::members::operations::{FORGET, forget};

pub struct Node {
    pub process: Process,
    pub address: SocketAddr,
    admin: SocketAddr,
}

impl Node {
    pub fn start(data: &Path, address: SocketAddr, flags: &str) -> Self {
        let (mut command, admin) = (serve(data, address), free_address());
        command.args(["--admin", &admin.to_string()]).args(flags.split_whitespace());
        let process = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
        Self { process, address, admin }
    }

    /// The body of the response; empty if there is none.
    fn http(&self, path: &str) -> String {
        let mut response = String::new();
        let _ = TcpStream::connect(self.admin).and_then(|mut stream| {
            write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
            stream.read_to_string(&mut response)
        });
        response.split_once("\r\n\r\n").map_or(String::new(), |(_, body)| body.trim_end().to_owned())
    }

    pub fn stats(&self) -> Value {
        serde_json::from_str(&self.http("/stats")).unwrap_or_default()
    }

    pub fn await_readyz(&self, text: &str) {
        wait_until(text, || self.http("/readyz") == text);
    }

    fn await_members(&self, count: u64) {
        self.await_readyz("ready");
        wait_until("the member count", || {
            let stats = self.stats();
            stats["members_known"] == count
                && stats["members_alive"] == count
                && stats["repair"]["unsettled"] == 0
        });
    }

    pub fn stop(mut self) {
        self.process.stop();
    }

    /// Asks as every release of the client does: under the ID that derives from the address.
    fn forget(&self, member: &str) -> u8 {
        let mut line = Line::open(self.address, &key::development()).expect("it accepts the ID");
        line.ask(&[&[FORGET], member.as_bytes()].concat()).expect("it answers")[0]
    }
}

/// Starts a node on a new address for each directory.
pub fn start_cluster(directories: &[PathBuf], flags: &str) -> Vec<Node> {
    let addresses: Vec<_> = directories.iter().map(|_| free_address()).collect();
    let seeds = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let start =
        |(data, address): (&PathBuf, _)| Node::start(data, address, &format!("--servers {seeds} {flags}"));
    let nodes: Vec<_> = directories.iter().zip(addresses).map(start).collect();
    nodes.iter().for_each(|node| node.await_members(directories.len() as u64));
    nodes
}

fn snapshot(directory: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let read = |path: PathBuf| {
        let modified = path.metadata().and_then(|it| it.modified()).expect("a time");
        (path.clone(), (modified, std::fs::read(path).expect("a file")))
    };
    std::fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| read(entry.expect("a name").path()))
        .collect()
}

#[test]
fn members_keep_their_ids_on_new_addresses_and_copies_stay_out() {
    let root = tempfile::tempdir().expect("a directory");
    let directories = ["a", "b", "c"].map(|name| root.path().join(name));
    let identities = |nodes: &[Node]| -> Vec<_> {
        nodes
            .iter()
            .map(Node::stats)
            .map(|stats| (stats["id"].clone(), stats["repair"]["layout"].clone()))
            .collect()
    };
    let nodes = start_cluster(&directories, "");
    client(nodes[0].address).put(b"k", b"live", 0).expect("it answers");
    let (before, first_address) = (identities(&nodes), nodes[0].address);
    nodes.into_iter().for_each(Node::stop);
    let copy = root.path().join("copy");
    std::fs::create_dir(&copy).expect("a directory");
    for (path, (_, bytes)) in snapshot(&directories[0]) {
        std::fs::write(copy.join(path.file_name().expect("a name")), bytes).expect("a file");
    }

    // A node that waited for the old addresses would outlast the test.
    let nodes = start_cluster(&directories, "--await-members-s 600 --forget-after-ms 600000");
    assert_eq!(identities(&nodes), before);

    let drill = Node::start(&copy, free_address(), "--separate-cluster drill --await-members-s 600");
    drill.await_members(1);
    assert_eq!(get(&mut client(drill.address), "k"), Some(b"live".to_vec()));
    client(drill.address).put(b"k", b"drill", 0).expect("it answers");
    assert_eq!(get(&mut client(nodes[1].address), "k"), Some(b"live".to_vec()));

    let newcomer =
        Node::start(&root.path().join("d"), first_address, &format!("--servers {}", nodes[1].address));
    newcomer.await_members(4);
    assert!(before.iter().all(|(id, _)| *id != newcomer.stats()["id"]));

    let member = first_address.to_string();
    assert_eq!([&member, "typo"].map(|name| nodes[1].forget(name)), [forget::NOT_YET, forget::UNKNOWN]);
    newcomer.stop();
    wait_until("forget", || nodes[1].forget(&member) == forget::DONE);
    nodes.iter().for_each(|node| node.await_members(3));
    assert!(nodes[2].http("/metrics").contains("violet_members{state=\"down\"} 0\n"));
    wait_until("a repeated forget", || nodes[2].forget(&member) == forget::DONE);
}

#[test]
fn a_clone_is_refused_and_its_directory_is_untouched() {
    let root = tempfile::tempdir().expect("a directory");
    let (original, copy, address) = (root.path().join("original"), root.path().join("copy"), free_address());
    let node = Node::start(&original, address, "");
    node.await_readyz("ready");
    node.stop();
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([&original, &copy])
            .status()
            .expect("cp runs")
            .success()
    );
    let node = Node::start(&original, address, "");
    node.await_readyz("ready");
    let before = snapshot(&copy);
    // The slower preset waits long enough for an original on a busy machine.
    let mut command = serve(&copy, free_address());
    let output = command.args(["--gossip", "wan"]).output().expect("the binary runs");
    let line = String::from_utf8(output.stderr).expect("text");
    assert!(line.contains(&format!("running at {address}")) && line.contains("--separate-cluster"), "{line}");
    assert!(output.status.code() == Some(2) && snapshot(&copy) == before);
    assert!(refusal(&original, free_address()).contains("belongs to the running process"));
}

#[test]
fn a_moved_node_waits_for_a_name_to_list_its_members() {
    let root = tempfile::tempdir().expect("a directory");
    let (list, data) = (root.path().join("servers.txt"), root.path().join("moving"));
    let [staying, old, new] = [free_address(), free_address(), free_address()];
    let flags = format!("--servers {staying},{old}");
    let (stayer, mover) =
        (Node::start(&root.path().join("staying"), staying, &flags), Node::start(&data, old, &flags));
    mover.await_members(2);
    mover.stop();
    // The test cannot change DNS, so the list stands in for it.
    let name = format!("localhost:{}\n", free_address().port());
    std::fs::write(&list, &name).expect("a file");
    let mut command = serve(&data, new);
    command.args(["--gossip", "wan", "--await-members-s", "4", "--servers"]).arg(&list);
    let mut waiting = Process::spawn(command.stdout(Stdio::null()));
    let mut line = String::new();
    let mut log = BufReader::new(waiting.child.stderr.take().expect("a pipe"));
    log.read_line(&mut line).expect("text");
    assert!(line.contains("last used at") && line.contains("retrying"), "{line}");
    // Silence must not overturn the refusal.
    stayer.process.signal(Signal::STOP);
    assert_eq!(waiting.wait().code(), Some(2));
    stayer.process.signal(Signal::CONT);

    // Nor does a name without an address show that the directory has moved.
    std::fs::write(&list, "gone.example.invalid:1\n").expect("a file");
    let mut unresolved = serve(&data, new);
    unresolved.args(["--await-members-s", "1", "--servers"]).arg(&list);
    let mut waiting = Process::spawn(unresolved.stdout(Stdio::null()));
    let log = waiting.child.stderr.take().expect("a pipe");
    assert_eq!(waiting.wait().code(), Some(2));
    let log = std::io::read_to_string(log).expect("text");
    assert!(log.contains("gone.example.invalid") && log.contains("last used at"), "{log}");

    std::fs::write(&list, &name).expect("a file");
    let moved = Node::start(&data, new, &format!("--gossip wan --servers {}", list.display()));
    moved.await_readyz("waiting for host names to resolve");
    std::fs::write(&list, format!("{name}{staying}\n")).expect("a file");
    moved.await_members(2);
    stayer.await_members(2);
}

#[test]
fn named_nodes_wait_for_dns_and_each_other_and_stay_up_after_a_leave() {
    let root = tempfile::tempdir().expect("a directory");
    let (list, [first, second]) = (root.path().join("servers.txt"), [free_address(), free_address()]);
    std::fs::write(&list, "gone.example.invalid:1\n").expect("a file");
    let start = |name: &str, address: SocketAddr| {
        let flags =
            format!("--node-id {name} --bootstrap-expect 2 --after-leave wait --servers {}", list.display());
        Node::start(
            &root.path().join(name),
            address,
            &format!("{flags} --advertise localhost:{}", address.port()),
        )
    };
    let one = start("one", first);
    one.await_readyz("waiting for host names to resolve");
    assert_eq!(one.http("/healthz"), "ok");
    let renamed = root.path().join("servers.new");
    std::fs::write(&renamed, format!("localhost:{}\n", first.port())).expect("a file");
    std::fs::rename(renamed, &list).expect("a rename");
    one.await_readyz("waiting for a running cluster or bootstrap-expect nodes");
    let two = start("two", second);
    [&one, &two].iter().for_each(|node| node.await_members(2));
    assert_eq!(two.stats()["id"], violet::ids::MemberId::named("two").to_string());

    client(second).put(b"k", b"v", 0).expect("it answers");
    client(second).leave(second).expect("it answers");
    two.await_readyz("left the cluster");
    wait_until("the leave", || one.stats()["down"][0]["left"] == true);
    assert_eq!((two.http("/healthz"), get(&mut client(first), "k")), ("ok".into(), Some(b"v".to_vec())));
    two.stop();
    let output =
        serve(&root.path().join("two"), second).args(["--node-id", "three"]).output().expect("it runs");
    assert!(
        output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains("not to three")
    );
}
