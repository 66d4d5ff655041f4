//! The report of a violation: the key's history around the failing requests, and the faults at that time.

use super::SHOWN_AROUND;
use crate::checks::history::{Action, History, OpId, Seen};
use crate::faults::fault_log::Window;
use crate::world::BEGIN;
use crate::world::client::key_of;
use crate::world::host::Host;
use std::fmt::Write;
use violet_base::time::{Duration, Instant};

/// A key as text.
#[must_use]
pub fn name_of(history: &History, key: usize) -> String {
    history.keys.get(key).map_or_else(
        || "-".to_owned(),
        |key| String::from_utf8_lossy(key.as_bytes()).trim_end_matches('\0').to_owned(),
    )
}

/// The history of a key around some of its requests (or its end), and what the nodes hold now.
#[must_use]
pub fn tell(history: &History, hosts: &[Host], key: usize, focus: &[OpId]) -> String {
    let of_key = |id: &OpId| history.ops[*id].key == key || history.ops[*id].key == usize::MAX;
    let ops: Vec<OpId> = (0..history.ops.len()).filter(of_key).collect();
    let places = focus.iter().filter_map(|id| ops.iter().position(|op| op == id));
    let places: Vec<usize> = places.chain([ops.len()]).collect();
    let is_shown = |place: usize| places.iter().any(|near| place.abs_diff(*near) <= SHOWN_AROUND);
    let mut story = String::new();
    let mut skipped = 0;
    for (place, id) in ops.iter().enumerate() {
        if !is_shown(place) {
            skipped += 1;
            continue;
        }
        if 0 < skipped {
            story.push_str(&format!("  ({skipped} more)\n"));
            skipped = 0;
        }
        story.push_str(&line_of(history, *id, focus.contains(id)));
    }
    for (node, host) in hosts.iter().enumerate() {
        let Some((version, value)) = host.record(&key_of(&name_of(history, key))) else { continue };
        let value = value.map_or("removed".to_owned(), |value| begin_of(&value));
        story.push_str(&format!("  n{node} (start {}) holds {value} as {version:?}\n", host.boots));
    }
    story + &faults_around(history, focus)
}

/// The faults during and shortly before these requests.
fn faults_around(history: &History, focus: &[OpId]) -> String {
    let ops = || focus.iter().map(|id| &history.ops[*id]);
    let since = ops().map(|op| op.invoked).min().unwrap_or(Instant::FAR);
    let until = ops().map(|op| op.window().until.max(op.last_sent)).max().unwrap_or(Instant::ZERO);
    faults_during(history, Window { since, until })
}

/// The faults and flushes during and shortly before this time.
pub(super) fn faults_during(history: &History, during: Window) -> String {
    const SHORTLY: Duration = Duration::from_secs(3);
    let is_near = |window: Window| window.extended(SHORTLY).overlaps(during);
    let time = |at: Instant| {
        if at == Instant::FAR { "never".into() } else { format!("+{:.3}s", at.since(BEGIN).as_secs_f64()) }
    };
    let outages = history.faults.outages.iter().filter(|it| is_near(it.window)).map(|it| {
        format!(
            "  fault: n{} {:?} {} .. {}\n",
            it.node,
            it.kind,
            time(it.window.since),
            time(it.window.until)
        )
    });
    let partitions = history.faults.partitions.iter().filter(|it| is_near(it.until(it.recovered))).map(|it| {
        let [since, removed, healed, reconnected, recovered] = [it.since, it.removed, it.healed, it.reconnected, it.recovered].map(time);
        format!("  fault: partition {since} .. {healed}, evicted {removed}, reconnected {reconnected}, recovered {recovered}\n")
    });
    let flushes = history.floors.flushes.iter().filter(|it| is_near(it.window));
    let flushes =
        flushes.map(|it| format!("  flush_all {} .. {}\n", time(it.window.since), time(it.window.until)));
    outages.chain(partitions).chain(flushes).collect()
}

pub(super) fn line_of(history: &History, id: OpId, matters: bool) -> String {
    let op = &history.ops[id];
    let seconds = |at: Instant| at.since(BEGIN).as_secs_f64();
    let mark = if matters { '*' } else { ' ' };
    let mut line = format!("{mark} op {id} +{:.6}s", seconds(op.invoked));
    let action = match &op.action {
        Action::Put { value, .. } => format!("put {}", begin_of(value)),
        Action::Get => "get".to_owned(),
        Action::Remove => "remove".to_owned(),
        Action::Wipe { round } => format!("wipe-out {round:x}"),
    };
    let until = op.returned.map_or("open".to_owned(), |at| format!("+{:.6}s", seconds(at)));
    let seen = match &op.seen {
        Seen::Found(put) => match &history.ops[*put].action {
            Action::Put { value, .. } => format!("{} (op {put})", begin_of(value)),
            Action::Get | Action::Remove | Action::Wipe { .. } => "?".to_owned(),
        },
        other => format!("{other:?}"),
    };
    write!(line, " .. {until} c{} {action} via n{} -> {seen}", op.client, op.asked)
        .expect("writing to a string cannot fail");
    if let Some(at) = op.lost_at {
        line.push_str(&format!(" (LOST at +{:.6}s)", seconds(at)));
    }
    if let Some(node) = op.answered_by {
        line.push_str(&format!(" by n{node}"));
    }
    if let Some(version) = op.version {
        let holders: Vec<String> = op.holders.iter().map(|node| format!("n{node}")).collect();
        line.push_str(&format!(", {version:?} on {}", holders.join(" ")));
    }
    line.push_str(&format!(", replicas {:?}", op.replicas));
    if 1 < op.copies + op.abandoned_ids {
        let (copies, shed, last) = (op.copies, op.abandoned_ids, seconds(op.last_sent));
        line.push_str(&format!(
            ", {copies} copies via {:?} until +{last:.3}s, {shed} shed IDs",
            op.front_ends
        ));
    }
    line + "\n"
}

pub(super) fn begin_of(value: &[u8]) -> String {
    // A value begins with its number and ends its second word there.
    let end =
        value.iter().enumerate().filter(|(_, byte)| **byte == b' ').nth(1).map_or(value.len(), |(at, _)| at);
    format!("\"{}\"", value[..end.min(24)].escape_ascii())
}
