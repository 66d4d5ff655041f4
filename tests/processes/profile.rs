//! A profile shows what a node does, wherever its program lies.

use crate::fixture::{Process, ports};
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

#[test]
fn a_folder_that_is_named_like_a_library_hides_nothing() {
    // Beside the program, so that it can have a second name there.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let folder = directory.path().join("libc-vdso-pthread");
    fs::create_dir(&folder).expect("a folder");
    let program = folder.join("violet");
    fs::hard_link(env!("CARGO_BIN_EXE_violet"), &program).expect("a second name");

    let port = ports::free(2);
    let [listen, admin] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    let mut command = Command::new(&program);
    command.args(["serve", "--memory-mib", "32", "--listen", &listen, "--admin", &admin]);
    let node = Process::start(command.stderr(Stdio::null()));
    assert_eq!(node.startup.len(), 1, "{:?}", node.startup);

    let is_over = AtomicBool::new(false);
    let profile = std::thread::scope(|scope| {
        scope.spawn(|| {
            let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a socket");
            while !is_over.load(Ordering::Relaxed) {
                // Enough to be seen, and something left for other tests.
                (0..20).for_each(|_| assert_eq!(client.send_to(&[6; 17], &listen).expect("sent"), 17));
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let profile = fetch(&admin);
        is_over.store(true, Ordering::Relaxed);
        profile
    });
    assert!(profile.contains("\nv-listener;"), "{profile}");
}

/// The stacks of two seconds, as text.
fn fetch(admin: &str) -> String {
    let mut stream = TcpStream::connect(admin).expect("connected");
    write!(stream, "GET /profile?seconds=2&hz=999&format=folded HTTP/1.1\r\n\r\n").expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}
