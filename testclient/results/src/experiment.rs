//! The identity of an experiment. Measurements may be merged only if theirs are equal.

use std::collections::{BTreeMap, BTreeSet};

use crate::result::{Loop, Phase, RunResult};
use crate::words;

/// The recorded conditions of a measurement, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Experiment(BTreeMap<String, String>);

impl Experiment {
    /// A run's plan, settings and test client version.
    pub fn of(result: &RunResult) -> Self {
        let settings = result.settings.iter().filter(|(_, value)| !value.is_empty());
        Self(settings.map(|(name, value)| (name.clone(), value.clone())).collect())
            .with("plan", &result.name)
            .with("test client", &result.version)
    }

    /// Adds the parameters of one of the run's loads.
    #[must_use]
    pub fn with_load(self, phase: &Phase) -> Self {
        // A rounded rate would make different loads equal.
        let timing = match phase.timing {
            Loop::Open { rate, arrivals } => format!("{rate}/s {arrivals:?}").to_lowercase(),
            Loop::Closed { .. } => words::brief_timing(&phase.timing),
        };
        self.with("load", &phase.group)
            .with("timing", timing)
            .with("servers", phase.servers)
            .with("format", &phase.format)
            .with("batch", phase.batch)
    }

    /// Adds a condition that results do not record, such as a node setting or the network.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.0.insert(name.to_owned(), value.to_string());
        self
    }

    /// Drops a condition that is meant to vary.
    #[must_use]
    pub fn without(mut self, name: &str) -> Self {
        self.0.remove(name);
        self
    }

    /// All conditions, by name.
    pub fn conditions(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    /// The value of a condition, if it was recorded.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The names of the conditions that differ from those of `other`.
    pub fn differences(&self, other: &Self) -> BTreeSet<String> {
        let names = self.0.keys().chain(other.0.keys());
        names.filter(|name| self.value(name) != other.value(name)).cloned().collect()
    }

    /// The conditions that distinguish it from any of `others`, such as `write-rule=one`. Empty if there are none.
    pub fn label<'a>(&self, others: impl IntoIterator<Item = &'a Self>) -> String {
        let names: BTreeSet<String> = others.into_iter().flat_map(|other| self.differences(other)).collect();
        let condition = |name: &String| match self.value(name) {
            Some(value) => format!("{name}={value}"),
            None => format!("{name}=default"),
        };
        names.iter().map(condition).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake;

    #[test]
    fn a_label_names_only_what_differs() {
        let changed = |change: fn(&mut RunResult)| {
            let mut result = fake::result(vec![fake::phase(100.0, 100, 0)]);
            change(&mut result);
            Experiment::of(&result).with_load(&result.phases[0])
        };
        let base = changed(|_| {});
        let label = |change| changed(change).label([&base]);
        assert_eq!(label(|result| result.seed = 9), "");
        assert_eq!(label(|result| result.version = "2".into()), "test client=2");
        assert_eq!(label(|result| result.settings = [("keys".into(), "5".into())].into()), "keys=5");
        assert_eq!(label(|result| result.phases[0] = fake::phase(100.1, 1, 0)), "timing=100.1/s constant");
        assert_eq!(base.label([&base.clone().with("write-rule", "one")]), "write-rule=default");
    }
}
