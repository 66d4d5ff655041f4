//! Tests that make a world: they need root and `/dev/net/tun`, and say so where these are missing.

use std::fs;
use std::net::{SocketAddrV4, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};
use violet_cli_support::process::Status;
use violet_cli_support::signals::uninterrupted;

use nix::sched::{CloneFlags, setns};
use violet_link::scenario::Wishes;

use crate::control;
use crate::link::Links;
use crate::namespaces::socket_in;
use crate::packet::node_address;
use crate::process::Process;
use crate::resources::{Namespace, RunResources, boot};
use crate::session::{Place, Session, needs_root};

const PORT: u16 = 9_000;

/// Runs a test in a thread of its own, because making a world moves the thread into it.
fn in_world(change: &str, test: impl FnOnce(&Session, &Path) + Send + 'static) {
    needs_root().expect("this host can make a world");
    let change = change.to_owned();
    let run = move || {
        let directory = tempfile::tempdir().expect("a directory");
        let place = Place::new(directory.path(), None, None).expect("a place");
        let session = Session::open(place, Links::uniform(3, &change).expect("links")).expect("a world");
        let names: Vec<PathBuf> = session.namespaces().iter().map(|namespace| namespace.path()).collect();
        assert!(names.len() == 4 && names.iter().all(|name| name.exists()), "{names:?}");
        test(&session, directory.path());
        let (removal, report) = session.close();
        assert!(removal.failed.is_empty(), "{removal:?}");
        report.expect("a report");
        assert!(names.iter().all(|name| !name.exists()), "left behind: {names:?}");
        assert_eq!(RunResources::read(directory.path()).unwrap(), None);
    };
    thread::spawn(run).join().expect("the test passes");
}

fn socket(session: &Session, index: usize) -> UdpSocket {
    let address = SocketAddrV4::new(node_address(index), PORT);
    let socket = socket_in(&session.namespaces()[index], address).expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout");
    socket
}

fn to(index: usize) -> SocketAddrV4 {
    SocketAddrV4::new(node_address(index), PORT)
}

/// Sends and returns what came and how long it took.
fn pass(from: &UdpSocket, into: &UdpSocket, index: usize, bytes: &[u8]) -> (Vec<u8>, Duration) {
    let start = Instant::now();
    from.send_to(bytes, to(index)).expect("sent");
    let mut buffer = vec![0; 65_535];
    let length = uninterrupted(|| into.recv(&mut buffer)).expect("arrives");
    buffer.truncate(length);
    (buffer, start.elapsed())
}

#[test]
#[ignore = "needs root"]
fn datagrams_pass_whole_after_the_delay_even_in_fragments_needs_root() {
    in_world("delay=30ms jitter=5ms", |session, _| {
        let (first, second) = (socket(session, 0), socket(session, 1));
        for bytes in [1, 100, 1_472, 1_473, 10_000, 60_000] {
            let sent: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
            let (came, took) = pass(&first, &second, 1, &sent);
            assert!(came == sent, "{bytes} bytes came as {}", came.len());
            // Half a tick early is how the error is centred.
            assert!(Duration::from_millis(29) < took, "{took:?}");
        }
    });
}

#[test]
#[ignore = "needs root"]
fn what_is_too_long_for_a_link_is_cut_or_its_sender_is_told_needs_root() {
    in_world("delay=1ms", |session, directory| {
        let ask = |command: &str| control::ask(&directory.join("control"), command).expect(command);
        let (first, second) = (socket(session, 0), socket(session, 1));
        ask("set n1 n2 mtu=1280");
        // The kernel forbids routers to cut a datagram that fits its device, so the first one is lost, to find the
        // path's MTU.
        first.send_to(&[7; 1_400], to(1)).expect("sent");
        let told = || ask("stats")["delivered"] == 1;
        let until = Instant::now() + Duration::from_secs(10);
        while !told() && Instant::now() < until {
            thread::yield_now();
        }
        for bytes in [1_400, 1_472, 10_000, 60_000] {
            let sent: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8).collect();
            assert!(pass(&first, &second, 1, &sent).0 == sent, "{bytes} bytes");
        }
        assert_eq!(ask("stats")["drops"]["too-long"], 1);
        let (third, sent) = (socket(session, 2), vec![7; 10_000]);
        ask("set n3 n2 mtu=1280");
        assert!(
            pass(&third, &second, 1, &sent).0 == sent,
            "nobody has told n3, whose fragments are cut again"
        );
    });
}

#[test]
#[ignore = "needs root"]
fn datagrams_that_lack_a_fragment_do_not_keep_others_out_needs_root() {
    in_world("delay=1ms", |session, directory| {
        let ask = |command: &str| control::ask(&directory.join("control"), command).expect(command);
        let (first, second) = (socket(session, 0), socket(session, 1));
        ask("set n1 n2 loss=50%");
        // Some 8 KB of each stay with the receiver's kernel, which by itself keeps 4 MiB.
        for _ in 0..40 {
            for _ in 0..50 {
                first.send_to(&[7; 10_000], to(1)).expect("sent");
            }
            ask("stats");
        }
        ask("reset");
        // The burst may still fill the link's queue or the socket, so resend. The kernel keeps incomplete datagrams for 30 s.
        second.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
        let received = || uninterrupted(|| second.recv(&mut [0; 10_000])).ok();
        let has_arrived = (0..25).any(|_| {
            first.send_to(&[8; 9_999], to(1)).expect("sent");
            std::iter::from_fn(received).any(|length| length == 9_999)
        });
        assert!(has_arrived, "the last one never arrives");
    });
}

#[test]
#[ignore = "needs root"]
fn what_waits_before_a_low_rate_comes_as_soon_as_it_is_raised_needs_root() {
    in_world("delay=1ms", |session, directory| {
        let ask = |command: &str| control::ask(&directory.join("control"), command).expect(command);
        let (first, second) = (socket(session, 0), socket(session, 1));
        // The last of these would come after 200 s.
        ask("set n1 n2 rate=1kbit");
        for number in 0..25 {
            first.send_to(&[number; 972], to(1)).expect("sent");
        }
        let until = Instant::now() + Duration::from_secs(10);
        while ask("stats")["queued"] != 25 && Instant::now() < until {
            thread::yield_now();
        }
        ask("set n1 n2 rate=100Mbit");
        let mut buffer = [0; 972];
        for number in 0..25 {
            uninterrupted(|| second.recv(&mut buffer)).expect("arrives");
            assert_eq!(buffer[0], number, "in order");
        }
    });
}

/// Starts a program at a node.
fn start_at(session: &Session, index: usize, program: &Path) -> Child {
    let (namespace, program) = (session.namespaces()[index].path(), program.to_owned());
    let start = move || {
        setns(fs::File::open(namespace).expect("there"), CloneFlags::CLONE_NEWNET).expect("root may");
        Command::new(program).stdin(Stdio::piped()).spawn().expect("it starts")
    };
    thread::spawn(start).join().expect("started")
}

/// Writes a program that waits for its input to end.
fn patient_program(directory: &Path, name: &str) -> PathBuf {
    let file = directory.join(name);
    fs::write(&file, "#!/bin/sh\nread line\n").expect("written");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).expect("mine");
    file
}

fn is_stopped(child: &Child) -> bool {
    Status::of(child.id() as i32).expect("it runs").state == 'T'
}

#[test]
#[ignore = "needs root"]
fn a_node_is_paused_and_killed_by_its_processes_but_stays_reachable_by_ssh_needs_root() {
    in_world("delay=1ms", |session, directory| {
        let ask = |command: &str| control::ask(&directory.join("control"), command);
        let programs = ["violet", "sshd-session"].map(|name| patient_program(directory, name));
        let [mut node, mut sshd] = programs.each_ref().map(|program| start_at(session, 0, program));
        let mut other = start_at(session, 1, &programs[0]);
        // A program has its own name only when it has begun.
        let name = || fs::read_to_string(format!("/proc/{}/comm", sshd.id())).expect("it runs");
        while name() != "sshd-session\n" {
            thread::yield_now();
        }
        assert_eq!(ask("pause n1").expect("done")["processes"], 1);
        let until = Instant::now() + Duration::from_secs(10);
        while !is_stopped(&node) && Instant::now() < until {
            thread::yield_now();
        }
        assert!(is_stopped(&node) && !is_stopped(&sshd) && !is_stopped(&other));
        let (first, second) = (socket(session, 0), socket(session, 1));
        assert_eq!(pass(&second, &first, 0, b"waits in the socket").0, b"waits in the socket");
        ask("resume n1").expect("done");
        ask("crash n1").expect("done");
        assert_eq!(node.wait().expect("ended").signal(), Some(9));
        assert!(sshd.try_wait().expect("asked").is_none() && other.try_wait().expect("asked").is_none());
        let error = format!("{:#}", ask("start n1").expect_err("nobody knows what to start"));
        assert!(error.contains("ip netns exec"), "{error}");
        assert!(format!("{:#}", ask("pause c1").expect_err("the client")).contains("must name nodes"));
        [sshd, other].iter_mut().for_each(|child| drop((child.kill(), child.wait())));
    });
}

#[test]
#[ignore = "needs root"]
fn what_another_run_made_under_a_name_that_was_never_taken_is_left_alone_needs_root() {
    in_world("delay=1ms", |session, _| {
        let directory = tempfile::tempdir().expect("a directory");
        let mut node = start_at(session, 0, &patient_program(directory.path(), "violet"));
        let nameless = |namespace: &Namespace| Namespace { inode: None, ..namespace.clone() };
        let killed_early = RunResources {
            run: session.place().run.clone(),
            directory: directory.path().into(),
            emulator: Process { pid: i32::MAX, start_ticks: 1, leads_group: false },
            boot: boot(),
            directory_made: false,
            directory_mounted: false,
            names_taken: false,
            namespaces: session.namespaces().iter().map(nameless).collect(),
            command: None,
            control: None,
        };
        let removal = killed_early.remove();
        assert!(removal.removed.is_empty() && removal.failed.is_empty(), "{removal:?}");
        assert!(session.namespaces().iter().all(|namespace| namespace.path().exists()));
        assert!(node.try_wait().expect("asked").is_none(), "its process runs");
        drop((node.kill(), node.wait()));
    });
}

#[test]
#[ignore = "needs root"]
fn a_world_whose_owner_panics_is_removed_needs_root() {
    needs_root().expect("this host can make a world");
    let directory = tempfile::tempdir().expect("a directory");
    let (place, names) = (Place::new(directory.path(), None, None).expect("a place"), channel());
    let run = move || {
        let session = Session::open(place, Links::uniform(2, "delay=1ms").expect("links")).expect("a world");
        session.namespaces().iter().for_each(|namespace| names.0.send(namespace.path()).expect("heard"));
        panic!("as the test wants it");
    };
    thread::spawn(run).join().expect_err("it panics");
    let names: Vec<PathBuf> = names.1.iter().collect();
    assert!(names.len() == 3 && !names.iter().any(|name| name.exists()), "{names:?}");
    assert_eq!(RunResources::read(directory.path()).unwrap(), None);
}

#[test]
#[ignore = "needs root"]
fn a_partition_by_the_control_socket_holds_until_it_is_healed_needs_root() {
    in_world("delay=1ms", |session, directory| {
        let ask = |command: &str| control::ask(&directory.join("control"), command).expect(command);
        let (first, second, third) = (socket(session, 0), socket(session, 1), socket(session, 2));
        ask("isolate n2");
        first.send_to(b"lost", to(1)).expect("sent");
        assert_eq!(pass(&first, &third, 2, b"beside the cut").0, b"beside the cut");
        ask("heal");
        assert_eq!(pass(&first, &second, 1, b"healed").0, b"healed");
        let stats = ask("stats");
        assert_eq!(stats["drops"]["cut"], 1, "{stats}");
        assert_eq!(stats["delivered"], 2, "{stats}");
        let error =
            format!("{:#}", control::ask(&directory.join("control"), "isolate n9").expect_err("nobody"));
        assert!(error.contains("n9"), "{error}");
    });
}

#[test]
#[ignore = "needs root"]
fn a_damaged_packet_reaches_the_kernel_and_is_dropped_there_needs_root() {
    in_world("delay=1ms", |session, directory| {
        let ask = |command: &str| control::ask(&directory.join("control"), command).expect(command);
        let (first, second) = (socket(session, 0), socket(session, 1));
        ask("set n1 n2 corrupt=100%");
        first.send_to(&[7; 1_000], to(1)).expect("sent");
        ask("reset");
        assert_eq!(pass(&first, &second, 1, b"whole").0, b"whole");
        let stats = ask("stats");
        let refused = stats["drops"]["damaged beyond delivery"].as_u64().unwrap_or(0);
        assert_eq!(stats["damaged"].as_u64().map(|damaged| damaged + refused), Some(1), "{stats}");
    });
}

#[test]
#[ignore = "needs root"]
fn nothing_gets_out_of_the_world_needs_root() {
    in_world("delay=1ms", |session, directory| {
        let first = socket(session, 0);
        let outside = first.send_to(b"x", "192.0.2.1:9");
        assert_eq!(outside.expect_err("no route").kind(), std::io::ErrorKind::NetworkUnreachable);
        first.send_to(b"x", "198.18.7.7:9").expect("inside, but nobody's");
        let second = socket(session, 1);
        pass(&first, &second, 1, b"after it");
        let stats = control::ask(&directory.join("control"), "stats").expect("answered");
        assert_eq!(stats["drops"]["for nobody in this network"], 1, "{stats}");
    });
}

#[test]
#[ignore = "needs root"]
fn a_capture_holds_what_a_node_sent_and_got_needs_root() {
    in_world("delay=1ms", |session, directory| {
        let file = directory.join("n1.pcap");
        let command = format!("pcap n1 {}", file.display());
        control::ask(&directory.join("control"), &command).expect("captures");
        let (first, second) = (socket(session, 0), socket(session, 1));
        pass(&first, &second, 1, &[1; 72]);
        pass(&second, &first, 0, &[2; 72]);
        // The writer flushes whenever nothing waits; how soon it gets a processor is not ours to say.
        let (packets, until) = (24 + 2 * (16 + 100), Instant::now() + Duration::from_secs(10));
        while fs::read(&file).expect("there").len() < packets && Instant::now() < until {
            thread::yield_now();
        }
        assert_eq!(fs::read(&file).expect("there").len(), packets);
    });
}

#[test]
#[ignore = "needs root"]
fn a_run_with_anothers_name_is_refused_and_leaves_the_other_alone_needs_root() {
    in_world("delay=1ms", |session, _| {
        let run = session.place().run.clone();
        let attempt = move || {
            let directory = tempfile::tempdir().expect("a directory");
            let place = Place::new(directory.path(), None, Some(&run)).expect("a place");
            let refused = Session::open(place, Links::uniform(3, "delay=1ms").expect("links")).err();
            assert!(format!("{:#}", refused.expect("the name is taken")).contains("--run"));
            assert_eq!(RunResources::read(directory.path()).unwrap(), None);
        };
        thread::spawn(attempt).join().expect("refused");
        let (first, second) = (socket(session, 0), socket(session, 1));
        assert_eq!(pass(&first, &second, 1, b"still there").0, b"still there");
    });
}

#[test]
#[ignore = "needs root"]
fn the_timeline_of_a_scenario_is_played_needs_root() {
    needs_root().expect("this host can make a world");
    let run = || {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("s.toml");
        let text = "nodes = 2\nseconds = 2\ntimeline = [\"0s isolate n1\", \"1s heal\", \"1s crash n2\"]\n";
        fs::write(&file, text).expect("written");
        let place = Place::new(directory.path(), None, None).expect("a place");
        let links = Links::from_file(&file, &Wishes::default()).expect("a scenario");
        let session = Session::open(place, links).expect("a world");
        let mut node = start_at(&session, 1, &patient_program(directory.path(), "violet"));
        let (first, second) = (socket(&session, 0), socket(&session, 1));
        second.set_read_timeout(Some(Duration::from_millis(20))).expect("a timeout");
        let (start, mut sent) = (Instant::now(), 0);
        while uninterrupted(|| second.recv(&mut [0; 9])).is_err() && start.elapsed() < Duration::from_secs(20)
        {
            first.send_to(b"healed?", to(1)).expect("sent");
            sent += 1;
        }
        // To wait for a program ends its input, and with that the program, perhaps before it is killed.
        let input = node.stdin.take();
        assert_eq!(node.wait().expect("ended").signal(), Some(9));
        drop(input);
        let (removal, report) = session.close();
        assert!(removal.failed.is_empty(), "{removal:?}");
        let report = report.expect("a report");
        assert!(0 < report.drops["cut"] && 0 < report.delivered && 1 < sent, "{report}");
    };
    thread::spawn(run).join().expect("the test passes");
}
