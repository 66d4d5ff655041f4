//! The servers that a stage's requests for each key went to. With several servers, a failure may be the fault of an earlier one.

use std::collections::VecDeque;
use std::net::SocketAddr;

use violet_client::Key;

use super::Finding;

/// The most requests that are remembered.
const REQUESTS_MAX: usize = 4_096;
/// The most earlier requests that a finding names.
const NAMED_MAX: usize = 6;

/// A stage's latest requests, each with its key, description and server.
#[derive(Debug, Default)]
pub struct Trail(VecDeque<(Option<Key>, String, SocketAddr)>);

impl Trail {
    /// Notes a request.
    pub fn push(&mut self, key: Option<Key>, what: &str, server: SocketAddr) {
        if self.0.len() == REQUESTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((key, what.to_owned(), server));
    }

    /// Adds the key's earlier requests to a finding about the last request.
    pub fn explain(mut self, mut finding: Finding) -> Finding {
        if let Finding::Fail(text) | Finding::Undecided(text) = &mut finding
            && let Some((key @ Some(_), _, server)) = self.0.pop_back()
            && text.contains(&format!("via {server}"))
        {
            let earlier = self.0.iter().rev().filter(|(other, ..)| *other == key).take(NAMED_MAX);
            let mut earlier: Vec<String> =
                earlier.map(|(_, what, server)| format!("{what} via {server}")).collect();
            earlier.reverse();
            if !earlier.is_empty() {
                *text += &format!("\nearlier requests for this key: {}", earlier.join(", then "));
            }
        }
        finding
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finding_about_the_last_request_names_the_earlier_ones_for_its_key() {
        let explained = |text: &str| {
            let mut trail = Trail::default();
            for (key, what, port) in
                [(b"a", "PUT", 1), (b"b", "PUT", 2), (b"a", "REMOVE", 3), (b"a", "GET", 4)]
            {
                trail.push(Key::parse(key).ok(), what, ([127, 0, 0, 1], port).into());
            }
            trail.explain(Finding::Fail(text.into()))
        };
        let expected = "GET via 127.0.0.1:4\nearlier requests for this key: PUT via 127.0.0.1:1, then REMOVE via 127.0.0.1:3";
        assert_eq!(explained("GET via 127.0.0.1:4"), Finding::Fail(expected.into()));
        assert_eq!(explained("3 keys are lost"), Finding::Fail("3 keys are lost".into()));
    }
}
