//! Loads a node's settings from this process's command line, environment and file system.

use super::{address, home};
use crate::Failure;
use clap::ArgMatches;
use std::cell::Cell;
use std::env::VarError;
use std::path::{Path, PathBuf};
use violet_base::config::{Config, SETTINGS, Setting};
use violet_cli_support::{text, words};

/// Longest file of settings, and longest script or scenario.
pub const TEXT_BYTES_MAX: usize = 4 << 20;
/// Where systemd puts the unit's copies of the secrets.
const CREDENTIALS: &str = "/run/credentials/violet.service";

/// Loads the settings of `violet serve`. If the host name of `advertise` or `--index` does not resolve, it returns the reason
/// as well, and the node's address is not valid.
pub fn load(matches: &ArgMatches) -> Result<(Config, Option<String>), Failure> {
    let path = matches.get_one::<PathBuf>("config");
    let text = path.map(|path| text::read(path, TEXT_BYTES_MAX)).transpose();
    let text = text.map_err(|reason| Failure::ConfigFile { reason })?;
    let file = path.map(PathBuf::as_path).zip(text.as_deref());
    // Do not ignore an unreadable variable: the default may be the wrong key or address.
    let is_unreadable =
        |setting: &&Setting| matches!(std::env::var(setting.env()), Err(VarError::NotUnicode(_)));
    if let Some(setting) = SETTINGS.iter().find(is_unreadable) {
        return Err(Failure::NonUtf8Variable(setting.env()));
    }
    let environment = |name: &str| std::env::var(name).ok();
    let flag = |name: &str| matches.get_one::<String>(name).cloned();
    let unresolved = Cell::new(None);
    let resolve_or_defer = |setting: &Setting, value: &str| match resolve(setting, value) {
        Err(why) if setting.name == "advertise" => {
            unresolved.set(Some(format!("advertise: {value}: {why}")));
            Ok(String::new())
        }
        Ok(value) if matches.get_flag("check") && setting.is_path() => Ok(credential_source(value, path)),
        result => result,
    };
    let mut config = Config::load_resolving(file, environment, flag, resolve_or_defer)?;
    if let Some(index) = matches.get_one::<usize>("index") {
        if matches.contains_id("listen") {
            return Err(Failure::IndexAndListen);
        }
        match violet_startup::listed_at(&config, *index) {
            Err(error) if error.is_unresolved() => unresolved.set(Some(error.to_string())),
            listen => config.listen = listen?,
        }
    }
    Ok((config, unresolved.take()))
}

/// Outside the unit, a check reads the file that systemd will copy at the next start. That is beside the settings file.
fn credential_source(path: String, settings: Option<&PathBuf>) -> String {
    let is_outside = std::env::var_os("CREDENTIALS_DIRECTORY").is_none();
    match (Path::new(&path).strip_prefix(CREDENTIALS), settings) {
        (Ok(name), Some(settings)) if is_outside => {
            settings.with_file_name(name).to_string_lossy().into_owned()
        }
        _ => path,
    }
}

/// Expands `~` in a path and looks up a host name in an address.
fn resolve(setting: &Setting, value: &str) -> Result<String, String> {
    if setting.needs_lookup(value) {
        return address::parse(value).map(|address| address.to_string());
    }
    if !setting.is_path() {
        return Ok(value.to_owned());
    }
    let path = home::expand(Path::new(value)).map_err(|error| error.to_string())?;
    path.into_os_string().into_string().map_err(|_| "HOME is not UTF-8; use an absolute path".to_owned())
}

/// Warnings about misspelt variables, which would otherwise be ignored silently.
pub fn unknown_variables() -> impl Iterator<Item = String> {
    /// The variables that Violet's other programs read.
    const OTHERS: [&str; 6] = [
        "VIOLET_ENCRYPT",
        "VIOLET_ENDING_CLUSTER",
        "VIOLET_INVENTORY",
        "VIOLET_SERVERS",
        "VIOLET_TESTBED_DIR",
        "VIOLET_TESTBED_RUN",
    ];
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let is_unknown = |name: &String| {
        name.starts_with("VIOLET_")
            && !OTHERS.contains(&name.as_str())
            && !is_service_link(name)
            && !SETTINGS.iter().any(|setting| setting.env() == *name)
    };
    names.filter(is_unknown).map(|name| {
        let known: Vec<String> = SETTINGS.iter().map(Setting::env).collect();
        let near = words::nearest(&name, known.iter().map(String::as_str));
        let near = near.map_or(String::new(), |near| format!("; did you mean {near}?"));
        format!("{name} is not a known setting{near}")
    })
}

/// Whether Kubernetes or Docker set this variable for a service whose name starts with `violet`.
fn is_service_link(name: &str) -> bool {
    let words: Vec<&str> = name.split('_').collect();
    let is_service = words.windows(2).any(|words| matches!(words, ["SERVICE", "HOST" | "PORT"]));
    let is_port = words.windows(3).any(|words| matches!(words, ["PORT", _, "TCP" | "UDP" | "SCTP"]));
    // A link's value is a URL. `VIOLET_PORT=4411` is a user's attempt to set the port.
    let is_url = name.ends_with("_PORT") && std::env::var(name).is_ok_and(|value| value.contains("://"));
    is_service || is_port || is_url
}
