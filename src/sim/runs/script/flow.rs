//! The commands about bandwidth and CPU.

use super::{Output, Script, time_of};
use crate::checks::idle;
use crate::load::flood::Flood;
use crate::world::network::Place;
use crate::world::policer::{Policer, Rate};
use violet_base::metrics::traffic::FrameKind;

impl Script {
    pub(super) fn flood(&mut self, rest: &str) -> Output {
        const USAGE: &str =
            "expected 'flood SIZE at BYTES/s for TIME via NODES', with a size of 1 to 1048576";
        let [size, "at", rate, "for", time, "via", nodes] = rest.splitn(7, ' ').collect::<Vec<_>>()[..]
        else {
            return Err(USAGE.into());
        };
        let flood = Flood {
            value_bytes: size.parse().ok().filter(|size| (1..=1 << 20).contains(size)).ok_or(USAGE)?,
            bytes_per_second: rate
                .strip_suffix("/s")
                .and_then(|rate| rate.parse().ok())
                .filter(|rate| 0 < *rate)
                .ok_or(USAGE)?,
        };
        let (time, nodes, world) = (time_of(time)?, self.nodes(nodes)?, self.world()?);
        let (stored, sent) = flood.run(world, &nodes, world.now + time);
        Ok(vec![format!("{stored} of {sent} stored")])
    }

    pub(super) fn police(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'police NODES at RATE bytes/s|packets/s' or 'police off'";
        if rest == "off" {
            self.world()?.network.policers.clear();
            return Ok(Vec::new());
        }
        let (nodes, rate) = rest.split_once(" at ").ok_or(USAGE)?;
        let rate = match rate.split_once(' ').map(|(rate, unit)| (rate.parse(), unit)) {
            Some((Ok(rate @ 1..), "bytes/s")) => Rate::Bytes(rate),
            Some((Ok(rate @ 1..), "packets/s")) => Rate::Packets(rate),
            _ => return Err(USAGE.into()),
        };
        let policers = self.nodes(nodes)?.into_iter().map(|node| (Place::Node(node), Policer::new(rate)));
        self.world()?.network.policers.extend(policers);
        Ok(Vec::new())
    }

    /// `between n0>n1 n2: loss=5%` changes these links in that direction.
    pub(super) fn change_between(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'between NODES>NODES: name=value …'";
        let (ends, change) = rest.split_once(": ").ok_or(USAGE)?;
        let (from, to) = ends.split_once('>').ok_or(USAGE)?;
        let (from, to) = (self.nodes(from)?, self.nodes(to)?);
        self.world()?.change_between(&from, &to, change).map(|()| Vec::new())
    }

    pub(super) fn await_idle(&mut self) -> Output {
        Ok(idle::await_idle(self.world()?).err().into_iter().collect())
    }

    pub(super) fn share_cpu(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'cpu CORES TIME', with 1 to 256 cores";
        let (cores, time) = rest.split_once(' ').ok_or(USAGE)?;
        let cores = cores.parse().ok().filter(|cores| (1..=256).contains(cores)).ok_or(USAGE)?;
        self.world()?.share_cpu(cores, time_of(time)?);
        Ok(Vec::new())
    }

    pub(super) fn sent(&mut self, name: &str) -> Output {
        let known = FrameKind::ALL.into_iter().find(|(_, label)| *label == name);
        let (kind, _) =
            known.ok_or_else(|| format!("allowed: {}", FrameKind::ALL.map(|(_, label)| label).join(", ")))?;
        let processes = self.world()?.hosts.iter().filter_map(|host| host.process.as_ref());
        Ok(vec![format!(
            "{} KB",
            processes.map(|process| process.metrics.sent(kind).bytes).sum::<u64>() / 1_000
        )])
    }
}
