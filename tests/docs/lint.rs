//! Checks a shell block without running it: Bash syntax, wait loops, make targets, and Violet's subcommands and flags.

use crate::markdown::{Block, Mode};
use std::process::Command;

/// Words that may precede a program's name.
const PREFIXES: [&str; 8] = ["sudo", "until", "while", "if", "then", "do", "{", "!"];

pub fn check(block: &Block) -> Result<(), String> {
    let syntax = Command::new("bash").args(["-n", "-c", &block.code]).output().expect("bash is installed");
    if !syntax.status.success() {
        return Err(String::from_utf8_lossy(&syntax.stderr).into_owned());
    }
    if block.code.lines().any(|line| line.starts_with("until ")) {
        return Err("a loop never ends if the node fails to start; use 'violet-client health --wait'".into());
    }
    let code = block.code.replace("\\\n", " ").replace(" -- ", ";");
    let lines = code.lines().filter_map(|line| line.split(" #").next());
    for command in lines.flat_map(|line| line.split(['|', ';', '&', '(', ')'])) {
        let words: Vec<&str> = command.split_whitespace().collect();
        if block.mode != Mode::NotRun && words.contains(&"sudo") {
            return Err("a block with sudo must be marked 'not run'".into());
        }
        check_command(&words, block.mode)?;
    }
    Ok(())
}

fn check_command(words: &[&str], mode: Mode) -> Result<(), String> {
    let [first, arguments @ ..] = words else { return Ok(()) };
    match first.rsplit('/').next().unwrap_or(first) {
        _ if PREFIXES.contains(first) || first.contains('=') => check_command(arguments, mode),
        "docker" | "podman" => {
            let program =
                words.iter().position(|word| word.starts_with("violet:") || *word == "violet-client");
            program.map_or(Ok(()), |at| check_command(&words[at..], mode))
        }
        "make" => check_targets(arguments),
        image if image.starts_with("violet:") => check_flags("violet", arguments, mode),
        program @ ("violet" | "violet-client" | "violet-testclient" | "violet-testbed") => {
            check_flags(program, arguments, mode)
        }
        _ => Ok(()),
    }
}

fn check_targets(arguments: &[&str]) -> Result<(), String> {
    let makefile = std::fs::read_to_string(crate::root().join("Makefile")).expect("readable");
    let mut targets = arguments.iter().filter(|word| !word.contains('=') && !word.starts_with('-'));
    match targets.find(|target| !makefile.contains(&format!("\n{target}:"))) {
        Some(target) => Err(format!("the Makefile has no target {target}")),
        None => Ok(()),
    }
}

fn check_flags(program: &str, arguments: &[&str], mode: Mode) -> Result<(), String> {
    let (mut path, mut text) = (Vec::new(), help(program, &[]));
    for word in arguments {
        if has_subcommand(&text, word) {
            path.push(*word);
            text = help(program, &path);
        }
    }
    let subcommand = path.first().copied();
    if subcommand.is_none() && arguments.iter().any(|word| !word.starts_with('-')) {
        return Err(format!("unknown subcommand in '{program} {}'", arguments.join(" ")));
    }
    let known: Vec<&str> = text
        .lines()
        .flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')))
        .map(|flag| flag.trim_end_matches(','))
        .collect();
    let flags = arguments.iter().filter(|word| word.starts_with('-') && **word != "-");
    let flags: Vec<&str> = flags.filter_map(|flag| flag.split('=').next()).collect();
    if let Some(flag) = flags.iter().find(|flag| !known.contains(flag)) {
        return Err(format!("{program} {} has no flag {flag}", path.join(" ")));
    }
    let has_port = ["--port", "--listen", "--index"].iter().any(|flag| flags.contains(flag));
    if mode != Mode::NotRun && matches!(subcommand, Some("serve" | "cluster")) && !has_port {
        return Err("name the node's port, so that the test can map it to a free one".into());
    }
    Ok(())
}

fn has_subcommand(help: &str, name: &str) -> bool {
    let sections = help
        .split("\n\n")
        .filter(|section| section.lines().next().is_some_and(|it| it.ends_with("ommands:")));
    let listing = sections.flat_map(str::lines);
    listing.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).any(|listed| listed == name)
}

fn help(program: &str, subcommands: &[&str]) -> String {
    let output = Command::new(crate::binaries().join(program)).args(subcommands).arg("--help").output();
    String::from_utf8(output.expect("the program is built").stdout).expect("help is text")
}

#[test]
fn mistakes_are_found_without_running() {
    for (mode, code, expected) in [
        (Mode::NotRun, "if true; then", "bash"),
        (Mode::NotRun, "make nothing", "no target"),
        (Mode::NotRun, "sudo bin/violet start", "unknown subcommand"),
        (Mode::NotRun, "true | violet-client dump --replace", "no flag --replace"),
        (Mode::NotRun, "docker run --name violet violet:1 serve \\\n --list x", "no flag --list"),
        (Mode::NotRun, "violet-testclient flame diff --out a --hz 1", "flame diff has no flag --hz"),
        (Mode::Run, "violet serve &", "port"),
        (Mode::Run, "sudo true", "not run"),
        (Mode::Run, "false > log &\nuntil grep ready log; do sleep 1; done", "fails to start"),
    ] {
        let error = check(&Block { line: 1, mode, code: code.into() }).expect_err(code);
        assert!(error.contains(expected), "{code}: {error}");
    }
}
