//! Repeats a measurement that the host has disturbed. The choice of a run never depends on its figure or goal.

/// The share of the CPU time that the hypervisor may take.
pub const STEAL_SHARE_MAX: f64 = 0.05;
/// The limit of a ratio's interquartile range, relative to its median.
const SPREAD_MAX: f64 = 0.25;
const REPEATS_MAX: usize = 2;

/// The signs of a disturbed run. Each is `None` if it is unknown or does not matter.
#[derive(Clone, Copy, Debug, Default)]
pub struct Noise {
    pub steal_share: Option<f64>,
    pub spread: Option<f64>,
}

impl Noise {
    /// The name, value and limit of each sign that is above its limit.
    fn excesses(self) -> impl Iterator<Item = (&'static str, f64, f64)> {
        [("busy host: steal", self.steal_share, STEAL_SHARE_MAX), ("spread", self.spread, SPREAD_MAX)]
            .into_iter()
            .filter_map(|(name, share, limit)| Some((name, share.filter(|share| limit < *share)?, limit)))
    }

    pub fn is_quiet(self) -> bool {
        self.excesses().next().is_none()
    }

    fn level(self) -> f64 {
        self.excesses().map(|(_, share, limit)| share / limit).sum()
    }

    /// The notes on a row that was measured `runs` times.
    pub fn notes(self, runs: usize) -> impl Iterator<Item = String> {
        let excesses = self.excesses().map(|(name, share, _)| format!("{name} {:.0} %", share * 100.0));
        excesses.chain((1 < runs).then(|| format!("{runs} runs")))
    }
}

/// Returns the first quiet run or else the quietest, and the number of runs. `noise_of` must call a failed run quiet,
/// so that no repeat hides the failure.
pub fn quietest<T>(mut measure: impl FnMut() -> T, noise_of: impl Fn(&T) -> Noise) -> (T, usize) {
    let (mut best, mut runs) = (measure(), 1);
    while runs <= REPEATS_MAX && !noise_of(&best).is_quiet() {
        let next = measure();
        runs += 1;
        if noise_of(&next).level() < noise_of(&best).level() {
            best = next;
        }
    }
    (best, runs)
}

/// The interquartile range of the finite figures, relative to their median.
pub fn spread(figures: &[f64]) -> f64 {
    let mut sorted: Vec<f64> = figures.iter().copied().filter(|figure| figure.is_finite()).collect();
    sorted.sort_by(f64::total_cmp);
    let Some(last) = sorted.len().checked_sub(1) else { return 0.0 };
    let [lower, median, upper] = [0.25, 0.5, 0.75].map(|share| {
        let at: f64 = share * last as f64;
        let (below, above) = (sorted[at.floor() as usize], sorted[at.ceil() as usize]);
        below + (above - below) * at.fract()
    });
    if median == 0.0 { 0.0 } else { (upper - lower) / median.abs() }
}
