//! Admin authentication by bearer token, with cross-site request protection.
//!
//! Invariant: without a token the server listens only on loopback and refuses cross-site requests; with one, every
//! request but a health check must carry it. Any host name is then allowed, because other sites lack the token.
//! Browsers send it as the Basic password, with any user name, and do so automatically, so cross-site Basic requests
//! are refused too. Health checks are exempt because probes often cannot send headers, and learn one word.

use super::{Response, is_of_another_site};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use violet_cli_support::text;

/// Longest token: it has to fit into a request with everything else.
const TOKEN_BYTES_MAX: usize = 4_096;
/// Paths that need no token.
const PROBES: [&str; 2] = ["/healthz", "/readyz"];

/// The hash of the admin token, compared in constant time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Token(blake3::Hash);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    /// Reads the token in a file.
    ///
    /// # Errors
    /// As [`word`].
    pub fn read(path: &Path) -> Result<Self, TokenError> {
        word(path).map(|word| Self(blake3::hash(word.as_bytes())))
    }

    fn is_in(self, head: &str) -> bool {
        let Some((scheme, given)) = field(head, "Authorization").and_then(|value| value.split_once(' '))
        else {
            return false;
        };
        let is_it = |token: &[u8]| blake3::hash(token) == self.0;
        if scheme.eq_ignore_ascii_case("Bearer") {
            return is_it(given.trim().as_bytes());
        }
        let from_elsewhere = field(head, "Sec-Fetch-Site") == Some("cross-site");
        let named = BASE64_STANDARD.decode(given.trim()).ok().filter(|_| !from_elsewhere);
        let password = named.as_ref().and_then(|named| named.splitn(2, |byte| *byte == b':').nth(1));
        scheme.eq_ignore_ascii_case("Basic") && password.is_some_and(is_it)
    }
}

/// Why a token file cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum TokenError {
    #[error("{0}: {1}")]
    Unreadable(PathBuf, #[source] std::io::Error),
    #[error("{0} is empty")]
    Empty(PathBuf),
    #[error("{0} is world-readable; restrict it with chmod 600")]
    WorldReadable(PathBuf),
    #[error("{0}: allowed: one word of printable ASCII characters")]
    Malformed(PathBuf),
}

/// Reads the token in a file, without its trailing newline.
///
/// # Errors
/// [`TokenError`] if the file is unreadable, world-readable or malformed.
pub fn word(path: &Path) -> Result<String, TokenError> {
    let unreadable = |error| TokenError::Unreadable(path.to_owned(), error);
    let bytes = text::read_bytes(path, TOKEN_BYTES_MAX).map_err(unreadable)?;
    let line = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
    let word = line.strip_suffix(b"\r").unwrap_or(line);
    if word.is_empty() {
        return Err(TokenError::Empty(path.to_owned()));
    }
    let mode = std::fs::metadata(path).map_err(unreadable)?.permissions().mode();
    if mode & 0o004 != 0 {
        return Err(TokenError::WorldReadable(path.to_owned()));
    }
    // Other characters do not come through HTTP as they are.
    let is_plain = word.iter().all(u8::is_ascii_graphic);
    let word = std::str::from_utf8(word).ok().filter(|_| is_plain);
    word.map(str::to_owned).ok_or_else(|| TokenError::Malformed(path.to_owned()))
}

/// Why a request is not answered; `None` when it is.
pub(super) fn refusal(token: Option<Token>, head: &str, path: &str) -> Option<Response> {
    match token {
        None if is_of_another_site(head) => Some(Response::text(
            403,
            "cross-site request refused; open this page through localhost or a loopback address\n",
        )),
        Some(token) if !PROBES.contains(&path) && !token.is_in(head) => Some(Response::text(
            401,
            "missing or wrong token; send the one in admin-token-file as Authorization: Bearer TOKEN\n",
        )),
        _ => None,
    }
}

/// A field of a request's head.
pub(super) fn field<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn read(text: &[u8], mode: u32) -> Result<Token, String> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("token");
        fs::write(&path, text).expect("a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("it is ours");
        Token::read(&path).map_err(|why| why.to_string().replace(&path.display().to_string(), "FILE"))
    }

    #[test]
    fn a_token_file_holds_one_word_and_is_not_world_readable() {
        let token = read(b"s3cret", 0o600).expect("a token");
        assert_eq!((read(b"s3cret\n", 0o640), read(b"s3cret\r\n", 0o400)), (Ok(token), Ok(token)));
        assert_ne!(read(b"s3cret2", 0o600), Ok(token));
        assert_eq!(format!("{token:?}"), "Token", "it is in no log");
        let refused = |text: &[u8], mode| read(text, mode).expect_err("no token");
        assert_eq!([refused(b"", 0o600), refused(b"\n", 0o600)], ["FILE is empty"; 2]);
        let everybody = "FILE is world-readable; restrict it with chmod 600";
        assert_eq!(refused(b"s3cret", 0o644), everybody);
        assert!(refused(b"two words", 0o600).starts_with("FILE: allowed: one word"));
        assert!(refused(b"s3cret\n\n", 0o600).starts_with("FILE: allowed: one word"));
        let missing = Token::read(Path::new("/no/such/token")).expect_err("missing").to_string();
        assert!(missing.starts_with("/no/such/token: No such file"), "{missing}");
    }

    #[test]
    fn with_a_token_only_the_token_counts() {
        let token = read(b"s3cret", 0o600).ok();
        let status = |token, path, fields: &str| {
            let head = format!("GET {path} HTTP/1.1\r\n{fields}\r\n\r\n");
            refusal(token, &head, path).map(|response| response.status)
        };
        for right in [
            "Authorization: Bearer s3cret",
            "Host: a.example:1\r\nauthorization:bearer  s3cret",
            // "me:s3cret"
            "Sec-Fetch-Site: same-origin\r\nAuthorization: Basic bWU6czNjcmV0",
        ] {
            assert_eq!(status(token, "/metrics", right), None, "{right}");
        }
        for wrong in [
            "Host: localhost",
            "Authorization: Bearer",
            "Authorization: Bearer s3cre",
            "Authorization: Bearer s3cret2",
            "Authorization: Basic s3cret",
            "Authorization: Basic czNjcmV0",
            "Sec-Fetch-Site: cross-site\r\nAuthorization: Basic bWU6czNjcmV0",
            "Authorization: s3cret",
            "X-Authorization: Bearer s3cret",
        ] {
            assert_eq!(status(token, "/metrics", wrong), Some(401), "{wrong}");
            assert_eq!(status(token, "/readyz", wrong), None, "{wrong}");
        }
        assert_eq!(status(token, "/healthz", "Host: 10.0.0.1:9410"), None);
        assert_eq!(status(None, "/healthz", "Host: 10.0.0.1:9410"), Some(403));
        assert_eq!(status(None, "/metrics", "Host: localhost"), None);
    }
}
