//! The active link rules: initial settings, later changes, and cuts.
//!
//! Each link caches its settings, and scans the rules only after they have changed, not for every packet.

use crate::error::Error;
use crate::link::Link;
use crate::roster::{Endpoint, EndpointSet};
use crate::settings::{Change, Settings};
use std::collections::BTreeMap;

/// The maximum number of active changes.
pub(crate) const CHANGES_MAX: usize = 10_000;

#[derive(Debug)]
struct Rule {
    from: EndpointSet,
    to: EndpointSet,
    change: Change,
}

#[derive(Debug)]
pub(crate) struct Rules {
    base: Settings,
    /// Initial settings of single links, which replace `base`.
    laid: BTreeMap<(Endpoint, Endpoint), Settings>,
    changes: Vec<Rule>,
    delay_scale: f64,
    cuts: Vec<(EndpointSet, EndpointSet)>,
    /// Incremented by every modification, to invalidate the links' cached settings.
    revision: u64,
}

impl Rules {
    pub(crate) fn new(base: Settings) -> Self {
        let (laid, changes, cuts) = (BTreeMap::new(), Vec::new(), Vec::new());
        // New links have revision 0, so they are refreshed on first use.
        Self { base, laid, changes, delay_scale: 1.0, cuts, revision: 1 }
    }

    /// Recomputes a link's cached settings and cut state if the rules have changed.
    pub(crate) fn refresh(&self, link: &mut Link, from: Endpoint, to: Endpoint) {
        if link.revision == self.revision {
            return;
        }
        let mut settings = *self.laid.get(&(from, to)).unwrap_or(&self.base);
        let meant = self.changes.iter().filter(|rule| rule.from.contains(from) && rule.to.contains(to));
        meant.for_each(|rule| settings.apply(&rule.change));
        settings.delay = settings.delay.mul_f64(self.delay_scale);
        link.adopt(settings);
        link.is_cut = self.is_cut(from, to);
        link.revision = self.revision;
    }

    /// Whether the link from `from` to `to` is cut. An endpoint's loopback traffic never is.
    pub(crate) fn is_cut(&self, from: Endpoint, to: Endpoint) -> bool {
        from != to && self.cuts.iter().any(|(some, others)| some.contains(from) && others.contains(to))
    }

    /// The active changes, delay scale and cuts, as commands that would reproduce them.
    pub(crate) fn in_force(&self) -> Vec<String> {
        let change = |Rule { from, to, change }: &Rule| format!("set {from} {to} {change}");
        let mut commands: Vec<String> = self.changes.iter().map(change).collect();
        if self.delay_scale != 1.0 {
            commands.push(format!("scale rtt {}", self.delay_scale));
        }
        commands.extend(self.cuts.iter().map(|(from, to)| format!("oneway {from} to {to}")));
        commands
    }

    pub(crate) fn base(&self) -> Settings {
        self.base
    }

    pub(crate) fn set_base(&mut self, base: Settings) {
        self.base = base;
        self.revision += 1;
    }

    pub(crate) fn lay(&mut self, from: Endpoint, to: Endpoint, settings: Settings) {
        self.laid.insert((from, to), settings);
        self.revision += 1;
    }

    pub(crate) fn change(
        &mut self,
        from: &EndpointSet,
        to: &EndpointSet,
        change: &Change,
    ) -> Result<(), Error> {
        let is_replaced = |rule: &Rule| rule.from == *from && rule.to == *to && change.covers(&rule.change);
        self.changes.retain(|rule| !is_replaced(rule));
        self.revision += 1;
        if CHANGES_MAX <= self.changes.len() {
            return Err(Error::TooManyChanges(CHANGES_MAX));
        }
        self.changes.push(Rule { from: from.clone(), to: to.clone(), change: change.clone() });
        Ok(())
    }

    pub(crate) fn scale_delays(&mut self, factor: f64) {
        self.delay_scale = factor;
        self.revision += 1;
    }

    pub(crate) fn reset(&mut self) {
        self.changes.clear();
        self.delay_scale = 1.0;
        self.revision += 1;
    }

    pub(crate) fn cut(&mut self, from: &EndpointSet, to: &EndpointSet) {
        let cut = (from.clone(), to.clone());
        if !self.cuts.contains(&cut) {
            self.cuts.push(cut);
            self.revision += 1;
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
        self.revision += 1;
    }
}
