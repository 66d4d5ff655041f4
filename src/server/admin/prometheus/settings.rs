//! The metric that lists a node's changed settings, from which a profile knows what it has measured.

use super::Page;
use violet_base::config::{Config, SETTINGS, Setting};

/// The settings that only tell nodes apart.
const IDENTITY: [&str; 5] = ["listen", "advertise", "servers", "node-id", "site"];

/// The text of `violet_setting_info`.
pub(in crate::admin) fn settings(config: &Config) -> String {
    let sample = |setting: &Setting| {
        let (name, default) = (setting.name, setting.described_default());
        let value = config.given.get(name).filter(|it| *it != default && !IDENTITY.contains(&name))?;
        // A holder of the metrics token need not learn paths, addresses or names.
        let is_private = setting.is_path() || matches!(setting.unit, "address" | "networks" | "name");
        let value = if is_private { "set" } else { value.trim() };
        Some((format!("{{name={name:?},value={value:?},default={default:?}}}"), 1))
    };
    let mut text = String::new();
    let help = "Always 1, for each setting that was given another value than its default at startup.";
    Page(&mut text).family("setting_info", "gauge", help, SETTINGS.iter().filter_map(sample));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_settings_are_listed_and_paths_stay_private() {
        let flags =
            [("listen", "127.0.0.1:9"), ("replicas", "3"), ("log-requests", "true"), ("data", "/secret")];
        let flag = |name: &str| flags.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        let text = settings(&Config::load(None, |_| None, flag).unwrap());
        let mut samples: Vec<&str> = text.lines().skip(2).collect();
        samples.sort_unstable();
        assert_eq!(
            samples,
            [
                r#"violet_setting_info{name="data",value="set",default=""} 1"#,
                r#"violet_setting_info{name="log-requests",value="on",default="off"} 1"#
            ]
        );
    }
}
