//! Tracks the processes that may hold a load's records, to tell whether restarts and failures can have lost one.
//!
//! A process that ends loses its log buffer, or all records if it has no data directory. A node names its process
//! generation in the handshake. A record is safe if fewer nodes were interrupted than it had copies.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use violet_client::members::Generation;

/// One run of a node.
pub type Process = (SocketAddr, Generation);

/// The processes that have answered, and the fewest copies that any record got.
#[derive(Default)]
pub struct Holders {
    processes: BTreeSet<Process>,
    copies_min: Option<usize>,
}

/// Nodes that have restarted or gone down.
pub struct Interruption {
    /// Text for a message that names the interrupted nodes.
    pub cause: String,
    pub may_have_lost_records: bool,
}

impl Holders {
    pub fn note_process(&mut self, process: Process) {
        self.processes.insert(process);
    }

    pub fn note_copies(&mut self, copies: usize) {
        self.copies_min = Some(self.copies_min.map_or(copies, |known| known.min(copies)));
    }

    /// Finds the nodes that restarted or went down. `survivors` are the processes that confirmed their logs at the end.
    pub fn interruption(&self, survivors: &BTreeSet<Process>) -> Option<Interruption> {
        let copies = self.copies_min?;
        let mut nodes =
            Vec::from_iter(self.processes.difference(survivors).map(|(node, _)| node.to_string()));
        nodes.dedup();
        (!nodes.is_empty()).then(|| Interruption {
            cause: format!("{} restarted or went down", nodes.join(", ")),
            may_have_lost_records: copies <= nodes.len(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_in_doubt_once_as_many_nodes_are_interrupted_as_one_had_copies() {
        let process = |&(port, generation): &(u16, u64)| (([127, 0, 0, 1], port).into(), generation);
        let check = |seen: &[_], survivors: &[_]| {
            let mut holders = Holders { processes: seen.iter().map(process).collect(), copies_min: None };
            [3, 2, 3].into_iter().for_each(|copies| holders.note_copies(copies));
            holders.interruption(&survivors.iter().map(process).collect()).map(|it| it.may_have_lost_records)
        };
        assert_eq!(check(&[(1, 1), (2, 1)], &[(1, 1), (2, 1), (3, 1)]), None);
        assert_eq!(check(&[(1, 1), (1, 2), (2, 1)], &[(1, 3), (2, 1)]), Some(false));
        assert_eq!(check(&[(1, 1), (2, 1), (3, 1)], &[(1, 2), (3, 1)]), Some(true));
    }
}
