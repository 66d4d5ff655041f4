//! Exports an inventory in Ansible's INI format.

use super::{Inventory, quoted};
use std::fmt::Write as _;

/// Renders the inventory as an Ansible INI file.
pub fn text(inventory: &Inventory) -> String {
    let mut out = String::from("[violet]\n");
    for host in &inventory.hosts {
        write!(out, "{} ansible_host={}", host.name, host.host).expect("a string takes any text");
        let mut pair = |name: &str, value: Option<String>| {
            if let Some(value) = value {
                write!(out, " {name}={}", word(value, quoted)).expect("a string takes any text");
            }
        };
        pair("ansible_port", host.ssh_port.map(|port| port.to_string()));
        pair("ansible_user", host.user.clone());
        pair("ansible_ssh_private_key_file", host.identity.as_ref().map(|path| path.display().to_string()));
        // Options are quoted twice, because Ansible splits the SSH arguments again after parsing the file.
        let option = |option: &String| format!("-o {}", word(option.clone(), quoted_within));
        let options: Vec<String> = host.ssh_options.iter().map(option).collect();
        pair("ansible_ssh_common_args", (!options.is_empty()).then(|| options.join(" ")));
        pair("violet_site", host.site.clone());
        pair("violet_region", host.region.clone());
        pair("violet_dir", Some(host.dir.clone()));
        pair("violet_port", Some(host.node_port.to_string()));
        out.push('\n');
    }
    out
}

/// Quotes `text` if Ansible's shell-like splitting or comment syntax would change it. Other words stay bare, for
/// readability.
fn word(text: String, quote: fn(&str) -> String) -> String {
    let is_special = |c: char| c.is_whitespace() || matches!(c, '\'' | '"' | '\\' | '#');
    if text.contains(is_special) { quote(&text) } else { text }
}

/// Like [`quoted`], but with double quotes, which need no escaping inside single quotes.
fn quoted_within(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::Host;

    fn exported(options: &[&str]) -> String {
        let mut host = Host::new("a", "h");
        host.ssh_port = Some(22);
        host.ssh_options = options.iter().map(|option| (*option).to_owned()).collect();
        text(&Inventory { path: "i".into(), gossip: None, settings: Default::default(), hosts: vec![host] })
    }

    #[test]
    fn ansible_gets_what_ssh_gets() {
        assert_eq!(
            exported(&["ProxyJump=gate"]),
            "[violet]\na ansible_host=h ansible_port=22 ansible_ssh_common_args='-o ProxyJump=gate' violet_dir=violet violet_port=4410\n"
        );
    }

    /// The shell parts a text by the same rules as Ansible does.
    fn parted(text: &str) -> Vec<String> {
        let script = format!("printf '%s\\n' {text}");
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn an_option_of_several_words_stays_one_for_ansible() {
        let options = ["ProxyCommand=ssh -W %h:%p gate", "SetEnv=A=it's#1", r#"IdentityFile="C:\my keys""#];
        let exported = exported(&options);
        assert!(exported.contains(r#"'-o "ProxyCommand=ssh -W %h:%p gate" -o "#), "{exported}");
        let line = parted(exported.lines().last().unwrap());
        let arguments = line.iter().find_map(|word| word.strip_prefix("ansible_ssh_common_args=")).unwrap();
        let expected: Vec<&str> = options.iter().flat_map(|option| ["-o", option]).collect();
        assert_eq!(parted(arguments), expected);
    }
}
