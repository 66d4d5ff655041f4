//! Says when a profile cannot be trusted: it has too few samples, or its frames lack symbols.

use super::names;
use super::stacks::Stacks;

/// A profile with fewer samples gets a warning, as in the nodes' own profiler.
const SAMPLES_MIN: u64 = 200;
/// The tolerated fraction of samples with a frame that has no symbol.
pub const UNKNOWN_SHARE_MAX: f64 = 0.02;

/// The warnings about a profile, each with advice. `samples` includes any that were pruned from `stacks`.
pub fn of(stacks: &Stacks, samples: u64) -> Vec<String> {
    few_samples(samples).into_iter().chain(missing_symbols(stacks)).collect()
}

/// Prints a profile's warnings on stderr.
pub fn print(name: &str, warnings: &[String]) {
    for warning in warnings {
        eprintln!("violet-testclient: warning: {name}: {warning}");
    }
}

fn few_samples(samples: u64) -> Option<String> {
    (samples < SAMPLES_MIN).then(|| {
        format!(
            "Too few samples: {samples} of the {SAMPLES_MIN} needed. Sample for longer, or under more load."
        )
    })
}

fn missing_symbols(stacks: &Stacks) -> Option<String> {
    let percent = 100.0 * Some(stacks.unknown_share()).filter(|share| UNKNOWN_SHARE_MAX < *share)?;
    let unknown = stacks.by_frame().into_iter().filter(|(name, _)| names::lacks_symbol(name));
    let (name, _) = unknown.max_by_key(|(name, weight)| (weight.with_callees, *name))?;
    Some(format!(
        "Missing symbols: {percent:.0} % of the samples have unnamed frames, such as {name}. Profile a build that is not stripped."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unnamed_frames_get_a_warning_above_their_limit() {
        let warns = |frame: &str, samples: u64| {
            let stacks = Stacks::parse(&format!("t;{frame};send {samples}\nt;f {}\n", 1_000 - samples));
            of(&stacks.unwrap(), SAMPLES_MIN).iter().any(|warning| warning.contains(frame))
        };
        for frame in ["[violet]", "[violet-0.4]", "[unknown]", "[unknown]_[k]", "0x55d0c0de"] {
            assert!(warns(frame, 21) && !warns(frame, 20), "{frame}");
        }
        for frame in ["[libc.so.6]", "[vdso]", "udp_sendmsg_[k]", "[T]::sort"] {
            assert!(!warns(frame, 900), "{frame}");
        }
    }
}
