//! Counts the exceptions that reads have needed, in one script and over many.

use super::{Exception, NO_REVIVAL, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

/// The exceptions that one script has used.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// How many reads have needed each.
    pub reads: BTreeMap<Exception, usize>,
    /// If a read at rest has returned a value that a delete or an expired item had replaced, the exceptions that allowed it.
    pub revived_by: Option<BTreeSet<Exception>>,
}

impl Usage {
    /// Takes in the verdict on a read.
    pub fn note(&mut self, verdict: &Verdict) {
        verdict.used.iter().for_each(|used| *self.reads.entry(*used).or_default() += 1);
        // A delete that has found nothing and stored nothing has replaced no value.
        if verdict.claim == NO_REVIVAL && verdict.used != [Exception::NoTombstone] {
            self.revived_by.get_or_insert_default().extend(&verdict.used);
        }
    }
}

/// The sum over many scripts. Its counters have names, so that a [record](crate::report::record) can store them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsageTotals(pub BTreeMap<String, usize>);

impl UsageTotals {
    /// Those of one script. Revivals count only if it `is_short` of memory in the default mode.
    #[must_use]
    pub fn of_script(usage: &Usage, is_short: bool) -> Self {
        let mut counters = BTreeMap::from([("scripts".into(), 1), ("short".into(), usize::from(is_short))]);
        for (exception, reads) in &usage.reads {
            let name = exception.name();
            counters.extend([(format!("{name}.reads"), *reads), (format!("{name}.scripts"), 1)]);
        }
        if let Some(causes) = usage.revived_by.as_ref().filter(|_| is_short) {
            counters.insert("revived".into(), 1);
            counters.extend(causes.iter().map(|it| (format!("{}.revived", it.name()), 1)));
        }
        Self(counters)
    }

    /// Adds those of further scripts.
    pub fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(name, count)| *self.0.entry(name.clone()).or_default() += count);
    }

    fn count(&self, name: &str) -> usize {
        self.0.get(name).copied().unwrap_or(0)
    }
}

/// Whole lines, or nothing if there were no scripts.
impl Display for UsageTotals {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let [scripts, short, revived] = ["scripts", "short", "revived"].map(|name| self.count(name));
        if scripts == 0 {
            return Ok(());
        }
        let mut causes = String::new();
        for name in Exception::ALL.iter().rev().map(|it| it.name()) {
            let [reads, users, revivals] =
                ["reads", "scripts", "revived"].map(|it| self.count(&format!("{name}.{it}")));
            if 0 < reads {
                writeln!(f, "exception {name}: used by {reads} reads in {users} of {scripts} scripts")?;
            }
            causes.extend((0 < revivals).then(|| format!(", {revivals} {name}")));
        }
        let percent = 100.0 * revived as f64 / short.max(1) as f64;
        writeln!(
            f,
            "revivals: {revived} of {short} default-mode scripts with short memory ({percent:.1}%){causes}"
        )
    }
}
