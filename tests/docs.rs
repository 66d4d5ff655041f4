//! Tests the manual: relative links resolve, and the `sh` blocks of the user pages work.
//!
//! An HTML comment on the line before a block selects how it is tested:
//!
//! | Comment | Test |
//! |---|---|
//! | none | A page's blocks run in order, as one Bash script in an empty directory |
//! | `<!-- slow -->` | The block runs by itself in the repository root, in `make docs-check` |
//! | `<!-- not run: REASON -->` | Only the static checks that all blocks get: syntax, flags and make targets |
//!
//! A line that ends in `# prints: TEXT` must print exactly that. Examples use ports 4410-4419 and 9410-9419, which are
//! mapped to free ones. `violet-client` is taken from beside the server binary, so both must be built.
#![cfg(target_os = "linux")]

#[path = "docs/links.rs"]
mod links;
#[path = "docs/lint.rs"]
mod lint;
#[path = "docs/markdown.rs"]
mod markdown;
mod ports;
#[path = "docs/shell.rs"]
mod shell;

use markdown::{Block, Mode};
use std::path::Path;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn binaries() -> &'static Path {
    let directory = Path::new(env!("CARGO_BIN_EXE_violet")).parent().expect("a file has a parent");
    assert!(
        directory.join("violet-client").is_file(),
        "violet-client is not built; use 'cargo test --workspace'"
    );
    directory
}

fn blocks(page: &str) -> Vec<Block> {
    let text = std::fs::read_to_string(root().join(page)).expect("the page exists");
    markdown::shell_blocks(&text).unwrap_or_else(|error| panic!("{page}: {error}"))
}

fn check_page(page: &str) {
    let mut blocks = blocks(page);
    for block in &blocks {
        lint::check(block).unwrap_or_else(|error| panic!("{page}:{}: {error}", block.line));
    }
    blocks.retain(|block| block.mode == Mode::Run);
    assert!(!blocks.is_empty(), "{page} has no example that runs");
    shell::run(&blocks, shell::TIMEOUT).unwrap_or_else(|error| panic!("{page}: {error}"));
}

/// The testbed guide's first block opens a shell among emulated hosts, and its second is typed there.
#[test]
#[ignore = "takes minutes, as root; `make docs-check` runs it"]
fn testbed_walkthrough_needs_sshd_long_run() {
    let page = "docs/tools/testbed.md";
    let [open, typed, ..] = &blocks(page)[..] else { panic!("{page} has no walk-through") };
    let shell = open.code.trim_end();
    let build = r#"make testbed-build; PATH="$PWD/target/release:$PATH""#;
    // The checkout's `.violet` may hold the keys of a real testbed.
    let leave_checkout = r#"ln -s "$PWD/target" "$DIR"; cd "$DIR""#;
    let input = format!("\"$(cat <<'END'\n{}END\n)\"", typed.code);
    let code =
        format!("{build}\n{leave_checkout}\n{shell} -exc {input}\ncd .violet; test -s testbed/report.html");
    let block = Block { line: open.line, mode: Mode::Slow, code };
    shell::run(&[block], shell::SLOW_TIMEOUT).unwrap_or_else(|error| panic!("{page}: {error}"));
}

/// Covers the pages whose examples need more than a few ports.
#[test]
fn examples_of_other_pages_pass_the_static_checks() {
    for path in links::pages(&root().join("docs")) {
        let page = path.strip_prefix(root()).expect("it is below the root").to_string_lossy();
        if !PAGES.contains(&&*page) {
            for block in blocks(&page) {
                let block = Block { mode: Mode::NotRun, ..block };
                lint::check(&block).unwrap_or_else(|error| panic!("{page}:{}: {error}", block.line));
            }
        }
    }
}

/// Declares one test per page, so that they run in parallel.
macro_rules! pages {
    ($($(#[$attribute:meta])* $name:ident: $page:literal,)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(#[test]
        $(#[$attribute])*
        fn $name() {
            check_page($page);
        })*
    };
}

pages! {
    examples_in_readme: "README.md",
    examples_in_install: "docs/install.md",
    examples_in_operations: "docs/operations.md",
    examples_in_backup: "docs/backup.md",
    #[ignore = "needs Redis, memcached and their Python clients"]
    examples_in_moving_in_needs_exporters: "docs/moving-in.md",
    examples_in_latency: "docs/latency.md",
    examples_in_upgrades: "docs/upgrades.md",
    #[ignore = "needs curl"]
    examples_in_security_needs_curl: "docs/security.md",
    #[ignore = "needs curl"]
    examples_in_monitoring_needs_curl: "docs/monitoring.md",
    #[ignore = "needs curl and openssl"]
    examples_in_tls_needs_curl_needs_openssl: "docs/tls.md",
    examples_in_clients: "docs/clients.md",
    examples_in_command_line: "docs/clients/command-line.md",
    examples_in_applications: "docs/applications.md",
    examples_in_tutorial: "docs/tutorial.md",
    examples_in_modes: "docs/modes.md",
    #[ignore = "needs curl"]
    examples_in_production_needs_curl: "docs/production.md",
    examples_in_profiling: "docs/tools/profiling.md",
    examples_in_course: "docs/course.md",
}

#[test]
#[ignore = "takes minutes; `make docs-check` runs it"]
fn slow_examples_long_run() {
    for page in PAGES {
        for block in blocks(page).into_iter().filter(|block| block.mode == Mode::Slow) {
            shell::run(&[block], shell::SLOW_TIMEOUT).unwrap_or_else(|error| panic!("{page}: {error}"));
        }
    }
}

#[test]
fn make_help_fits_a_terminal() {
    const COLUMNS_MAX: usize = 100;
    let mut make = std::process::Command::new("make");
    // The help shows variables that `make test` may have been given.
    make.arg("help")
        .current_dir(root())
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    let help = String::from_utf8(make.output().expect("make is installed").stdout).expect("text");
    let long: Vec<&str> = help.lines().filter(|line| COLUMNS_MAX < line.chars().count()).collect();
    assert!(
        help.contains("\n  run ") && long.is_empty(),
        "move details to docs/reference/make.md: {long:#?}"
    );
}

#[test]
fn relative_links_resolve() {
    let broken = links::broken(root());
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}
