//! What all benchmarks share: the warm-up, interleaved rounds, and medians over the rounds.
//!
//! A machine's speed drifts, so each round measures every subject, and ratios are taken within a round.

use std::io;
use std::time::{Duration, Instant};

use anyhow::Result;
use violet_results::statistics::Estimate;

use super::load::{Stream, Tally};

/// Samples every member of every group once per round, after a warm-up round 0 whose samples are discarded.
/// The groups keep their order; within a group, each round starts one member later.
///
/// # Errors
/// The first error of `take`.
pub fn interleave<T, I: IntoIterator>(
    rounds: u32,
    groups: &mut [impl AsMut<[T]>],
    mut take: impl FnMut(&mut T, u32) -> Result<I>,
) -> Result<Vec<I::Item>> {
    let mut samples = Vec::new();
    for round in 0..=rounds {
        for group in groups.iter_mut().map(AsMut::as_mut) {
            for turn in 0..group.len() {
                let taken = take(&mut group[(turn + round as usize) % group.len()], round)?;
                samples.extend(taken.into_iter().filter(|_| 0 < round));
            }
        }
    }
    Ok(samples)
}

/// How long the parts of a sample take.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// The unmeasured time at the start.
    pub warm_up: Duration,
    /// The measured time after the warm-up.
    pub measured: Duration,
}

impl Times {
    /// The usual warm-up: a sixth of the measured time.
    pub fn of(measured: Duration) -> Self {
        Self { warm_up: measured / 6, measured }
    }

    /// Warms up, measures and drains a load. `read` is called at both ends of the measured time.
    ///
    /// # Errors
    /// If a socket fails.
    pub fn measure<T>(self, stream: &mut dyn Stream, read: impl Fn() -> T) -> io::Result<Measured<T>> {
        stream.run(self.warm_up)?;
        stream.tally().begin_measuring();
        let (before, begun) = (read(), Instant::now());
        stream.run(self.measured)?;
        let (elapsed, after) = (begun.elapsed(), read());
        let mut tally = stream.tally().clone();
        // Replies that arrive while draining are too late for the rate, but failures still count.
        stream.drain()?;
        (tally.lost, tally.wrong) = (stream.tally().lost, stream.tally().wrong);
        Ok(Measured { tally, elapsed, before, after })
    }
}

/// The result of [`Times::measure`].
#[derive(Debug)]
pub struct Measured<T> {
    /// What the load counted.
    pub tally: Tally,
    /// The actual measured time.
    pub elapsed: Duration,
    /// The result of `read` at the start of the measured time.
    pub before: T,
    /// The result of `read` at the end of the measured time.
    pub after: T,
}

/// The samples of one table row, in the order of the rounds.
#[derive(Debug)]
pub struct Series<'a, S>(pub Vec<&'a S>);

impl<'a, S> Series<'a, S> {
    /// The samples that match.
    pub fn of(samples: &'a [S], matches: impl Fn(&S) -> bool) -> Self {
        Self(samples.iter().filter(|sample| matches(sample)).collect())
    }

    /// The median of a figure, with its confidence interval.
    pub fn estimate(&self, figure: impl Fn(&S) -> f64) -> Option<Estimate> {
        Estimate::of(&self.0.iter().copied().map(figure).collect::<Vec<_>>())
    }

    /// The median of a figure as a table cell.
    pub fn median(&self, figure: impl Fn(&S) -> f64, digits: usize) -> String {
        let [median, _] = estimate_cells(self.estimate(figure), digits);
        median
    }

    /// The sum of a count as a table cell.
    pub fn total(&self, count: impl Fn(&S) -> u64) -> String {
        self.0.iter().copied().map(count).sum::<u64>().to_string()
    }
}

/// A median and its interval as two table cells.
pub fn estimate_cells(estimate: Option<Estimate>, digits: usize) -> [String; 2] {
    match estimate {
        Some(Estimate { median, low, high, .. }) => {
            [format!("{median:.digits$}"), format!("{low:.digits$}..{high:.digits$}")]
        }
        None => ["-", "-"].map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_rotate_and_the_warm_up_round_is_discarded() {
        let mut order = String::new();
        let samples = interleave(2, &mut [vec!['a', 'b', 'c'], vec![], vec!['x', 'y']], |name, round| {
            order.push(*name);
            Ok([round])
        });
        assert_eq!(order, "abcxybcayxcabxy");
        assert_eq!(samples.unwrap(), [[1; 5], [2; 5]].concat());
    }

    /// Gets one correct and one wrong reply in every run.
    struct HalfWrong(Tally);

    impl Stream for HalfWrong {
        fn run(&mut self, _: Duration) -> io::Result<()> {
            self.0.answer(1);
            self.0.wrong += 1;
            Ok(())
        }

        fn drain(&mut self) -> io::Result<()> {
            Ok(())
        }

        fn tally(&mut self) -> &mut Tally {
            &mut self.0
        }
    }

    #[test]
    fn only_the_wrong_replies_of_the_warm_up_count() {
        let tally = Times::of(Duration::ZERO).measure(&mut HalfWrong(Tally::new()), || ()).unwrap().tally;
        assert_eq!((tally.answered, tally.wrong), (1, 2));
    }
}
