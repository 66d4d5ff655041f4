//! Describes the load generator's host for result files.

use std::thread;

use violet_measure::machine::{self, Ticks, read};
use violet_results::result::Machine;

/// This machine, before a run.
pub fn this_machine() -> Machine {
    let os = read("/proc/sys/kernel/ostype");
    Machine {
        host: read("/proc/sys/kernel/hostname"),
        processor: machine::cpu_model().unwrap_or(std::env::consts::ARCH.to_owned()),
        processors: thread::available_parallelism().map_or(1, usize::from),
        system: match os.is_empty() {
            true => std::env::consts::OS.to_owned(),
            false => format!("{os} {}", machine::kernel_release()),
        },
        load_average_before: machine::load_average(),
        load_average_after: None,
        steal_share: None,
    }
}

/// Records the final load average, and the CPU steal since the sample `before`.
pub fn after(machine: &mut Machine, before: Option<Ticks>) {
    machine.load_average_after = machine::load_average();
    machine.steal_share = Ticks::steal_share(before, Ticks::now());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_described() {
        let mut machine = this_machine();
        assert!(!machine.host.is_empty() && !machine.processor.is_empty() && 0 < machine.processors);
        after(&mut machine, Ticks::now());
        assert!(machine.steal_share.is_none_or(|share| (0.0..=1.0).contains(&share)));
    }
}
