//! The commands that damage and inspect logs.

use super::{Output, Script};
use crate::disk::{Harm, Spot};
use violet_core::replica::Replica;

const USAGE: &str = "expected 'damage NODE flip|garble|truncate|delete first|last|SEED|at TEXT'";

impl Script {
    pub(super) fn harm_log(&mut self, rest: &str) -> Output {
        let words: Vec<&str> = rest.split_whitespace().collect();
        let [node, harm, spot @ ..] = &words[..] else { return Err(USAGE.into()) };
        let harm = Harm::ALL.into_iter().find(|known| known.name() == *harm).ok_or(USAGE)?;
        let spot = match spot {
            ["first"] => Spot::First,
            ["last"] => Spot::Last,
            ["at", text] => Spot::At(text.as_bytes()),
            [seed] => Spot::Seeded(seed.parse().map_err(|_| USAGE)?),
            _ => return Err(USAGE.into()),
        };
        let node = self.node(node)?;
        Ok(if self.world()?.harm_log(node, harm, spot) { Vec::new() } else { vec!["not in the log".into()] })
    }

    /// The running nodes whose replica satisfies a predicate.
    pub(super) fn list_replicas(&mut self, is_listed: fn(&Replica) -> bool) -> Output {
        let hosts = self.world()?.hosts.iter().enumerate();
        let listed =
            hosts.filter(|(_, host)| host.process.as_ref().is_some_and(|it| is_listed(it.node.replica())));
        let names: Vec<String> = listed.map(|(node, _)| format!("n{node}")).collect();
        Ok(vec![if names.is_empty() { "none".into() } else { names.join(" ") }])
    }
}
