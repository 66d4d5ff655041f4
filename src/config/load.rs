//! Layered loading: defaults, TOML file, environment, flags. A later layer overrides an earlier one.
//!
//! Invariant: every given value is validated, even if it is overridden.

use super::{Config, SETTINGS, Setting, UnknownSetting};
use std::path::{Path, PathBuf};

/// Why the settings cannot be loaded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum ConfigError {
    #[error("{path} line {line}: {}", .source.message().replace('\n', ", "))]
    Syntax { path: PathBuf, line: usize, source: Box<toml::de::Error> },
    #[error("{path} line {line}: text needs quotes: {corrected}")]
    Unquoted { path: PathBuf, line: usize, corrected: String, source: Box<toml::de::Error> },
    #[error("{origin}: {source}")]
    Unknown { origin: String, source: UnknownSetting },
    #[error("{origin}: '{value}' is not allowed; allowed: {allowed} ({unit})")]
    Invalid { origin: String, value: String, allowed: String, unit: &'static str },
}

impl Config {
    /// Merges the layers. `file` is the path and text of the TOML file; `env` and `flag` look a value up by name.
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
            let (path, source) = (path.to_owned(), Box::new(error));
            match text.lines().nth(line - 1).and_then(quoted) {
                Some(corrected) => ConfigError::Unquoted { path, line, corrected, source },
                None => ConfigError::Syntax { path, line, source },
            }
        })?;
        for (name, value) in &table {
            let origin = format!("{}: {name}", path.display());
            let setting = Setting::named(name)
                .map_err(|source| ConfigError::Unknown { origin: origin.clone(), source })?;
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            self.apply(setting, &text, &origin)?;
        }
        Ok(())
    }

    fn apply(&mut self, setting: &Setting, text: &str, origin: &str) -> Result<(), ConfigError> {
        if (setting.set)(self, text) {
            return Ok(());
        }
        let allowed = setting.allowed();
        Err(ConfigError::Invalid {
            origin: origin.to_owned(),
            value: text.to_owned(),
            allowed,
            unit: setting.unit,
        })
    }
}

/// The corrected TOML line, if quoting its value makes it valid.
fn quoted(line: &str) -> Option<String> {
    let (name, value) = line.split_once('=')?;
    let value = value.split('#').next().unwrap_or_default().trim();
    let is_bare = !value.is_empty() && !value.contains(['"', '\'', '[', '{']);
    let line = format!("{} = \"{value}\"", name.trim());
    (is_bare && line.parse::<toml::Table>().is_ok()).then_some(line)
}
