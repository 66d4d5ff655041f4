//! The control socket of a run: a Unix socket that exchanges one JSON object per line.
//!
//! `{"command": "isolate n3"}` is answered with `{"ok": true, …}` or `{"ok": false, "error": "…"}`. What a command may
//! be is written in `violet-link` for what changes the network; `stats`, `show` and `pcap NODE FILE` are the emulator's
//! own. The socket is a path, so any process that may write to it reaches it, from any network namespace.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The longest path that a Unix socket may have, without its final zero.
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// Longest line that is read.
const LINE_BYTES_MAX: u64 = 8_192;
/// The maximum number of concurrent connections. Further ones are closed.
const CONNECTIONS_MAX: usize = 32;
/// The client's reply timeout. The router checks for commands every tick.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// A handler that executes one control command and returns its reply.
pub type Doer = dyn Fn(&str) -> Result<Value> + Send + Sync;

/// A run's control socket file. The inode distinguishes it from a later file at the same path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Socket {
    /// The path to which the socket is bound.
    pub path: PathBuf,
    inode: u64,
}

impl Socket {
    /// Removes the file if it is still this socket. Returns whether it did.
    pub fn remove(&self) -> io::Result<bool> {
        let there = fs::symlink_metadata(&self.path);
        if !there.is_ok_and(|there| there.file_type().is_socket() && there.ino() == self.inode) {
            return Ok(false);
        }
        fs::remove_file(&self.path).map(|()| true)
    }
}

/// Checks that `path` is free for a control socket, or holds only a stale socket without a listener. Returns true in
/// the latter case.
pub fn check(path: &Path) -> Result<bool> {
    let place = path.display();
    if SOCKET_PATH_BYTES_MAX < path.as_os_str().len() {
        bail!("{place}: too long for a socket; --control must be at most {SOCKET_PATH_BYTES_MAX} bytes");
    }
    let Ok(there) = fs::symlink_metadata(path) else { return Ok(false) };
    ensure!(
        there.file_type().is_socket(),
        "{place} already exists and is not a socket; --control must be a new path"
    );
    match UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(true),
        Ok(_) | Err(_) => bail!("{place}: in use by another process; --control must be a new path"),
    }
}

/// Starts to answer on a socket at `path`. The thread ends with the process.
pub fn listen(path: &Path, doer: Arc<Doer>) -> Result<Socket> {
    let is_left = check(path)?;
    let begin = || {
        if is_left {
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        let inode = fs::symlink_metadata(path)?.ino();
        answer_on(listener, doer)?;
        io::Result::Ok(Socket { path: path.to_owned(), inode })
    };
    begin().with_context(|| path.display().to_string())
}

fn answer_on(listener: UnixListener, doer: Arc<Doer>) -> io::Result<()> {
    let open = Arc::new(AtomicUsize::new(0));
    let accept = move || {
        for connection in listener.incoming().flatten() {
            if CONNECTIONS_MAX <= open.load(Ordering::Relaxed) {
                continue;
            }
            open.fetch_add(1, Ordering::Relaxed);
            let (open, doer) = (Arc::clone(&open), Arc::clone(&doer));
            let serve = move || {
                let _gone = answer_all(&connection, &*doer);
                open.fetch_sub(1, Ordering::Relaxed);
            };
            let _refused = thread::Builder::new().name("control".into()).spawn(serve);
        }
    };
    thread::Builder::new().name("control".into()).spawn(accept)?;
    Ok(())
}

fn answer_all(connection: &UnixStream, doer: &Doer) -> io::Result<()> {
    let mut lines = BufReader::new(connection);
    loop {
        let mut line = String::new();
        if (&mut lines).take(LINE_BYTES_MAX).read_line(&mut line)? == 0 {
            return Ok(());
        }
        let answer = answer(&line, doer);
        (&*connection).write_all(format!("{answer}\n").as_bytes())?;
        if !line.ends_with('\n') {
            return Ok(());
        }
    }
}

fn answer(line: &str, doer: &Doer) -> Value {
    let parsed: Result<Value, _> = serde_json::from_str(line);
    let command = parsed.ok().and_then(|value| value.get("command")?.as_str().map(str::to_owned));
    let Some(command) = command else {
        return json!({"ok": false, "error": "invalid request; each line must be JSON such as {\"command\": \"stats\"}"});
    };
    match doer(command.trim()) {
        Ok(mut value) => {
            if let Some(fields) = value.as_object_mut() {
                fields.insert("ok".into(), true.into());
                return value;
            }
            json!({"ok": true, "answer": value})
        }
        Err(error) => json!({"ok": false, "error": format!("{error:#}")}),
    }
}

/// Sends one command to the run behind a socket and returns its answer.
pub fn ask(path: &Path, command: &str) -> Result<Value> {
    let place = path.display();
    let connection = UnixStream::connect(path).map_err(|error| {
        anyhow!("{place}: {error}; it must be the control socket of a running `emulate` (see --dir)")
    })?;
    let exchange = || -> io::Result<String> {
        connection.set_read_timeout(Some(ANSWER_WITHIN))?;
        (&connection).write_all(format!("{}\n", json!({"command": command})).as_bytes())?;
        let mut line = String::new();
        BufReader::new(&connection).read_line(&mut line)?;
        Ok(line)
    };
    let line = exchange().with_context(|| place.to_string())?;
    let answer: Value = serde_json::from_str(&line).with_context(|| place.to_string())?;
    match answer.get("ok") {
        Some(Value::Bool(true)) => Ok(answer),
        _ => bail!("{}", answer.get("error").and_then(Value::as_str).unwrap_or("no reason given")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket() -> (tempfile::TempDir, std::path::PathBuf) {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("control");
        let doer = |command: &str| match command {
            "stats" => Ok(json!({"packets": 7})),
            "heal" => Ok(Value::Null),
            other => Err(anyhow!("no such command").context(format!("`{other}` is not known"))),
        };
        listen(&path, Arc::new(doer)).expect("bound");
        (directory, path)
    }

    #[test]
    fn a_command_is_answered_and_an_error_comes_back_in_words() {
        let (_directory, path) = socket();
        assert_eq!(ask(&path, "stats").unwrap(), json!({"ok": true, "packets": 7}));
        assert_eq!(ask(&path, " heal ").unwrap(), json!({"ok": true, "answer": null}));
        assert_eq!(
            format!("{:#}", ask(&path, "explode").unwrap_err()),
            "`explode` is not known: no such command"
        );
    }

    #[test]
    fn many_lines_on_one_connection_are_answered_in_turn_even_garbled_ones() {
        let (_directory, path) = socket();
        let mut connection = UnixStream::connect(&path).expect("listens");
        connection.write_all(b"{\"command\":\"heal\"}\nnonsense\n{\"command\":\"stats\"}\n").expect("sent");
        let lines: Vec<String> =
            BufReader::new(connection).lines().take(3).map(|line| line.expect("a line")).collect();
        assert!(
            lines[0].contains("true") && lines[1].contains("invalid request") && lines[2].contains('7'),
            "{lines:?}"
        );
    }

    #[test]
    fn only_a_socket_that_nobody_answers_on_is_replaced() {
        let (directory, path) = socket();
        let doer: Arc<Doer> = Arc::new(|_: &str| Ok(Value::Null));
        let taken = format!("{:#}", listen(&path, Arc::clone(&doer)).expect_err("somebody answers"));
        assert!(taken.contains("--control") && ask(&path, "stats").is_ok(), "{taken}");
        let notes = directory.path().join("notes.txt");
        fs::write(&notes, "mine").expect("written");
        let error = format!("{:#}", listen(&notes, Arc::clone(&doer)).expect_err("not a socket"));
        assert!(
            error.contains("not a socket") && fs::read(&notes).is_ok_and(|text| text == b"mine"),
            "{error}"
        );
        let left = directory.path().join("left");
        drop(UnixListener::bind(&left).expect("bound"));
        let socket = listen(&left, doer).expect("it is replaced");
        assert_eq!(ask(&left, "heal").unwrap(), json!({"ok": true, "answer": null}));
        assert!(socket.remove().is_ok_and(|was_there| was_there) && !left.exists());
    }

    #[test]
    fn a_socket_that_is_not_there_is_named() {
        let error =
            format!("{:#}", ask(Path::new("/nonexistent/control"), "stats").expect_err("nobody listens"));
        assert!(error.starts_with("/nonexistent/control"), "{error}");
    }
}
