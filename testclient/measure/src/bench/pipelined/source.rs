//! Draws operations and groups them into pipelines.
//!
//! Keys come from one distribution and queue at their owners, as in a routing client. The first queue to fill is the
//! next pipeline, so a server gets the share of the load that its keys attract.

use violet_client::wire::item::key_of;

use super::super::codec::Kind;
use super::super::contents::{ABSENT, Contents};
use super::super::redis::master_of;
use super::{Operation, Workload};
use crate::routes::Routes;
use crate::values::Random;
use crate::workload::{Draw, KeyOrder};

/// A prime that scatters key ranks, so that popular keys are not neighbours in a server's files.
const RANK_STRIDE: u64 = 2_654_435_761;

/// Who owns a key.
pub enum Owners {
    /// Any server will do.
    Any,
    /// Its coordinator in a Violet cluster.
    Coordinators(Routes),
    /// One of this many Redis masters.
    Masters(usize),
}

pub struct Source {
    workload: Workload,
    pub owners: Owners,
    /// The owner of each stored key, and of each absent one. Empty if any server will do.
    tables: [Vec<u16>; 2],
    queues: Vec<Vec<Operation>>,
    /// Draws key ranks, unless keys are uniform.
    ranks: Option<Draw>,
    miss_percent: usize,
}

impl Source {
    pub fn new(workload: Workload, owners: Owners, servers: usize) -> Self {
        let tables = [owners.table(workload, 0), Vec::new()];
        Self { workload, owners, tables, queues: vec![Vec::new(); servers], ranks: None, miss_percent: 0 }
    }

    pub fn set_order(&mut self, order: KeyOrder) {
        self.ranks = (order != KeyOrder::Uniform).then(|| Draw::new(order, self.workload.keys as usize));
    }

    pub fn set_misses(&mut self, percent: usize) {
        self.miss_percent = percent;
        if 0 < percent {
            self.tables[1] = self.owners.table(self.workload, ABSENT);
        }
    }

    /// Mixes the keys of all owners in a pipeline.
    pub fn ignore_owners(&mut self) {
        (self.owners, self.tables) = (Owners::Any, Default::default());
    }

    pub fn owner(&self, key: u32) -> usize {
        let table = &self.tables[usize::from(Contents::is_absent(key))];
        table.get((key & !ABSENT) as usize).map_or(0, |&owner| owner.into())
    }

    /// Fills an empty pipeline, and returns the owner of its keys.
    pub fn fill(&mut self, pipeline: &mut Vec<Operation>, random: &mut Random) -> usize {
        loop {
            let operation = self.draw(random);
            let owner = self.owner(operation.key);
            let queue = &mut self.queues[owner];
            queue.push(operation);
            if self.workload.depth <= queue.len() {
                std::mem::swap(queue, pipeline);
                return owner;
            }
        }
    }

    pub fn draw(&mut self, random: &mut Random) -> Operation {
        let Workload { keys, get_percent, .. } = self.workload;
        let kind = if random.below(100) < get_percent as usize { Kind::Get } else { Kind::Put };
        let key = match &mut self.ranks {
            Some(ranks) => (ranks.next(random) as u64 * RANK_STRIDE % u64::from(keys)) as u32,
            None => random.below(keys as usize) as u32,
        };
        let is_miss = 0 < self.miss_percent && kind == Kind::Get && random.below(100) < self.miss_percent;
        Operation::new(kind, if is_miss { key | ABSENT } else { key })
    }
}

impl Owners {
    /// The owners of as many keys as the workload has, from the index `first`.
    fn table(&self, workload: Workload, first: u32) -> Vec<u16> {
        let (contents, mut name, mut random) = (workload.contents(), Vec::new(), Random::new(0));
        let owner = |index| {
            name.clear();
            contents.write_name(index, &mut name);
            match self {
                Self::Any | Self::Masters(1) => None,
                Self::Masters(count) => Some(master_of(&name, *count) as u16),
                Self::Coordinators(routes) => {
                    Some(routes.server(&key_of(&name).expect("names are valid"), true, &mut random) as u16)
                }
            }
        };
        (first..first + workload.keys).map_while(owner).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::Shape;
    use super::*;

    #[test]
    fn routed_pipelines_keep_the_skew_and_the_share_of_misses() {
        let workload = Workload {
            seed: 1,
            shape: Shape::Items,
            keys: 1_000,
            value_bytes: 100,
            get_percent: 90,
            clients: 1,
            depth: 16,
        };
        let mut source = Source::new(workload, Owners::Masters(3), 3);
        source.set_order(KeyOrder::Zipf { theta: 0.99 });
        source.set_misses(10);
        let (contents, mut random, mut all) = (workload.contents(), Random::new(1), Vec::new());
        for _ in 0..4_000 {
            let mut pipeline = Vec::new();
            let owner = source.fill(&mut pipeline, &mut random);
            assert_eq!(pipeline.len(), 16);
            for operation in pipeline {
                let mut name = Vec::new();
                contents.write_name(operation.key, &mut name);
                assert_eq!(master_of(&name, 3), owner);
                all.push(operation);
            }
        }
        let percent = |matches: fn(&&Operation) -> bool| {
            (100.0 * all.iter().filter(matches).count() as f64 / all.len() as f64).round()
        };
        assert_eq!(percent(|it| Contents::is_absent(it.key)), 9.0);
        assert_eq!(percent(|it| it.key & !ABSENT == 0), 13.0, "the hottest key");
        assert!(all.iter().all(|it| it.kind == Kind::Get || !Contents::is_absent(it.key)));
    }
}
