//! The flags of `violet serve`: one per setting. `-h` shows the common ones in a line each, and `--help` all.

use super::home;
use clap::{Arg, ArgAction, Command, value_parser};
use violet_base::config::{SETTINGS, Setting};

/// The subcommand's definition.
pub fn command() -> Command {
    let config = Arg::new("config")
        .long("config")
        .value_name("file")
        .help("TOML file with settings, NAME = VALUE. Environment and flags override it.")
        .value_parser(home::path());
    let check = Arg::new("check")
        .long("check")
        .help("Validate the settings, their files and the data directory, and exit.")
        .action(ArgAction::SetTrue);
    let parent = Arg::new("exit-with-parent")
        .long("exit-with-parent")
        .value_name("pid")
        .help("Exit when this process is no longer the parent.")
        .value_parser(value_parser!(u32))
        .hide(true);
    let index = Arg::new("index")
        .long("index")
        .value_name("number")
        .help("Listen on the address at this zero-based position in --servers.")
        .hide_short_help(true)
        .value_parser(value_parser!(usize));
    Command::new("serve")
        .about("Run one node in the foreground")
        .after_help("These are the common settings; --help lists all. `violet print config --for cache|sessions|records` writes a complete file.")
        .after_long_help("`violet print config --for cache|sessions|records` writes a complete file.")
        .arg(config)
        .arg(check)
        .arg(index)
        .arg(parent)
        .args(SETTINGS.iter().map(setting_flag))
}

fn setting_flag(setting: &Setting) -> Arg {
    let default = Some(setting.described_default()).filter(|it| !it.is_empty()).unwrap_or("none");
    let help = format!(
        "{} [default: {default}; allowed: {}; env: {}]",
        setting.doc,
        setting.allowed(),
        setting.env()
    );
    let summary = setting.summary().map(|summary| match setting.described_default() {
        "" => summary.to_owned(),
        default => format!("{summary} [default: {default}]"),
    });
    let (group, place) = setting.group();
    // The settings table rejects bad values, including negative numbers, because it has the range.
    Arg::new(setting.name)
        .long(setting.name)
        .help_heading(group)
        .display_order(place)
        .value_name(setting.unit)
        .hide_short_help(summary.is_none())
        .help(summary.unwrap_or_else(|| help.clone()))
        .long_help(help)
        .action(ArgAction::Set)
        .allow_negative_numbers(true)
}
