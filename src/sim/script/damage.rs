//! The commands for damaged logs.

use super::{Output, Script};
use crate::sim::disk::{Harm, Spot};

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

    pub(super) fn list_damaged(&mut self) -> Output {
        let hosts = self.world()?.hosts.iter().enumerate();
        let logs =
            hosts.filter_map(|(node, host)| Some((node, host.process.as_ref()?.node.replica().log_state()?)));
        let names: Vec<String> =
            logs.filter(|(_, log)| log.is_damaged()).map(|(node, _)| format!("n{node}")).collect();
        Ok(vec![if names.is_empty() { "none".into() } else { names.join(" ") }])
    }
}
