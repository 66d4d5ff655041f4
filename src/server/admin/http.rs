//! Parses and authorizes the head of an HTTP request, without I/O.

use super::Response;
use super::access::{self, Tokens, field};

/// An authenticated GET or HEAD request.
#[derive(Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The method is HEAD.
    pub is_head: bool,
    /// The path of the request target.
    pub path: &'a str,
    /// The request target after the first `?`.
    pub query: &'a str,
    /// It has the metrics token, which permits only some paths.
    pub is_restricted: bool,
}

impl<'a> Request<'a> {
    /// Parses the text received from a client.
    ///
    /// # Errors
    /// The response to a request that is malformed, unsupported or unauthorized.
    pub fn parse(received: &'a str, tokens: Tokens) -> Result<Self, Response> {
        // The start of a body may have arrived with the head.
        let head = received.split_once("\r\n\r\n").map_or(received, |(head, _)| head);
        let mut words = head.lines().next().unwrap_or_default().split(' ');
        let (Some(method), Some(target), Some(_)) = (words.next(), words.next(), words.next()) else {
            return Err(Response::text(400, "not an HTTP request\n"));
        };
        let is_head = method == "HEAD";
        if !is_head && method != "GET" {
            return Err(Response::text(405, "only GET and HEAD are supported\n"));
        }
        let (authority, path, query) = split_target(target);
        // The host in an absolute-form target overrides the Host header (RFC 9112, 3.2.2).
        match access::authenticate(tokens, head, authority.or_else(|| field(head, "Host")), path) {
            Err(refusal) => Err(Response { is_head, ..refusal }),
            Ok(is_restricted) => Ok(Self { is_head, path, query, is_restricted }),
        }
    }
}

/// Splits a target into its authority, if it is in absolute form, its path and its query.
fn split_target(target: &str) -> (Option<&str>, &str, &str) {
    let (target, query) = target.split_once('?').unwrap_or((target, ""));
    let is_http = |scheme: &str| scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    let Some((_, rest)) = target.split_once("://").filter(|(scheme, _)| is_http(scheme)) else {
        return (None, target, query);
    };
    let (authority, path) = rest.find('/').map_or((rest, "/"), |slash| rest.split_at(slash));
    (Some(authority), path, query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absolute_target_gives_the_path_and_overrides_the_host() {
        let parse = |target: &str, host: &str| {
            let head = format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n");
            let request = Request::parse(&head, Tokens::default()).map_err(|response| response.status)?;
            Ok(format!("{} {}", request.path, request.query))
        };
        assert_eq!(parse("http://127.0.0.1:9/profile?hz=9", "other.example"), Ok("/profile hz=9".into()));
        assert_eq!(parse("HTTP://[::1]:9?a=/b", "localhost"), Ok("/ a=/b".into()));
        assert_eq!(parse("/a/http://b/c", "localhost"), Ok("/a/http://b/c ".into()));
        assert_eq!(parse("http://other.example/stats", "localhost"), Err(403_u16));
    }
}
