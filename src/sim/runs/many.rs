//! Many seeds, several at once: each run is one thread's from its beginning to its end, and nothing is
//! shared between runs. [`run_many`] hands them on in the order of their seeds, whichever is done first, so what is
//! printed and summed up does not depend on the number of threads.

use crate::report::Summary;
use crate::runs::swarm::{self, Options, Run};
use parking_lot::Mutex;
use std::any::Any;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, mpsc};
use std::thread;

/// Runs `count` seeds from the first on, hands each run to `show`, and sums up.
pub fn run_many(options: &Options, count: u64, threads: NonZeroUsize, mut show: impl FnMut(&Run)) -> Summary {
    let count = count.min(u64::MAX - options.seed);
    let first = options.clone();
    let runs =
        start((0..count).map(move |number| Options { seed: first.seed + number, ..first.clone() }), threads);
    let mut summary = Summary::default();
    let mut fast_path = BTreeMap::new();
    for (_, run) in runs {
        fast_path.insert(run.seed - options.seed, run);
        while let Some(run) = fast_path.remove(&summary.runs) {
            summary.add(&run);
            show(&run);
        }
    }
    summary
}

/// Runs all of them, and hands on each as soon as it is done. No caller waits for the threads: they end after their
/// last run, or with the process.
pub fn start(
    all: impl Iterator<Item = Options> + Send + 'static,
    threads: NonZeroUsize,
) -> impl Iterator<Item = (Options, Run)> {
    let (done, runs) = mpsc::channel();
    let waiting = Arc::new(Mutex::new(all));
    for _ in 0..threads.get() {
        let (done, waiting) = (done.clone(), Arc::clone(&waiting));
        let next = move || waiting.lock().next();
        thread::spawn(move || {
            for options in std::iter::from_fn(next) {
                let run = run_to_its_end(&options, swarm::run);
                if done.send((options, run)).is_err() {
                    return;
                }
            }
        });
    }
    runs.into_iter()
}

/// A run that panics has failed; the others go on.
fn run_to_its_end(options: &Options, run: impl Fn(&Options) -> Run) -> Run {
    catch_panic(|| run(options)).unwrap_or_else(|message| swarm::panicked(options, message))
}

/// The result of some work, or the message of its panic.
pub(crate) fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    panic::catch_unwind(AssertUnwindSafe(work)).map_err(|cause| words_of(cause.as_ref()))
}

fn words_of(cause: &(dyn Any + Send)) -> String {
    let fixed = cause.downcast_ref::<&str>().map(|words| (*words).to_owned());
    fixed.or_else(|| cause.downcast_ref().cloned()).unwrap_or_else(|| "no panic message".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{command, report};

    #[test]
    fn a_run_that_panics_has_failed_and_can_be_repeated() {
        let line = "sim --seed 9 --nodes 5-30 --profile pauses";
        let matches = command::command().try_get_matches_from(line.split(' ')).expect("a command line");
        let options = command::request(&matches, None).options;
        let run = run_to_its_end(&options, |options| panic!("seed {} is bad", options.seed));
        let story = report::story_of(&run, &options);
        let repeat = format!("violet sim --seed 9 --seconds 10 --nodes {} --profile pauses\n", run.nodes);
        assert!(story.contains(&repeat), "{story}");
        assert!(story.contains("nothing panics: seed 9 is bad"), "{story}");
    }
}
