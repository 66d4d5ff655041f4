//! Generates shell completions and the man page from the clap definition, so that both match `--help`.

use std::io::{self, Write as _};

use clap::{ArgAction, Args, Command, Subcommand};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

/// The command `print` of a program that prints only what it knows about itself.
#[derive(Clone, Copy, Debug, Args)]
#[command(disable_help_subcommand = true)]
pub struct Print {
    #[command(subcommand)]
    page: Option<Page>,
}

impl Print {
    /// Prints the page about a program, or the list of its pages.
    ///
    /// # Errors
    /// One sentence that says why standard output cannot be written.
    pub fn run(self, program: Command) -> Result<(), String> {
        write_out(&match self.page {
            Some(page) => page.about(program),
            None => list(program),
        })
    }
}

/// What can be printed.
#[derive(Clone, Copy, Debug, Subcommand)]
pub enum Page {
    /// Shell completions
    Completions {
        /// The shell to generate completions for
        shell: Shell,
    },
    /// The manual page
    Man,
}

impl Page {
    /// Renders this page for a program.
    #[must_use]
    pub fn about(self, program: Command) -> Vec<u8> {
        let mut page = Vec::new();
        match self {
            Self::Completions { shell } => {
                let name = program.get_name().to_owned();
                clap_complete::generate(shell, &mut without_hidden_commands(program), &name, &mut page);
                // clap's bash script spells a hyphenated program name in two ways, which breaks completion after a
                // subcommand.
                let (one, other) = (name.replace('-', "__subcmd__"), name.replace('-', "__"));
                String::from_utf8_lossy(&page).replace(&one, &other).into_bytes()
            }
            Self::Man => {
                man(program, &mut page).expect("memory takes all that is written");
                page
            }
        }
    }
}

/// Clap completes hidden commands too, and cannot remove a command.
fn without_hidden_commands(program: Command) -> Command {
    if !program.get_subcommands().any(Command::is_hide_set) {
        return program;
    }
    Command::new(program.get_name().to_owned())
        .version(crate::release::VERSION)
        .disable_help_subcommand(program.is_disable_help_subcommand_set())
        .args(program.get_arguments())
        .subcommands(program.get_subcommands().filter(|command| !command.is_hide_set()))
}

/// The help text of the program's `print` subcommand.
#[must_use]
pub fn list(mut program: Command) -> Vec<u8> {
    program.build();
    let command = program.find_subcommand_mut("print");
    command.map(|command| command.render_help().to_string().into_bytes()).unwrap_or_default()
}

/// Writes to standard output. A closed pipe, as with `head`, is not an error.
///
/// # Errors
/// One sentence that says why the output cannot be written: the disk is full, for example.
pub fn write_out(page: &[u8]) -> Result<(), String> {
    let mut out = io::stdout();
    match out.write_all(page).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(format!("standard output: {error}")),
        _ => Ok(()),
    }
}

/// Renders one man page with all subcommands, so that readers need not guess which page to search.
fn man(program: Command, page: &mut Vec<u8>) -> io::Result<()> {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    let notes = program.get_after_long_help().or(program.get_after_help()).map(ToString::to_string);
    let man = Man::new(program.clone());
    man.render_title(page)?;
    man.render_name_section(page)?;
    man.render_synopsis_section(page)?;
    man.render_options_section(page)?;
    commands(&program, page)?;
    let Some(notes) = notes else { return Ok(()) };
    // The notes are preformatted, so turn off line filling.
    let mut roff = Roff::default();
    roff.control("SH", ["NOTES"]).control("nf", []);
    for line in notes.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []).to_writer(page)
}

fn commands(above: &Command, page: &mut Vec<u8>) -> io::Result<()> {
    for command in above.get_subcommands().filter(|command| !command.is_hide_set()) {
        // Hide the global options, which are listed once at the top.
        let own = command.clone().mut_args(|arg| {
            let is_common = arg.is_global_set() || matches!(arg.get_action(), ArgAction::Help);
            let is_hidden = arg.is_hide_set() || is_common;
            arg.hide(is_hidden)
        });
        let name = command.get_bin_name().unwrap_or(command.get_name()).to_owned();
        Roff::default().control("SH", [name.as_str()]).to_writer(page)?;
        let (man, mut text) = (Man::new(own), Vec::new());
        man.render_description_section(&mut text)?;
        man.render_synopsis_section(&mut text)?;
        man.render_options_section(&mut text)?;
        for line in String::from_utf8_lossy(&text).lines().filter(|line| *line != ".SH DESCRIPTION") {
            let (heading, rest) = line.strip_prefix(".SH").map_or(("", line), |rest| (".SS", rest));
            writeln!(page, "{heading}{rest}")?;
        }
        commands(command, page)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    #[test]
    fn bash_knows_the_options_of_each_command_that_it_recognises() {
        let program = Command::new("violet-x")
            .subcommand(Command::new("get-many").arg(Arg::new("hex").long("hex")))
            .subcommand(Command::new("log").subcommand(Command::new("show")));
        let page = Page::Completions { shell: Shell::Bash }.about(program);
        let text = String::from_utf8(page).expect("text");
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let recognised = lines.iter().filter_map(|line| line.strip_prefix("cmd=\"")?.strip_suffix('"'));
        let recognised: Vec<&str> = recognised.filter(|name| !name.is_empty()).collect();
        assert!(3 < recognised.len(), "{text}");
        for name in recognised {
            assert!(lines.contains(&format!("{name})").as_str()), "{name}: {text}");
        }
    }
}
