//! `schedule PLAN`: stays in the foreground for `--hours`, and runs a plan at given times of day.
//!
//! The timetable is printed first. A start time that is missed, because an earlier run overran or this machine slept,
//! is skipped and reported. Running it later would measure another time of day.

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::command::{Campaign, args, tell};
use super::timetable::{self, Entry, HOURS_MAX, Hours};
use super::{timeline, zone};
use crate::remote::{Fleet, interrupt};

/// A run is skipped if its start is overdue by more than this.
const LATE_MAX: Duration = Duration::from_secs(300);
/// The interval between wall clock checks while waiting, so that a system suspend or a signal is noticed.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Defines the `schedule` subcommand.
pub fn command() -> Command {
    Command::new("schedule")
        .about("Run a plan at given times of day, in UTC or each site's time zone, for --hours")
        .args(args())
        .arg(timeline::arg())
        .arg(
            Arg::new("at")
                .long("at")
                .value_name("hh:mm,…")
                .help("Times of day.")
                .value_delimiter(',')
                .required_unless_present("every"),
        )
        .arg(
            Arg::new("every")
                .long("every")
                .value_name("minutes")
                .help("Run at this interval in minutes instead of at fixed times.")
                .conflicts_with("at")
                .value_parser(value_parser!(u32).range(1..=1_440)),
        )
        .arg(
            Arg::new("local")
                .long("local")
                .action(ArgAction::SetTrue)
                .help("Interpret --at in each host's time zone (label tz=…) instead of UTC."),
        )
        .arg(
            Arg::new("hours")
                .long("hours")
                .value_name("hours")
                .help("Length of the schedule, in hours.")
                .default_value("24")
                .value_parser(value_parser!(u16).range(1..=i64::from(HOURS_MAX))),
        )
        .arg(
            Arg::new("dry-run")
                .long("dry-run")
                .action(ArgAction::SetTrue)
                .help("Print the schedule and exit."),
        )
}

/// Runs `schedule`.
///
/// # Errors
/// An option is invalid, or a local operation fails.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let campaign = Campaign::from_matches(matches)?.with_timeline(matches)?;
    let when = hours(matches)?;
    let known = zones(&campaign, matches.get_flag("local"))?;
    let is_local = matches.get_flag("local");
    let zones: Vec<TimeZone> =
        known.iter().map(|zone| zone.clone().filter(|_| is_local).unwrap_or(TimeZone::UTC)).collect();
    let reach = *matches.get_one::<u16>("hours").expect("it has a default");
    let entries = timetable::entries(Timestamp::now(), reach, &when, &zones)?;
    ensure!(!entries.is_empty(), "none of these times falls within --hours {reach}");
    let names: Vec<&str> =
        campaign.from.iter().map(|at| campaign.inventory.hosts[*at].name.as_str()).collect();
    print!("{}", timetable::text(&entries, &names, &known));
    if matches.get_flag("dry-run") {
        return Ok(ExitCode::SUCCESS);
    }
    let mut all_good = true;
    for entry in entries.iter().take_while(|_| interrupt::pending().is_none()) {
        all_good &= perform(&campaign, entry)?;
    }
    Ok(ExitCode::from(interrupt::pending().unwrap_or(u8::from(!all_good))))
}

/// Waits for the entry's start time and runs the plan. Returns whether it succeeded.
fn perform(campaign: &Campaign, entry: &Entry) -> Result<bool> {
    loop {
        if interrupt::pending().is_some() {
            return Ok(false);
        }
        let left = entry.at.duration_since(Timestamp::now());
        if left.is_negative() || left.is_zero() {
            break;
        }
        thread::sleep(left.unsigned_abs().min(LOOK_EVERY));
    }
    if LATE_MAX < Timestamp::now().duration_since(entry.at).unsigned_abs() {
        eprintln!("{}: skipped, its start time has passed", entry.at);
        return Ok(false);
    }
    // SSH connections would not survive the hours between runs, so each run opens its own.
    let fleet = Fleet::new()?;
    let hosts: Vec<usize> = entry.hosts.iter().map(|host| campaign.from[*host]).collect();
    let run = campaign.perform(&fleet, &hosts)?;
    Ok(tell(&campaign.directory, &run) && campaign.is_whole)
}

fn hours(matches: &ArgMatches) -> Result<Hours> {
    if let Some(minutes) = matches.get_one::<u32>("every") {
        return Ok(Hours::Every(*minutes));
    }
    let words: Vec<&str> =
        matches.get_many::<String>("at").into_iter().flatten().map(String::as_str).collect();
    Hours::parse_at(&words)
}

/// The time zone of each load-generating host, if known. With `is_local`, a missing one is an error.
fn zones(campaign: &Campaign, is_local: bool) -> Result<Vec<Option<TimeZone>>> {
    let zones = campaign.from.iter().map(|at| {
        let host = &campaign.inventory.hosts[*at];
        match zone::of(host)? {
            None if is_local => {
                let label = zone::LABEL;
                bail!(
                    "{}: --local needs the host's time zone; add a label such as '{label}Europe/Berlin'",
                    host.name
                )
            }
            zone => Ok(zone),
        }
    });
    zones.collect()
}
