//! `violet-client top`: the whole cluster as a table, refreshed every second.
//!
//! On a terminal it runs full-screen and restores the terminal on exit, also after an error or a termination signal. A
//! separate thread polls the members, so that an unresponsive one does not delay keyboard input. Otherwise it prints one
//! plain table or JSON object per poll, for logs and scripts.

#[cfg(all(unix, feature = "screen"))]
mod screen;
mod table;

use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use super::report::Failure;
use serde_json::json;
use violet_cli_support::text::json_shown;
use violet_client::Client;
use violet_client::overview::{Cluster, Health, Watcher};

const EVERY: Duration = Duration::from_secs(1);

/// How to show it.
#[derive(Debug, clap::Args)]
pub struct TopArguments {
    /// Print one table and exit
    #[arg(long)]
    once: bool,
}

/// Shows the cluster until interrupted, or once with `--once`. `first` is the result of the poll started at `looked_at`.
pub fn show(
    mut client: Client,
    mut watcher: Watcher,
    first: Cluster,
    looked_at: Instant,
    is_json: bool,
    arguments: &TopArguments,
) -> Result<(), Failure> {
    #[cfg(all(unix, feature = "screen"))]
    if !arguments.once
        && !is_json
        && io::IsTerminal::is_terminal(&io::stdout())
        && let Some(screen) = screen::Screen::open()
    {
        return screen::run(screen, client, watcher, first);
    }
    // Rates need two polls, so the first is not shown.
    drop(first);
    let mut looked_at = looked_at;
    for number in 0.. {
        wait_since(looked_at);
        looked_at = Instant::now();
        let cluster = watcher.look(&mut client)?;
        let health = watcher.health();
        let text = if is_json { object(&cluster, health) } else { plain(&cluster, health, 0 < number) };
        match io::stdout().lock().write_all(text.as_bytes()) {
            // The reader has closed the pipe.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            Err(error) => return Err(Failure::Usage(format!("cannot write to standard output: {error}"))),
            Ok(()) if arguments.once => break,
            Ok(()) => {}
        }
    }
    Ok(())
}

/// Sleeps until the next poll is due.
fn wait_since(looked_at: Instant) {
    thread::sleep(EVERY.saturating_sub(looked_at.elapsed()));
}

/// A line of JSON, as all commands print them.
fn object(cluster: &Cluster, health: &Health) -> String {
    let mut object = health.to_json(cluster);
    object["outcome"] = json!("success");
    json_shown(&object.to_string()) + "\n"
}

fn plain(cluster: &Cluster, health: &Health, follows_another: bool) -> String {
    let lines = [
        table::lines(cluster, health, usize::MAX),
        table::warnings(health, usize::MAX),
        table::strict(health, usize::MAX),
        table::mode(health, usize::MAX),
    ]
    .concat();
    let text: String = lines.iter().map(|line| line.text.clone() + "\n").collect();
    if follows_another { format!("\n{text}") } else { text }
}
