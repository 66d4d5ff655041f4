//! The nodes' built-in profiler, `/profile` of their admin servers.
//!
//! A node returns addresses, and its binary resolves them after the load has ended. So the profile has inlined
//! functions however full the node is, and resolving them takes no CPU time from the measurement.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::names;
use super::stacks::Stacks;

/// Beyond the profile's own time, a node may take this long to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

/// A node's profile, as its admin server returned it: stacks of unresolved addresses.
#[derive(Debug)]
pub struct Answer(String);

/// Profiles all nodes at once, with system calls.
///
/// # Errors
/// A node's admin server is unreachable or returns an error.
pub fn record(admins: &[SocketAddr], seconds: u64, hz: u32) -> Result<Vec<Answer>> {
    std::thread::scope(|scope| {
        let asked: Vec<_> =
            admins.iter().map(|admin| scope.spawn(move || fetch(*admin, seconds, hz))).collect();
        asked.into_iter().map(|asked| asked.join().expect("fetching does not panic")).collect()
    })
}

fn fetch(admin: SocketAddr, seconds: u64, hz: u32) -> Result<Answer> {
    let get = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(admin)?;
        stream.set_read_timeout(Some(Duration::from_secs(seconds) + ANSWER_TIME_MAX))?;
        write!(
            stream,
            "GET /profile?seconds={seconds}&hz={hz}&format=raw&system=on HTTP/1.1\r\nHost: {admin}\r\n\
             Connection: close\r\n\r\n"
        )?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    };
    let response = get().context(admin)?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .with_context(|| format!("{admin}: invalid HTTP response from the admin port"))?;
    ensure!(head.starts_with("HTTP/1.1 200 "), "{admin}: {}", body.trim());
    Ok(Answer(body.to_owned()))
}

impl Answer {
    /// Converts the profile to stacks, resolving raw addresses with the node's `binary`. Temporary files go into
    /// `directory`.
    ///
    /// # Errors
    /// The addresses cannot be resolved, or the profile is malformed.
    pub fn stacks(&self, binary: &Path, directory: &Path) -> Result<Stacks> {
        let [input, output] = ["node.raw", "node.folded"].map(|name| directory.join(name));
        std::fs::write(&input, &self.0).with_context(|| format!("cannot write {}", input.display()))?;
        let mut command = Command::new(binary);
        command.args(["profile", "--format=folded", "--input"]).arg(&input).arg("--output").arg(&output);
        let done = command.output().with_context(|| format!("cannot run {}", binary.display()))?;
        ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr).trim());
        shortened(
            &std::fs::read_to_string(&output).with_context(|| format!("cannot read {}", output.display()))?,
        )
    }
}

/// Parses a node's folded profile and shortens its frame names. An idle node's profile is empty.
pub fn shortened(folded: &str) -> Result<Stacks> {
    let mut stacks = Stacks::default();
    for line in folded.lines().filter(|line| !line.is_empty()) {
        let parts = line.rsplit_once(' ').and_then(|(stack, count)| Some((stack, count.parse().ok()?)));
        let (stack, samples) =
            parts.with_context(|| format!("invalid line in a node's profile: '{line}'"))?;
        let mut frames = stack.split(';');
        let thread = frames.next().unwrap_or_default().to_owned();
        let below = frames.filter_map(shorten_pprof);
        stacks.add(std::iter::once(thread).chain(below), samples);
    }
    Ok(stacks)
}

/// Shortens a frame of the built-in profiler. A non-Rust name that starts with `__` is taken to be from libc.
fn shorten_pprof(name: &str) -> Option<String> {
    let is_library = name.starts_with("__") && !name.contains("::") && !name.starts_with("__rust");
    if is_library { names::shorten_library(name, "libc") } else { names::shorten(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_own_profile_gets_our_names() {
        let text = "v-listener;__clone3;std::thread::x;violet::server::job::Runner::run_batch;__sendmmsg 7\n";
        let stacks = shortened(text).expect("a profile");
        assert_eq!(stacks.text(), "v-listener;server::Runner::run_batch;sendmmsg 7\n");
        assert_eq!(shortened("x\n").unwrap_err().to_string(), "invalid line in a node's profile: 'x'");
    }
}
