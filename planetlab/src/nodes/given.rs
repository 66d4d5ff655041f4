//! The node settings of `--set`, `--gossip` and `--locked`. They are saved, so that a restarted node matches the others, and
//! so that changing one setting changes no other.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::ArgMatches;
use violet_base::config::Setting;

use super::{Action, OWN_SETTINGS, keeper};
use crate::files;
use crate::inventory::local_dir;

/// What `--locked` sets, as `violet print config --locked` does.
pub(super) const LOCKED_SETTINGS: [(&str, &str); 2] = [("admin-commands", "key"), ("verify-source", "on")];

/// The file in the local directory that stores them.
const FILE: &str = "settings.json";

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Given {
    pub settings: BTreeMap<String, String>,
    #[serde(default)]
    pub locked: bool,
}

impl Given {
    /// The saved settings with the changes of the options. A start of all hosts keeps `--locked` only if it has the flag.
    pub fn of(matches: &ArgMatches, action: Action) -> Result<Self> {
        let mut given = Self::read(&local_dir(matches))?;
        given.locked &= action == Action::Restart || matches.contains_id("only");
        if matches.get_flag("locked") {
            given.locked = true;
            given.settings.retain(|name, _| LOCKED_SETTINGS.iter().all(|(locked, _)| locked != name));
        }
        for name in matches.get_many::<String>("unset").into_iter().flatten() {
            if given.settings.remove(name).is_none() {
                Setting::named(name).with_context(|| format!("--unset {name}"))?;
            }
        }
        for text in matches.get_many::<String>("set").into_iter().flatten() {
            let (name, value) = split("--set", text)?;
            given.settings.insert(name.into(), value.into());
        }
        given.settings.extend(matches.get_one::<String>("gossip").map(|it| ("gossip".into(), it.clone())));
        Ok(given)
    }

    /// Saves the options for later starts.
    pub fn keep(&self, dir: &Path) -> Result<()> {
        keeper::write_private(&dir.join(FILE), &serde_json::to_vec(self)?)
    }

    /// The saved options, if there are any.
    pub fn read(dir: &Path) -> Result<Self> {
        let file = dir.join(FILE);
        if file.exists() { files::read_json(&file) } else { Ok(Self::default()) }
    }
}

/// Splits the `name=value` of a flag that changes a node setting.
///
/// # Errors
/// It has another form, or the testbed derives that setting.
pub fn split<'a>(flag: &str, text: &'a str) -> Result<(&'a str, &'a str)> {
    let (name, value) = text
        .split_once('=')
        .filter(|(name, _)| !name.is_empty())
        .with_context(|| format!("{flag}: '{text}' is not allowed; allowed: name=value"))?;
    ensure!(
        !OWN_SETTINGS.contains(&name),
        "{flag} {name}: cannot be set here; the testbed derives it from the inventory"
    );
    Ok((name, value))
}
