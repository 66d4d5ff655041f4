//! What clients of a script ask, one request at a time or many at once, and what they were answered.

use super::{Output, PATIENCE, RETRY_WAIT, SLOW, Script, VERY_SLOW, answer, key_named, time_of, value_of};
use crate::checks::history::{Action, Op};
use crate::world::client::{Client, ClientProfile, key_of};
use std::collections::BTreeMap;
use violet_base::time::Duration;
use violet_client::RetryPolicy;
use violet_wire::Format;

impl Script {
    pub(super) fn request(&mut self, line: &str, waits: bool) -> Output {
        let words: Vec<&str> = line.split_whitespace().collect();
        let after = |word: &str| words.iter().position(|other| *other == word).map(|at| words.get(at + 1));
        let (verb, what) = (words[0], *words.get(1).ok_or("of what?")?);
        let via = match after("via") {
            Some(node) => node.ok_or("expected a node after 'via'")?,
            None => what,
        };
        let node = self.node(via)?;
        let action = match verb {
            "put" => Action::Put { value: value_of(what)?, version: 0 },
            "get" => Action::Get,
            "remove" => Action::Remove,
            "wipe" => Action::Wipe { round: 0 },
            _ => return Err("no such request".into()),
        };
        let client = match after("as").flatten() {
            Some(name) => *self.named.get(*name).ok_or("no such client")?,
            None => {
                let once = words.last() == Some(&"once");
                let policy = if once { RetryPolicy::once(PATIENCE / 4) } else { RetryPolicy::default() };
                self.add_client(ClientProfile { format: Format::Protobuf, needs_front_end: false, policy })?
            }
        };
        let key = key_named(what.split_once('=').map_or(what, |(key, _)| key))?;
        let world = self.world()?;
        let key = world.history.key(key);
        let op = world.clients[client].begin(world.now, key, action, node, &mut world.history);
        world.poke(client);
        self.last = Some(client);
        self.open.push((line.to_owned(), client, op));
        if waits { self.wait_for_last() } else { Ok(Vec::new()) }
    }

    pub(super) fn add_client(&mut self, profile: ClientProfile) -> Result<usize, String> {
        let world = self.world()?;
        let number = world.clients.len();
        let client = Client::new(number, world.hosts.len(), profile, None, world.seed);
        Ok(world.add_client(client))
    }

    pub(super) fn name_client(&mut self, rest: &str) -> Output {
        let words: Vec<&str> = rest.split_whitespace().collect();
        let name = (*words.first().ok_or("expected a client name")?).to_owned();
        let format = if words.contains(&"raw") { Format::Raw } else { Format::Protobuf };
        let needs_front_end = words.contains(&"needs-front-end");
        let client =
            self.add_client(ClientProfile { format, needs_front_end, policy: RetryPolicy::default() })?;
        self.named.insert(name, client);
        Ok(Vec::new())
    }

    pub(super) fn wait_for_last(&mut self) -> Output {
        let Some((_, client, op)) = self.open.pop() else { return Ok(Vec::new()) };
        let world = self.world()?;
        let deadline = world.now + PATIENCE;
        while !world.clients[client].is_idle() && world.now < deadline {
            world.run_for(Duration::from_millis(1));
        }
        let Op { invoked, returned, .. } = world.history.ops[op];
        let took = returned.unwrap_or(invoked).since(invoked);
        let took = took.as_millis() / VERY_SLOW.as_millis() * VERY_SLOW.as_millis();
        let late = if took == 0 { String::new() } else { format!(" (after {took} ms)") };
        Ok(vec![answer(world, op) + &late])
    }

    pub(super) fn wait_for_all(&mut self) -> Output {
        let mut lines = Vec::new();
        for (line, client, op) in std::mem::take(&mut self.open) {
            self.open.push((line.clone(), client, op));
            lines.push(format!("{line}: {}", self.wait_for_last()?.concat()));
        }
        Ok(lines)
    }

    pub(super) fn list_open(&mut self) -> Output {
        let ops = &self.world.as_ref().ok_or("'nodes' comes first")?.history.ops;
        Ok(self
            .open
            .iter()
            .filter(|(.., op)| ops[*op].returned.is_none())
            .map(|(line, ..)| line.clone())
            .collect())
    }

    pub(super) fn repeat(&mut self, rest: &str) -> Output {
        const PORT: u16 = 7000;
        let (who, node) = rest.split_once(" via ").ok_or("expected 'repeat last|NAME via NODE'")?;
        let node = self.node(node)?;
        let named = self.named.get(who).copied();
        let client = if who == "last" { self.last } else { named }.ok_or("no earlier request to retry")?;
        let world = self.world()?;
        let bytes = world.clients[client].last_sent.clone().ok_or("no earlier request to retry")?;
        world.clients[client].stray = None;
        world.send_by_hand(client, PORT, node, bytes);
        let deadline = world.now + RETRY_WAIT;
        while world.clients[client].stray.is_none() && world.now < deadline {
            world.run_for(Duration::from_millis(1));
        }
        Ok(vec![match &world.clients[client].stray {
            Some((_, status)) => status.clone(),
            None => "no answer".into(),
        }])
    }

    /// Puts new keys until one is refused; says how many there was room for, to the next hundred.
    pub(super) fn fill(&mut self, rest: &str) -> Output {
        const KEYS_MAX: usize = 20_000;
        let (size, node) = rest.split_once(" via ").ok_or("expected 'fill SIZE via NODE'")?;
        for number in 0..KEYS_MAX {
            let said = self.request(&format!("put fill{number}=x*{size} via {node}"), true)?;
            if !said.concat().starts_with("ok") {
                self.refused = format!("fill{number}");
                self.request(&format!("put refused=x*{size} via {node}"), true)?;
                return Ok(vec![format!("{} after {} keys or more", said.concat(), number / 100 * 100)]);
            }
        }
        Err("the cluster did not fill up".into())
    }

    /// Sends all requests at once, so that they see the cluster at one moment, not while it mends.
    pub(super) fn request_many(&mut self, command: &str, rest: &str) -> Output {
        let (count, node) = rest.split_once(" via ").ok_or("expected 'COUNT via NODE'")?;
        let (count, value) = count.split_once('=').unwrap_or((count, ""));
        let (count, size) = count.split_once('*').map_or((count, None), |(count, size)| (count, Some(size)));
        let count: usize = count.parse().map_err(|_| "expected a count")?;
        let size = size.map_or(String::new(), |size| format!("*{size}"));
        let first = self.open.len();
        for number in 0..count {
            let line = match command {
                "puts" => format!("put p{number}={value}{number}{size} via {node}"),
                "removes" => format!("remove p{number} via {node}"),
                _ => format!("get p{number} via {node}"),
            };
            self.request(&line, false)?;
        }
        self.sum_up(first, value)
    }

    /// Sends one read after the other for that long, keys and nodes in turn, without waiting for answers.
    pub(super) fn watch(&mut self, rest: &str) -> Output {
        const EVERY: Duration = Duration::from_millis(2);
        let (what, time) = rest.split_once(" for ").ok_or("expected 'for TIME'")?;
        let (count, nodes) = what.split_once(" via ").ok_or("expected 'COUNT via NODE-NODE'")?;
        let (count, value) = count.split_once('=').unwrap_or((count, ""));
        let count: u128 = count.parse().map_err(|_| "expected a count")?;
        let nodes = self.nodes(nodes)?;
        let first = self.open.len();
        for number in 0..time_of(time)?.as_nanos() / EVERY.as_nanos() {
            let node = nodes[number as usize % nodes.len()];
            self.request(&format!("get p{} via n{node}", number % count), false)?;
            self.world()?.run_for(EVERY);
        }
        self.sum_up(first, value)
    }

    /// Waits for the requests for p0, p1 … that follow the first `first` open ones. Says how many were answered as
    /// wanted, and what the others were answered.
    pub(super) fn sum_up(&mut self, first: usize, value: &str) -> Output {
        let asked = self.open.split_off(first);
        let world = self.world()?;
        let deadline = world.now + PATIENCE;
        while asked.iter().any(|(_, client, _)| !world.clients[*client].is_idle()) && world.now < deadline {
            world.run_for(Duration::from_millis(1));
        }
        let mut good = 0;
        let mut slowest = (Duration::ZERO, "");
        // What else was said, how often, and of which key first.
        let mut others: BTreeMap<String, (usize, &str)> = BTreeMap::new();
        for (line, _, id) in &asked {
            let key = line.split([' ', '=']).nth(1).unwrap_or_default();
            let (said, op) = (answer(world, *id), &world.history.ops[*id]);
            let number = key.trim_start_matches('p');
            let is_good = match op.action {
                Action::Get => said.strip_prefix(value) == Some(number),
                _ => said == "ok",
            };
            if is_good {
                good += 1;
                slowest = slowest.max((op.returned.unwrap_or(world.now).since(op.invoked), key));
            } else {
                // Each key has another old value; all of them count as one answer.
                let is_old = said
                    .strip_suffix(number)
                    .is_some_and(|text| !text.ends_with(|last: char| last.is_ascii_digit()));
                others.entry(if is_old { "older value".into() } else { said }).or_insert((0, key)).0 += 1;
            }
        }
        let step = SLOW.as_millis();
        let late = slowest.0.as_millis() / step * step;
        let late =
            if late == 0 { String::new() } else { format!(", the slowest after {late} ms ({})", slowest.1) };
        let others = others.iter().map(|(said, (times, key))| format!("; {times} {said} ({key})"));
        Ok(vec![format!("{good} of {}{late}{}", asked.len(), others.collect::<String>())])
    }

    pub(super) fn copies(&mut self, rest: &str) -> Output {
        let count: usize = rest.parse().map_err(|_| "expected a count")?;
        let hosts = &self.world()?.hosts;
        let mut keys_with: BTreeMap<usize, usize> = BTreeMap::new();
        for number in 0..count {
            let key = key_of(&format!("p{number}"));
            let copies =
                hosts.iter().filter_map(|host| host.record(&key)).filter(|(_, value)| value.is_some());
            *keys_with.entry(copies.count()).or_default() += 1;
        }
        let line = |(copies, keys): (usize, usize)| format!("{keys} keys on {copies} nodes");
        Ok(vec![keys_with.into_iter().map(line).collect::<Vec<_>>().join(", ")])
    }
}
