//! Lists the commands in `--help` by group, which Clap does only for options.

use clap::Command;

/// Each group's heading and commands.
const GROUPS: [(&str, &str); 7] = [
    ("Key", "put get remove siblings"),
    ("Item", "set add replace cas touch incr decr ttl"),
    ("Multi-key", "get-many put-many set-many remove-many batch scan"),
    ("Monitoring", "health top alive pid members list where stats hot slow follow"),
    ("Cluster", "leave forget replicas recover shutdown wipeout"),
    ("Backup", "dump load snapshot verify restore"),
    ("Other", "print help"),
];

/// The same command line, with grouped commands in its help.
pub fn with_groups(command: Command) -> Command {
    // Building adds the command `help`.
    let mut built = command.clone();
    built.build();
    let heading = built.get_styles().get_header();
    let mut listing = String::new();
    for (name, members) in GROUPS {
        let members = members.split(' ').filter_map(|member| built.find_subcommand(member));
        let entries = members.enumerate().map(|(place, member)| {
            let about = member.get_about().cloned().unwrap_or_default();
            Command::new(member.get_name().to_owned()).about(about).display_order(place)
        });
        let mut group = Command::new(name)
            .max_term_width(80)
            .disable_help_subcommand(true)
            .help_template("{subcommands}")
            .subcommands(entries);
        listing += &format!("{heading}{name} commands:{heading:#}\n{}\n", group.render_help().ansi());
    }
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{listing}{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Arguments;
    use clap::CommandFactory;

    #[test]
    fn the_help_lists_each_command_once() {
        let help = with_groups(Arguments::command()).render_help().to_string();
        let (listing, _) = help.split_once("\nOptions:\n").expect("the options follow");
        for command in Arguments::command().get_subcommands().filter(|it| !it.is_hide_set()) {
            let entry = format!("\n  {} ", command.get_name());
            assert_eq!(listing.matches(&entry).count(), 1, "{entry}:\n{help}");
        }
    }
}
