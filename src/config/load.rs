//! Layered loading: defaults, TOML file, environment, flags. A later layer overrides an earlier one.
//!
//! Invariant: every given value is validated, even if it is overridden.

use super::{Config, SETTINGS, Setting};
use std::fmt;
use std::path::Path;

/// Why a configuration cannot be used; one line.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfigError(pub String);

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ConfigError {}

impl Config {
    /// Puts the layers together. `file` is the path and text of the TOML file, `env` looks a variable
    /// up, `flag` a flag.
    ///
    /// # Errors
    /// [`ConfigError`] names the source, the value and what is allowed.
    pub fn load(
        file: Option<(&Path, &str)>,
        env: impl Fn(&str) -> Option<String>,
        flag: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        if let Some((path, text)) = file {
            config.apply_file(path, text)?;
        }
        for setting in SETTINGS {
            if let Some(text) = env(&setting.env()) {
                config.apply(setting, &text, &setting.env())?;
            }
            if let Some(text) = flag(setting.name) {
                config.apply(setting, &text, &format!("--{}", setting.name))?;
            }
        }
        Ok(config)
    }

    fn apply_file(&mut self, path: &Path, text: &str) -> Result<(), ConfigError> {
        let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
            let at = error.span().map_or(0, |span| span.start);
            let line = 1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count();
            let message = match text.lines().nth(line - 1).and_then(quoted) {
                Some(quoted) => format!("text needs quotes: {quoted}"),
                None => error.message().replace('\n', ", "),
            };
            ConfigError(format!("{} line {line}: {message}", path.display()))
        })?;
        for (name, value) in &table {
            let source = format!("{}: {name}", path.display());
            let setting = Setting::named(name).map_err(|why| ConfigError(format!("{source}: {why}")))?;
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            self.apply(setting, &text, &source)?;
        }
        Ok(())
    }

    fn apply(&mut self, setting: &Setting, text: &str, source: &str) -> Result<(), ConfigError> {
        if (setting.set)(self, text) {
            return Ok(());
        }
        let allowed = setting.allowed();
        Err(ConfigError(format!("{source}: '{text}' is not allowed; allowed: {allowed} ({})", setting.unit)))
    }
}

/// A line of a file that is wrong for want of quotes, with them.
fn quoted(line: &str) -> Option<String> {
    let (name, value) = line.split_once('=')?;
    let value = value.split('#').next().unwrap_or_default().trim();
    let is_bare = !value.is_empty() && !value.contains(['"', '\'', '[', '{']);
    let line = format!("{} = \"{value}\"", name.trim());
    (is_bare && line.parse::<toml::Table>().is_ok()).then_some(line)
}
