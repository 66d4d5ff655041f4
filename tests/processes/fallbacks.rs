//! A node on a system that ignores, refuses or drops what it relies on. A preloaded library imitates each fault.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use crate::fixture::{Process, free_address, serve};
use std::process::{Command, Stdio};
use violet_client::Client;

const SHIM: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>
static int has(const char *fault) { return !strcmp(getenv("FAULT"), fault); }
int setsockopt(int fd, int level, int name, const void *value, socklen_t length) {
    int steers = level == SOL_SOCKET && name == SO_ATTACH_REUSEPORT_CBPF;
    if (steers && has("ignored")) return 0;
    if (steers && has("refused")) return errno = ENOPROTOOPT, -1;
    return syscall(SYS_setsockopt, fd, level, name, value, length);
}
ssize_t sendto(int fd, const void *bytes, size_t length, int flags, const struct sockaddr *to, socklen_t size) {
    return has("long") && length > 1472 ? (ssize_t)length : syscall(SYS_sendto, fd, bytes, length, flags, to, size);
}
int sendmmsg(int fd, struct mmsghdr *messages, unsigned count, int flags) {
    return has("bursts") && messages->msg_hdr.msg_iovlen > 1 ? 1 : syscall(SYS_sendmmsg, fd, messages, 1, flags);
}
"#;

#[test]
fn a_node_falls_back_and_says_so() {
    let directory = tempfile::tempdir().expect("a directory");
    let [source, library] = ["shim.c", "shim.so"].map(|name| directory.path().join(name));
    std::fs::write(&source, SHIM).expect("a file");
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(built.expect("Rust links with cc, too").success());
    for (fault, setting) in [
        ("ignored", "lanes=shared"),
        ("refused", "lanes=shared"),
        ("long", "cut-frames=always"),
        ("bursts", "send-segments=off"),
    ] {
        let address = free_address();
        let mut node = Process::start(
            serve(address).env("LD_PRELOAD", &library).env("FAULT", fault).stderr(Stdio::piped()),
        );
        let stats = Client::new(vec![address]).expect("a client").stats(address).expect("an answer");
        assert!(stats.contains(&format!(r#""fallbacks":["{setting}"]"#)), "{fault}: {stats}");
        node.stop();
        assert!(node.read_stderr().contains(&format!("; using {setting}")), "{fault}");
    }
}
