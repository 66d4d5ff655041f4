//! What differed between two profiles besides their stacks: settings, counters and load.
//!
//! A request costs less at a higher rate, because system calls and wakeups are shared, and less if it is shed. So costs
//! are compared only between equal loads that the nodes kept up with.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use violet_results::escape::markdown;
use violet_results::table::Table;
use violet_results::words;

use super::input::Input;

/// The higher rate may be this multiple of the lower one.
const RATE_RATIO_MAX: f64 = 1.1;
/// The shares of GETs may differ by this much.
const GET_SHARE_GAP_MAX: f64 = 0.1;
/// Nodes are overloaded if a larger share of their requests is shed, dropped or sent again.
const OVERLOAD_SHARE_MAX: f64 = 0.01;

/// `PROFILE.costs.json`, as `violet profile` writes it.
#[derive(Default, Deserialize)]
pub struct Costs {
    /// The size of the profile that it belongs to.
    pub profile_bytes: u64,
    /// The number of profiled nodes.
    pub nodes: u64,
    /// The requests of all nodes, including retries.
    pub requests_per_second: f64,
    /// `None` if the nodes were idle.
    pub cpu_us_per_request: Option<f64>,
    get_share: Option<f64>,
    overload_share: Option<f64>,
    #[serde(default)]
    per_request: BTreeMap<String, f64>,
    /// The settings that differ from their defaults; `None` if the nodes do not report them.
    settings: Option<BTreeMap<String, Setting>>,
}

#[derive(Deserialize)]
struct Setting {
    value: String,
    default: String,
}

impl Costs {
    fn overload(&self) -> Option<String> {
        let share =
            self.overload_share.filter(|it| OVERLOAD_SHARE_MAX < *it && self.cpu_us_per_request.is_some())?;
        Some(format!("{} of its requests were shed, dropped or sent again", words::percent(share)))
    }

    /// How the load differs from that of `after`, if it does.
    fn load_difference(&self, after: &Self) -> Option<String> {
        let (old, new) = (self.requests_per_second, after.requests_per_second);
        let get_shares = self.get_share.zip(after.get_share);
        if self.cpu_us_per_request.is_none() && after.cpu_us_per_request.is_none() {
            None
        } else if self.nodes != after.nodes {
            Some(format!("the loads differ: one has {} nodes, and the other {}", self.nodes, after.nodes))
        } else if RATE_RATIO_MAX * old.min(new) < old.max(new) {
            Some(format!(
                "the rates differ ({old:.0} and {new:.0} requests/s), and a request costs less at a higher rate"
            ))
        } else {
            let (old, new) = get_shares.filter(|(old, new)| GET_SHARE_GAP_MAX < (old - new).abs())?;
            Some(format!("the loads differ: {} and {} were GETs", words::percent(old), words::percent(new)))
        }
    }
}

/// Why the costs of two profiles cannot be compared, as a clause.
pub fn obstacle(pair: &[Input; 2]) -> Option<String> {
    let overload = |input: &Input| {
        let is_missed = input.meta.as_ref().is_some_and(|meta| !meta.result.offered_was_reached);
        let missed = is_missed.then(|| "the offered rate was not reached".to_owned());
        Some(format!(
            "{} was overloaded: {}",
            input.name,
            missed.or_else(|| input.costs.as_ref()?.overload())?
        ))
    };
    let load = |input: &Input| match &input.meta {
        Some(meta) => Some(Costs {
            nodes: meta.load.nodes as u64,
            requests_per_second: meta.load.rate_offered.into(),
            cpu_us_per_request: input.cpu_us_per_request,
            get_share: Some(meta.load.gets_percent as f64 / 100.0),
            ..Costs::default()
        }),
        None => input.costs.as_ref().map(|it| Costs { per_request: BTreeMap::new(), settings: None, ..*it }),
    };
    pair.iter().find_map(overload).or_else(|| load(&pair[0])?.load_difference(&load(&pair[1])?))
}

/// The changes of the settings and counters of two files of `violet profile`, in Markdown.
pub fn changes(before: &Costs, after: &Costs) -> String {
    let mut text = markdown(&changed_settings(before, after)) + "\n\n";
    let mut table = Table::new(&["per request", "before", "after", "change"], 1);
    for (name, old) in &before.per_request {
        if let Some(new) = after.per_request.get(name) {
            table.row(vec![
                markdown(name),
                format!("{old:.2}"),
                format!("{new:.2}"),
                format!("{:+.2}", new - old),
            ]);
        }
    }
    if !table.parts().1.is_empty() && [before, after].iter().all(|it| it.cpu_us_per_request.is_some()) {
        text += &format!("{}\n\n", table.text());
    }
    text
}

fn changed_settings(before: &Costs, after: &Costs) -> String {
    let Some((old, new)) = before.settings.as_ref().zip(after.settings.as_ref()) else {
        return "The settings of one side are unknown.".to_owned();
    };
    let change = |name: &String| {
        let default = &old.get(name).or(new.get(name))?.default;
        let [old, new] =
            [old, new].map(|side| match side.get(name).map_or(default, |it| &it.value).as_str() {
                "" => "none",
                value => value,
            });
        (old != new).then(|| format!("{name} from {old} to {new}"))
    };
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    match &names.into_iter().filter_map(change).collect::<Vec<_>>()[..] {
        [] => "No setting changed.".to_owned(),
        changes => format!("Changed settings: {}.", changes.join("; ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flame::stacks::Stacks;

    fn costs(change: serde_json::Value) -> Costs {
        let mut all = serde_json::json!({
            "profile_bytes": 0, "nodes": 1, "requests_per_second": 1000.0, "cpu_us_per_request": 9.0,
            "get_share": 0.5, "overload_share": 0.0, "per_request": {"wakeups": 1.0}, "settings": {},
        });
        all.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        serde_json::from_value(all).unwrap()
    }

    #[test]
    fn only_equal_loads_without_overload_are_compared() {
        let check = |name: &str, value: f64| {
            let value = if name == "nodes" { (value as u64).into() } else { serde_json::Value::from(value) };
            let pair =
                [costs(serde_json::json!({})), costs(serde_json::json!({ name: value }))].map(|costs| {
                    Input {
                        name: "b".into(),
                        about: String::new(),
                        meta: None,
                        cpu_us_per_request: costs.cpu_us_per_request,
                        costs: Some(costs),
                        is_graph: false,
                        stacks: Stacks::default(),
                    }
                });
            obstacle(&pair).unwrap_or_default()
        };
        for (name, within, beyond, reason) in [
            ("requests_per_second", 1_090.0, 1_110.0, "the rates differ"),
            ("requests_per_second", 910.0, 900.0, "the rates differ"),
            ("get_share", 0.59, 0.61, "were GETs"),
            ("overload_share", 0.009, 0.011, "b was overloaded"),
            ("nodes", 1.0, 2.0, "the other 2"),
        ] {
            assert_eq!(check(name, within), "");
            assert!(check(name, beyond).contains(reason), "{name}");
        }
    }

    #[test]
    fn a_setting_that_one_side_lacks_has_its_default_there() {
        let after = costs(serde_json::json!({
            "settings": {"workers": {"value": "4", "default": "auto"}}, "per_request": {"wakeups": 2.5},
        }));
        let text = changes(&costs(serde_json::json!({})), &after);
        assert!(
            text.starts_with("Changed settings: workers from auto to 4.") && text.contains("+1.50"),
            "{text}"
        );
        assert!(changes(&after, &after).starts_with("No setting changed."));
    }
}
