//! Parses and authorizes the head of an HTTP request, without I/O.

use super::Response;
use super::access::{self, Token};

/// An authorized GET or HEAD request.
#[derive(Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The method is HEAD.
    pub is_head: bool,
    /// The request target up to the first `?`.
    pub path: &'a str,
    /// The rest of the request target.
    pub query: &'a str,
}

impl<'a> Request<'a> {
    /// Parses the text received from a client. `token` is the one that the server requires, if any.
    ///
    /// # Errors
    /// The response to a request that is malformed, unsupported or unauthorized.
    pub fn parse(received: &'a str, token: Option<Token>) -> Result<Self, Response> {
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
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        match access::refusal(token, head, path) {
            Some(refusal) => Err(Response { is_head, ..refusal }),
            None => Ok(Self { is_head, path, query }),
        }
    }
}
