//! Draws the [compound faults](crate::faults::compound) of a script, with writes and reads at each of their stages.

use super::{AGED_MS, Drawing, Kind, Step, Stop};
use crate::faults::compound::{STALLS_MS, lossy_links, shuffle};

/// A script has at most one of these.
pub(super) const KINDS: [Kind; 4] =
    [Drawing::reshape, Drawing::lose_heavily, Drawing::stall_behind_cut, Drawing::stop_in_turn];

impl Drawing {
    /// A network partition takes several shapes, with no time to recover between them.
    fn reshape(&mut self, first: usize) {
        for node in [first, self.node(), self.node()] {
            self.cut(node);
            self.wait();
            self.write_and_read();
        }
    }

    fn lose_heavily(&mut self, node: usize) {
        let (from, to, percent) = lossy_links(node, self.nodes + 1, &mut self.rng);
        self.steps.extend([Step::Heal, Step::Lose { from, to, percent }]);
        for _ in 0..3 {
            self.wait();
            self.write_and_read();
        }
    }

    /// A node that is cut off stalls with a read in its queue, shortly before its lease ends.
    fn stall_behind_cut(&mut self, node: usize) {
        self.cut(node);
        let (ms, stall_ms) = (self.rng.below(1_000), self.pick(&STALLS_MS));
        self.steps.extend([Step::Run { ms }, Step::Stall { node, ms: stall_ms }, Step::Read(node)]);
        self.write_and_read();
    }

    /// All nodes stop in one order while the others take writes, and start in another.
    fn stop_in_turn(&mut self, _: usize) {
        let mut order: Vec<usize> = (0..=self.nodes).collect();
        shuffle(&mut order, &mut self.rng);
        for &node in &order {
            let how = self.pick(&[Stop::Terminate, Stop::Terminate, Stop::Crash, Stop::Power]);
            let ms = self.pick(&[20, 2_000, 2_000]);
            self.steps.extend([Step::Stop(node, how), Step::Run { ms }]);
            self.write(1);
        }
        shuffle(&mut order, &mut self.rng);
        for node in order {
            let ms = self.pick(&[200, 3_000, AGED_MS]);
            self.steps.extend([Step::Return(node), Step::Run { ms }, Step::Read(node)]);
        }
    }

    fn write_and_read(&mut self) {
        self.write(1);
        self.steps.extend((0..=self.nodes).map(Step::Read));
    }
}
