//! Admin authentication by bearer token, with cross-site request protection.
//!
//! Invariant: without a token the server listens only on loopback and refuses cross-site requests; with one, every
//! request but a health check must carry it. Any host name is then allowed, because other sites lack the token.
//! Browsers send it as the Basic password, with any user name, and do so automatically, so cross-site Basic requests
//! are refused too. Health checks are exempt because probes often cannot send headers, and learn one word.
//! A link from another site may open `/`, which holds no data. The metrics token is accepted in the same way, but only
//! for the paths of [`is_for_monitoring`].

use super::Response;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use std::fmt;
use std::net::IpAddr;

/// Paths that need no token.
const PROBES: [&str; 2] = ["/healthz", "/readyz"];
/// Paths that the metrics token may read. They change nothing and show no stored data.
const MONITORING: [&str; 4] = ["/metrics", "/stats", "/cluster.json", "/"];

/// The tokens that the server accepts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tokens {
    /// The admin token. If there is none, no request needs a token.
    pub admin: Option<Token>,
    /// A second token, for monitoring.
    pub metrics: Option<Token>,
}

/// The hash of a token, compared in constant time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Token(blake3::Hash);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    /// Keeps only the hash of this word.
    #[must_use]
    pub fn new(word: &str) -> Self {
        Self(blake3::hash(word.as_bytes()))
    }

    fn is_in(self, head: &str, is_cross_site: bool) -> bool {
        let Some((scheme, given)) = field(head, "Authorization").and_then(|value| value.split_once(' '))
        else {
            return false;
        };
        let is_it = |token: &[u8]| blake3::hash(token) == self.0;
        if scheme.eq_ignore_ascii_case("Bearer") {
            return is_it(given.trim().as_bytes());
        }
        let named = BASE64_STANDARD.decode(given.trim()).ok().filter(|_| !is_cross_site);
        let password = named.as_ref().and_then(|named| named.splitn(2, |byte| *byte == b':').nth(1));
        scheme.eq_ignore_ascii_case("Basic") && password.is_some_and(is_it)
    }
}

/// Whether a path is a health check, which needs neither a token nor a client certificate.
pub(super) fn is_probe(path: &str) -> bool {
    PROBES.contains(&path)
}

/// Whether the metrics token may read a path.
pub(super) fn is_for_monitoring(path: &str) -> bool {
    MONITORING.contains(&path)
}

/// Whether a request has only the metrics token, or the response if it has no valid one. `host` is the name that the client used.
pub(super) fn authenticate(
    tokens: Tokens,
    head: &str,
    host: Option<&str>,
    path: &str,
) -> Result<bool, Response> {
    let is_cross_site = field(head, "Sec-Fetch-Site") == Some("cross-site") && !is_link_to_page(head, path);
    let is_sent = |token: Token| token.is_in(head, is_cross_site);
    match tokens.admin {
        // Another site can point its own name at loopback (DNS rebinding).
        None if is_cross_site || host.is_some_and(|host| !is_loopback(host)) => Err(Response::text(
            403,
            "cross-site request refused; open this page through localhost or a loopback address\n",
        )),
        None => Ok(false),
        Some(token) if is_probe(path) || is_sent(token) => Ok(false),
        Some(_) if tokens.metrics.is_some_and(is_sent) => Ok(true),
        Some(_) => Err(Response::text(
            401,
            "missing or wrong token; send the one in admin-token-file as Authorization: Bearer TOKEN, \
             or enter it as the password in a browser\n",
        )),
    }
}

/// Whether a browser is opening the status page in a tab, as opposed to a frame or a script's request.
fn is_link_to_page(head: &str, path: &str) -> bool {
    path == "/"
        && field(head, "Sec-Fetch-Mode") == Some("navigate")
        && matches!(field(head, "Sec-Fetch-Dest"), None | Some("document"))
}

/// Whether a host, with or without a port, is a loopback name or address.
fn is_loopback(host: &str) -> bool {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let name = host.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(host, |(name, _)| name);
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    let name = name.to_ascii_lowercase();
    address.map_or(name == "localhost" || name.ends_with(".localhost"), |address| address.is_loopback())
}

/// The value of a header field, by case-insensitive name.
pub(super) fn field<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(token: Option<Token>, path: &str, fields: &str) -> Option<u16> {
        let head = format!("GET {path} HTTP/1.1\r\n{fields}\r\n\r\n");
        authenticate(Tokens { admin: token, metrics: None }, &head, field(&head, "Host"), path)
            .err()
            .map(|response| response.status)
    }

    #[test]
    fn without_a_token_other_sites_are_refused() {
        for ours in ["", "Host: 127.0.0.1:9000", "host: [::1]:80", "Host: LOCALHOST", "Host: a.localhost:1"] {
            assert_eq!(status(None, "/", ours), None, "{ours}");
        }
        for others in ["Host: evil.example:9000", "Host: 10.0.0.1", "Host: localhost.evil.example", "Host:"] {
            assert_eq!(status(None, "/", others), Some(403), "{others}");
        }
        assert_eq!(status(None, "/", "Host: localhost\r\nSec-Fetch-Site: cross-site"), Some(403));
        assert_eq!(status(None, "/", "Host: localhost\r\nSec-Fetch-Site: same-origin"), None);
    }

    #[test]
    fn a_link_from_another_site_opens_only_the_page() {
        let link = "Authorization: Basic bWU6czNjcmV0\r\nSec-Fetch-Site: cross-site\r\n\
                    Sec-Fetch-Mode: navigate\r\nSec-Fetch-Dest: document";
        for (token, refused) in [(None, Some(403)), (Some(Token::new("s3cret")), Some(401))] {
            assert_eq!(status(token, "/", link), None);
            assert_eq!(status(token, "/profile", link), refused);
            assert_eq!(status(token, "/", &link.replace("document", "iframe")), refused);
            assert_eq!(status(token, "/", &link.replace("navigate", "cors")), refused);
        }
        assert_eq!(status(None, "/", &format!("{link}\r\nHost: evil.example")), Some(403));
        assert_eq!(status(Some(Token::new("other")), "/", link), Some(401));
    }

    #[test]
    fn with_a_token_only_the_token_counts() {
        let token = Some(Token::new("s3cret"));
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
