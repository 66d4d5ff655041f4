//! The input of a connection before its login: SASL PLAIN in the binary protocol, and otherwise a `set` whose value is
//! `USER PASSWORD`, as with `memcached -Y`.
//!
//! Invariant: this parser cannot produce a command. It buffers at most [`INPUT_BYTES_MAX`], and answers at most
//! [`COMMANDS_MAX`] times, so its output needs no flow control.

use super::binary::{self, HEADER_BYTES};
use super::users::{FIELD_BYTES_MAX, Role, Users};
use super::{VERSION, text};
use std::sync::Arc;

/// The longest text line, and the longest credentials. SASL PLAIN has three fields.
const PART_BYTES_MAX: usize = 1_024;
/// The most input that one step needs.
pub(super) const INPUT_BYTES_MAX: usize = 2 * PART_BYTES_MAX;
/// A connection is closed after this many commands without a login. SASL clients need up to four.
const COMMANDS_MAX: u8 = 8;
const _: () = assert!(3 * FIELD_BYTES_MAX + 64 <= PART_BYTES_MAX);

/// The opcodes that work before a login.
const GET_VERSION: u8 = 0x0b;
const LIST_MECHANISMS: u8 = 0x20;
const AUTHENTICATE: u8 = 0x21;
const CONTINUE: u8 = 0x22;
/// The statuses of SASL replies.
const AUTH_ERROR: u16 = 0x20;
const AUTH_CONTINUE: u16 = 0x21;

const WRONG_PASSWORD: &str = "wrong user or password";
const NO_LOGIN: &str = "a command before the login";
const MALFORMED: &str = "a malformed login, or a command before the login";

/// A login in progress.
#[derive(Debug)]
pub(super) struct Login {
    users: Arc<Users>,
    commands: u8,
    /// The bytes of a refused command's value that have yet to be discarded.
    skipped_bytes: usize,
}

/// The result of one [`Login::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) consumed: usize,
    pub(super) verdict: Verdict,
    /// The connection closes after the reply.
    pub(super) is_last: bool,
}

/// Whether a step has accepted or refused the login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Undecided,
    /// The login, or a command before it, was refused. The text is the cause to log.
    Refused(&'static str),
    Accepted(Role),
}

impl Attempt {
    fn new(consumed: usize, verdict: Verdict) -> Self {
        Self { consumed, verdict, is_last: false }
    }

    fn last(consumed: usize, verdict: Verdict) -> Self {
        Self { consumed, verdict, is_last: true }
    }
}

impl Login {
    pub(super) fn new(users: Arc<Users>) -> Self {
        Self { users, commands: 0, skipped_bytes: 0 }
    }

    /// Answers the next command of a connection that began with `first_byte`, or returns the length that the input needs.
    pub(super) fn step(&mut self, first_byte: u8, input: &[u8], out: &mut Vec<u8>) -> Result<Attempt, usize> {
        if 0 < self.skipped_bytes {
            let consumed = self.skipped_bytes.min(input.len());
            self.skipped_bytes -= consumed;
            return Ok(Attempt::new(consumed, Verdict::Undecided));
        }
        let mut attempt = if first_byte == binary::REQUEST {
            self.on_packet(input, out)
        } else {
            self.on_line(input, out)
        }?;
        self.commands += 1;
        attempt.is_last |= self.commands == COMMANDS_MAX && !matches!(attempt.verdict, Verdict::Accepted(_));
        Ok(attempt)
    }

    fn on_line(&mut self, input: &[u8], out: &mut Vec<u8>) -> Result<Attempt, usize> {
        let mut refuse = |line: &str, cause| {
            text::push_line(&[b"CLIENT_ERROR ", line.as_bytes()], out);
            Verdict::Refused(cause)
        };
        let end = match input.iter().take(PART_BYTES_MAX).position(|byte| *byte == b'\n') {
            Some(end) => end + 1,
            None if input.len() < PART_BYTES_MAX => return Err(input.len() + 1),
            None => return Ok(Attempt::last(PART_BYTES_MAX, refuse("unauthenticated", NO_LOGIN))),
        };
        let words: Vec<&[u8]> = text::words(input[..end].trim_ascii_end()).take(6).collect();
        let (bytes, has_reply) = match words[..] {
            [b"set", _, _, _, bytes, ref rest @ ..] => (text::length(bytes), rest != [b"noreply"]),
            [b"quit", ..] => return Ok(Attempt::last(end, Verdict::Undecided)),
            // The body of an HTTP request must not run as commands.
            [_, _, version] if version.starts_with(b"HTTP/") => {
                return Ok(Attempt::last(end, Verdict::Refused(NO_LOGIN)));
            }
            _ => return Ok(Attempt::new(end, refuse("unauthenticated", NO_LOGIN))),
        };
        let Some(bytes) = bytes else {
            return Ok(Attempt::new(end, refuse("unauthenticated", MALFORMED)));
        };
        if PART_BYTES_MAX < bytes + 2 {
            self.skipped_bytes = bytes + 2;
            return Ok(Attempt::new(end, refuse("unauthenticated", NO_LOGIN)));
        }
        let consumed = end + bytes + 2;
        let Some(data) = input.get(end..consumed).ok_or(consumed)?.strip_suffix(b"\r\n") else {
            return Ok(Attempt::new(consumed, refuse("bad command line termination", MALFORMED)));
        };
        let Some(space) = data.iter().position(|byte| *byte == b' ') else {
            return Ok(Attempt::new(consumed, refuse("bad authentication token format", MALFORMED)));
        };
        let Some(role) = self.users.check(&data[..space], &data[space + 1..]) else {
            return Ok(Attempt::new(consumed, refuse("authentication failure", WRONG_PASSWORD)));
        };
        if has_reply {
            text::push_line(&[b"STORED"], out);
        }
        Ok(Attempt::new(consumed, Verdict::Accepted(role)))
    }

    fn on_packet(&self, input: &[u8], out: &mut Vec<u8>) -> Result<Attempt, usize> {
        let header: &[u8; HEADER_BYTES] = input.first_chunk().ok_or(HEADER_BYTES)?;
        if header[0] != binary::REQUEST {
            return Ok(Attempt::last(HEADER_BYTES, Verdict::Refused(MALFORMED)));
        }
        let (opcode, key_bytes, body_bytes) =
            (header[1], binary::number(&header[2..4]) as usize, binary::number(&header[8..12]) as usize);
        let mut answer = |status, text: &str, verdict| {
            binary::Style::of(header).push((status, 0), [&[], &[], text.as_bytes()], out);
            verdict
        };
        let is_allowed = matches!(opcode, GET_VERSION | LIST_MECHANISMS | AUTHENTICATE | CONTINUE);
        if !is_allowed || header[4] != 0 || body_bytes < key_bytes || PART_BYTES_MAX < body_bytes {
            let cause = if is_allowed { MALFORMED } else { NO_LOGIN };
            return Ok(Attempt::last(
                HEADER_BYTES,
                answer(AUTH_ERROR, "Auth failure.", Verdict::Refused(cause)),
            ));
        }
        let end = HEADER_BYTES + body_bytes;
        let (mechanism, message) = input.get(HEADER_BYTES..end).ok_or(end)?.split_at(key_bytes);
        let verdict = match opcode {
            GET_VERSION => answer(0, VERSION, Verdict::Undecided),
            LIST_MECHANISMS => answer(0, "PLAIN", Verdict::Undecided),
            // A client without an initial response gets an empty challenge.
            AUTHENTICATE if mechanism == b"PLAIN" && message.is_empty() => {
                answer(AUTH_CONTINUE, "", Verdict::Undecided)
            }
            _ => match self.check_plain(mechanism, message) {
                Ok(role) => answer(0, "Authenticated", Verdict::Accepted(role)),
                Err(cause) => answer(AUTH_ERROR, "Auth failure.", Verdict::Refused(cause)),
            },
        };
        Ok(Attempt::new(end, verdict))
    }

    /// Checks a message of RFC 4616. Its first field, the identity to act as, is ignored.
    fn check_plain(&self, mechanism: &[u8], message: &[u8]) -> Result<Role, &'static str> {
        let fields: Vec<&[u8]> = message.splitn(3, |byte| *byte == 0).collect();
        match (mechanism, &fields[..]) {
            (b"PLAIN", [_, user, password]) => self.users.check(user, password).ok_or(WRONG_PASSWORD),
            (b"PLAIN", _) => Err(MALFORMED),
            _ => Err("a SASL mechanism other than PLAIN"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The replies, and how the login ends.
    fn check(input: &[u8]) -> (Vec<u8>, &'static str) {
        let mut users = Users::default();
        users.add("app:s3 cret", Role::ReadWrite).unwrap();
        let (mut login, mut out, mut rest) = (Login::new(Arc::new(users)), Vec::new(), input);
        while let Some(Ok(attempt)) = (!rest.is_empty()).then(|| login.step(input[0], rest, &mut out)) {
            match attempt.verdict {
                Verdict::Accepted(_) => return (out, "accepted"),
                _ if attempt.is_last => return (out, "closed"),
                Verdict::Undecided | Verdict::Refused(_) => rest = &rest[attempt.consumed..],
            }
        }
        (out, "open")
    }

    #[test]
    fn a_text_login_follows_memcached() {
        let login = "set k 0 0 11\r\napp s3 cret\r\n";
        let inputs = [
            login,
            "set k 0 0 11 noreply\r\napp s3 cret\r\n",
            "set k 0 0 11 noreply\r\napp s3 creT\r\n",
            "get k\r\nmn\r\n",
            "set k\r\nset k 0 0 1\r\nx\r\nset k 0 0 1\r\nx y",
            &format!("set k 0 0 {}\r\n{}\r\n{login}", 100 * login.len(), login.repeat(100)),
            &"k".repeat(PART_BYTES_MAX - 1),
            &"k".repeat(PART_BYTES_MAX),
            &format!("POST / HTTP/1.1\r\n\r\n{login}"),
        ];
        let line = |(out, end)| format!("{}{end}\n", String::from_utf8(out).unwrap().replace("\r\n", "; "));
        expect_test::expect![[r#"
            STORED; accepted
            accepted
            CLIENT_ERROR authentication failure; open
            CLIENT_ERROR unauthenticated; CLIENT_ERROR unauthenticated; open
            CLIENT_ERROR unauthenticated; CLIENT_ERROR bad authentication token format; CLIENT_ERROR bad command line termination; open
            CLIENT_ERROR unauthenticated; STORED; accepted
            open
            CLIENT_ERROR unauthenticated; closed
            closed
        "#]]
        .assert_eq(&inputs.map(|input| line(check(input.as_bytes()))).concat());
        let after = |commands: u8| check(("mn\r\n".repeat(commands.into()) + login).as_bytes()).1;
        assert_eq!([after(COMMANDS_MAX - 1), after(COMMANDS_MAX)], ["accepted", "closed"]);
    }

    #[test]
    fn a_binary_login_is_sasl_plain() {
        let check = |packets: &[(u8, &str, &str)]| {
            let packet = |(opcode, key, value): &(u8, &str, &str)| {
                let (start, bytes) =
                    ([0x80, *opcode, 0, key.len() as u8, 0, 0, 0, 0], key.len() + value.len());
                [&start[..], &(bytes as u32).to_be_bytes(), &[0; 12], key.as_bytes(), value.as_bytes()]
                    .concat()
            };
            let (out, end) = check(&packets.iter().flat_map(packet).collect::<Vec<_>>());
            let (mut text, mut rest) = (String::new(), &out[..]);
            while let Some((header, after)) = rest.split_at_checked(HEADER_BYTES) {
                text += &format!("{:x} {}; ", header[7], after[..header[11].into()].escape_ascii());
                rest = &after[header[11].into()..];
            }
            text + end
        };
        let right = (AUTHENTICATE, "PLAIN", "app\0app\0s3 cret");
        assert_eq!(
            check(&[(GET_VERSION, "", ""), (LIST_MECHANISMS, "", ""), right]),
            "0 1.6.27; 0 PLAIN; 0 Authenticated; accepted"
        );
        assert_eq!(
            check(&[(AUTHENTICATE, "PLAIN", ""), (CONTINUE, "PLAIN", "\0app\0s3 cret")]),
            "21 ; 0 Authenticated; accepted"
        );
        for (mechanism, message) in [("PLAIN", "\0app\0s3"), ("PLAIN", "app\0s3 cret"), ("CRAM-MD5", right.2)]
        {
            assert_eq!(check(&[(AUTHENTICATE, mechanism, message)]), "20 Auth failure.; open");
        }
        for first in [(0, "k", ""), (AUTHENTICATE, "PLAIN", &"x".repeat(PART_BYTES_MAX))] {
            assert_eq!(check(&[first, right]), "20 Auth failure.; closed");
        }
    }
}
