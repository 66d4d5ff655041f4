//! The table as lines of text: one for the cluster, one of headings, one for each member.
//!
//! A narrow terminal drops the least important columns, but never a row. Names come from members, so their control
//! characters are escaped.

use std::time::{Duration, SystemTime};

use violet_cli_support::text::shown;
use violet_client::overview::{
    Cluster, Event, Figures, Health, Level, Member, MemoryOwners, State, Voter, Warning,
};

/// A line of text and its highlighting.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    pub text: String,
    pub tone: Tone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Plain,
    Heading,
    /// A warning or a transient state.
    Doubtful,
    Bad,
}

struct Column {
    heading: &'static str,
    /// Columns with a higher rank are dropped first on a narrow terminal.
    rank: usize,
    is_number: bool,
    cell: fn(&Member, &Health) -> String,
}

const GAP: &str = "  ";
const INDENT: &str = "    ";
const WRAPPED_LINES_MAX: usize = 4;
const UNKNOWN: &str = "–";
const COLUMNS: [Column; 8] = [
    Column { heading: "member", rank: 0, is_number: false, cell: |member, _| member.address.to_string() },
    Column { heading: "site", rank: 6, is_number: false, cell: |member, _| or_unknown(&member.site) },
    Column { heading: "req/s", rank: 2, is_number: true, cell: |member, _| figure(member, rate) },
    Column { heading: "reply", rank: 7, is_number: true, cell: |member, _| figure(member, reply) },
    Column { heading: "memory", rank: 3, is_number: true, cell: memory },
    Column { heading: "keys", rank: 4, is_number: true, cell: |member, _| figure(member, keys) },
    Column { heading: "hints", rank: 5, is_number: true, cell: |member, _| figure(member, hints) },
    Column { heading: "state", rank: 1, is_number: false, cell: |member, _| state(member) },
];
/// Columns up to this rank (member and state) are never dropped, only truncated.
const RANK_KEPT: usize = 1;

/// Renders the table in at most `width` columns.
pub fn lines(cluster: &Cluster, health: &Health, width: usize) -> Vec<Line> {
    let rows: Vec<[String; COLUMNS.len()]> = cluster
        .members
        .iter()
        .map(|member| COLUMNS.each_ref().map(|column| (column.cell)(member, health)))
        .collect();
    let widths: [usize; COLUMNS.len()] = std::array::from_fn(|place| {
        let cells = rows.iter().map(|row| width_of(&row[place]));
        cells.max().unwrap_or(0).max(COLUMNS[place].heading.len())
    });
    let columns = fitting(&widths, width);
    let line = |cells: &[String; COLUMNS.len()], tone| {
        let cells: Vec<String> =
            columns.iter().map(|&place| padded(&cells[place], place, widths[place])).collect();
        Line { text: cut(cells.join(GAP).trim_end(), width), tone }
    };
    let mut lines = vec![
        Line { text: summary(cluster, health, width), tone: Tone::Plain },
        line(&COLUMNS.each_ref().map(|column| column.heading.to_owned()), Tone::Heading),
    ];
    lines.extend(rows.iter().zip(&cluster.members).map(|(row, member)| line(row, tone(member.state))));
    lines
}

/// The recent events, newest first, wrapped to this width.
#[cfg_attr(
    not(all(unix, feature = "screen")),
    allow(dead_code, reason = "only the full screen shows events")
)]
pub fn events(cluster: &Cluster, now: SystemTime, width: usize) -> Vec<Line> {
    let unix = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let line = |event: &Event| {
        let ago = duration(unix.saturating_sub(Duration::from_millis(event.unix_ms)));
        let others = if event.others == 0 { String::new() } else { format!(" and {} more", event.others) };
        let (level, member, text) = (event.level.name(), event.member, shown(&event.text));
        let tone = level_tone(event.level);
        wrapped(&format!("{ago:>7} ago  {level:5}  {member}{others}: {text}"), tone, width)
    };
    cluster.events.iter().flat_map(line).collect()
}

/// The current warnings, wrapped to this width.
pub fn warnings(health: &Health, width: usize) -> Vec<Line> {
    let line = |warning: &Warning| {
        wrapped(
            &format!("{}: {}", warning.level.name(), shown(&warning.text)),
            level_tone(warning.level),
            width,
        )
    };
    health.warnings().iter().flat_map(line).collect()
}

/// The mode, the latency and hit ratio since the last refresh, and the memory by owner. Empty if no member reports its mode.
pub fn mode(health: &Health, width: usize) -> Vec<Line> {
    let Some(mode) = health.mode() else { return Vec::new() };
    let traffic = health.traffic();
    let known = |name: &str, text: Option<String>| Some(format!("{name} {}", text?));
    let parts = [
        known("p99", Some(traffic.latency_ms(0.99).map_or_else(|| UNKNOWN.to_owned(), milliseconds))),
        known("writes", traffic.commit_ms(0.99).map(milliseconds)),
        known("fsync", traffic.fsync_ms(0.99).map(milliseconds)),
        known("hit ratio", traffic.hit_ratio().map(|ratio| format!("{:.0} %", ratio * 100.0))),
        known("evictions/s", traffic.evictions_per_second().filter(|rate| 0.0 < *rate).map(per_second)),
    ];
    let figures = parts.into_iter().flatten().collect::<Vec<_>>().join(" · ");
    [format!("mode: {mode}"), format!("latency: {figures}")]
        .into_iter()
        .chain(memory_owners(health))
        .flat_map(|text| wrapped(&text, Tone::Plain, width))
        .collect()
}

fn memory_owners(health: &Health) -> Option<String> {
    let size = |bytes: u64| match bytes {
        ..1_048_576 => format!("{} KiB", bytes.div_ceil(1_024)),
        _ => format!("{:.1} MiB", bytes as f64 / 1_048_576.0),
    };
    let owners = MemoryOwners::NAMES.into_iter().zip(health.memory_owners()?.0);
    let growth = health.largest_memory_growth();
    let parts: Vec<String> = owners
        .map(|(owner, bytes)| format!("{owner} {}", size(bytes)))
        .chain(
            growth.map(|(member, owner, bytes)| format!("grew most: {owner} of {member}, +{}", size(bytes))),
        )
        .collect();
    Some(format!("memory: {}", parts.join(" · ")))
}

/// The layout register and the chains, wrapped to this width. Empty in the default mode.
pub fn strict(health: &Health, width: usize) -> Vec<Line> {
    let Some(strict) = health.strict() else { return Vec::new() };
    let summary = format!(
        "strict: epoch {} · {} · partitions: {} unavailable, {} read-only, {} lost",
        strict.epoch,
        if strict.has_quorum { "quorum" } else { "no quorum" },
        grouped(strict.unavailable),
        grouped(strict.read_only),
        grouped(strict.lost),
    );
    let voter = |voter: &Voter| match (voter.is_reachable, strict.leader == Some(voter.id)) {
        (false, _) => format!("{} (unreachable)", voter.name()),
        (true, true) => format!("{} (leader)", voter.name()),
        (true, false) => voter.name(),
    };
    let voters = strict.voters.iter().map(voter).collect::<Vec<_>>().join(", ");
    let recovery = strict.backups.as_ref().filter(|it| 0 < it.recovering).map(|it| {
        let replay = if 0 < it.to_replay {
            format!(" · replayed {} of {} segments", it.replayed, it.to_replay)
        } else {
            String::new()
        };
        format!("recovery: {} partitions{replay}", grouped(it.recovering))
    });
    let texts = [summary, format!("voters: {}", or_unknown(&voters))].into_iter().chain(recovery);
    texts.flat_map(|text| wrapped(&text, Tone::Plain, width)).collect()
}

fn level_tone(level: Level) -> Tone {
    match level {
        Level::Error => Tone::Bad,
        Level::Warn => Tone::Doubtful,
        Level::Info => Tone::Plain,
    }
}

/// The indices of the columns that fit into `width`.
fn fitting(widths: &[usize; COLUMNS.len()], width: usize) -> Vec<usize> {
    let mut by_rank: Vec<usize> = (0..COLUMNS.len()).collect();
    by_rank.sort_by_key(|&place| COLUMNS[place].rank);
    let (mut taken, mut chosen) = (0, Vec::new());
    for place in by_rank {
        taken += widths[place] + if chosen.is_empty() { 0 } else { GAP.len() };
        if RANK_KEPT < COLUMNS[place].rank && width < taken {
            break;
        }
        chosen.push(place);
    }
    chosen.sort_unstable();
    chosen
}

/// The cluster's summary line, most important part first. Parts that do not fit are omitted.
fn summary(cluster: &Cluster, health: &Health, width: usize) -> String {
    let (live, capacity) = health.total_fill_bytes(cluster);
    let parts = [
        format!("{} of {} members alive", cluster.alive(), cluster.expected()),
        if cluster.is_settled() { "settled" } else { "not settled" }.to_owned(),
        format!(
            "{} requests/s",
            cluster.requests_per_second().map_or_else(|| UNKNOWN.to_owned(), per_second)
        ),
        format!("{} keys", cluster.keys().map_or_else(|| UNKNOWN.to_owned(), grouped)),
        format!("{} of memory", share(live, capacity)),
    ];
    let clocks =
        health.clock_offset_ms_max().map(|offset| format!("max clock offset {} ms", grouped(offset)));
    let mut text = String::new();
    for part in parts.into_iter().chain(clocks) {
        let longer = if text.is_empty() { part } else { format!("{text} · {part}") };
        if width < width_of(&longer) {
            break;
        }
        text = longer;
    }
    text
}

fn tone(state: State) -> Tone {
    match state {
        State::Alive | State::Left => Tone::Plain,
        State::CatchingUp | State::Aside | State::Leaving => Tone::Doubtful,
        State::Silent | State::Down => Tone::Bad,
    }
}

fn state(member: &Member) -> String {
    match member.state_for {
        // "Left for 5 s" would suggest that the member returns.
        Some(time) if member.state == State::Left => format!("left {} ago", duration(time)),
        Some(time) => format!("{} for {}", member.state.name(), duration(time)),
        None => member.state.name().to_owned(),
    }
}

fn figure(member: &Member, words: fn(&Figures) -> Option<String>) -> String {
    member.figures.as_ref().and_then(words).unwrap_or_else(|| UNKNOWN.to_owned())
}

fn rate(figures: &Figures) -> Option<String> {
    figures.requests_per_second.map(per_second)
}

fn reply(figures: &Figures) -> Option<String> {
    Some(milliseconds(figures.reply?.as_secs_f64() * 1e3))
}

fn milliseconds(millis: f64) -> String {
    if millis < 10.0 { format!("{millis:.1} ms") } else { format!("{millis:.0} ms") }
}

fn memory(member: &Member, health: &Health) -> String {
    health.fill_bytes(member).map_or_else(|| UNKNOWN.to_owned(), |(live, capacity)| share(live, capacity))
}

fn keys(figures: &Figures) -> Option<String> {
    Some(grouped(figures.keys))
}

fn hints(figures: &Figures) -> Option<String> {
    Some(grouped(figures.hints))
}

fn or_unknown(name: &str) -> String {
    if name.is_empty() { UNKNOWN.to_owned() } else { shown(name) }
}

fn per_second(rate: f64) -> String {
    grouped(rate.round() as u64)
}

fn share(part: u64, whole: u64) -> String {
    if whole == 0 {
        return UNKNOWN.to_owned();
    }
    format!("{:.0} %", part as f64 * 100.0 / whole as f64)
}

/// Formats a number with thousands separators.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if 0 < place && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

fn padded(cell: &str, place: usize, width: usize) -> String {
    let blanks = " ".repeat(width.saturating_sub(width_of(cell)));
    if COLUMNS[place].is_number { blanks + cell } else { cell.to_owned() + &blanks }
}

/// Breaks a text at spaces into at most [`WRAPPED_LINES_MAX`] lines, and indents all but the first.
fn wrapped(text: &str, tone: Tone, width: usize) -> Vec<Line> {
    let (mut lines, mut rest) = (Vec::new(), text.to_owned());
    while width < width_of(&rest) && lines.len() + 1 < WRAPPED_LINES_MAX {
        let spaces = rest.match_indices(' ').map(|(at, _)| at).filter(|at| !rest[..*at].trim().is_empty());
        let Some(at) = spaces.take_while(|at| width_of(&rest[..*at]) <= width).last() else { break };
        lines.push(Line { text: rest[..at].trim_end().to_owned(), tone });
        rest = format!("{INDENT}{}", rest[at..].trim_start());
    }
    lines.push(Line { text: cut(&rest, width), tone });
    lines
}

/// Truncates text to `width` columns, with an ellipsis if it was too long.
pub fn cut(text: &str, width: usize) -> String {
    if width_of(text) <= width {
        return text.to_owned();
    }
    let mut left = width.saturating_sub(1);
    let mut kept: String = text
        .chars()
        .take_while(|character| {
            let fits = columns_of(*character) <= left;
            left = left.saturating_sub(columns_of(*character));
            fits
        })
        .collect();
    if 0 < width {
        kept.push('…');
    }
    kept
}

/// How many columns of a terminal a text takes.
fn width_of(text: &str) -> usize {
    text.chars().map(columns_of).sum()
}

/// A character's approximate display width: two for East Asian scripts and emoji. That is accurate enough for names.
fn columns_of(character: char) -> usize {
    match character {
        '\u{1100}'..='\u{115f}'
        | '\u{2e80}'..='\u{a4cf}'
        | '\u{ac00}'..='\u{d7a3}'
        | '\u{f900}'..='\u{faff}'
        | '\u{fe30}'..='\u{fe6f}'
        | '\u{ff00}'..='\u{ff60}'
        | '\u{ffe0}'..='\u{ffe6}'
        | '\u{1f300}'..='\u{1faff}'
        | '\u{20000}'..='\u{3fffd}' => 2,
        _ => 1,
    }
}

#[cfg(test)]
mod tests;
