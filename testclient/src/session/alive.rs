//! Liveness checks: finds which servers answer, and describes those that do not.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use violet_client::{Format, RetryPolicy, Status};

use crate::session::watch;
use violet_measure::batch;
use violet_measure::load::phase::format_name;
use violet_measure::load::{Ask, Call};

/// The timeout of a liveness check.
const LIFE_WAIT: Duration = Duration::from_millis(1_700);

/// The short attempt timeouts for a server that was already silent, but may have come back.
const AGAIN_WAITS: [Duration; 5] = [Duration::from_millis(50); 5];
/// The timeout of each of the [`DIAGNOSIS_PROBES`], which are not retried.
const DIAGNOSIS_WAITS: [Duration; 1] = [Duration::from_millis(250)];

/// Health checks that look for an invalid reply. A sign-extended checksum spoils only every second one.
const DIAGNOSIS_PROBES: usize = 32;

/// Repeats [`alive`], with a shorter timeout for the servers that were silent according to `before`.
///
/// # Errors
/// Sockets that cannot be opened.
pub fn still_alive(servers: &[SocketAddr], before: &[bool], format: Format) -> Result<Vec<bool>> {
    let mut now = vec![false; servers.len()];
    for (was_alive, waits) in [(true, life_waits().as_slice()), (false, AGAIN_WAITS.as_slice())] {
        let places: Vec<usize> = (0..servers.len()).filter(|&place| before[place] == was_alive).collect();
        let chosen: Vec<SocketAddr> = places.iter().map(|&place| servers[place]).collect();
        if !chosen.is_empty() {
            let found = alive_within(&chosen, format, waits)?;
            places.into_iter().zip(found).for_each(|(place, alive)| now[place] = alive);
        }
    }
    Ok(now)
}

/// For each server whether it gives a sign of life in this format.
///
/// # Errors
/// Sockets that cannot be opened.
pub fn alive(servers: &[SocketAddr], format: Format) -> Result<Vec<bool>> {
    alive_within(servers, format, &life_waits())
}

fn life_waits() -> Vec<Duration> {
    RetryPolicy::polling().lasting(LIFE_WAIT).waits
}

fn alive_within(servers: &[SocketAddr], format: Format, waits: &[Duration]) -> Result<Vec<bool>> {
    let mut alive = vec![false; servers.len()];
    let mut queue = 0..servers.len();
    let next = |_: &mut Vec<u8>| queue.next().map(|server| (Call { server, ask: Ask::IsAlive }, server));
    let on_end = |server: usize, end: violet_measure::load::End<'_>| {
        // Raw-format servers answer the probe with "unknown command". An overloaded server is alive too.
        let is_sign = |status| matches!(status, Status::Success | Status::UnknownCommand | Status::Overload);
        alive[server] = end.status().is_some_and(is_sign);
    };
    batch::run(servers, format, waits, servers.len().max(1), next, on_end)?;
    Ok(alive)
}

/// Asks the servers that gave no sign of life again. If one sends invalid replies, returns a line with their defect.
///
/// # Errors
/// Sockets that cannot be opened.
pub fn invalid_reply_text(servers: &[SocketAddr], alive: &[bool], format: Format) -> Result<Option<String>> {
    let suspects = (0..servers.len()).filter(|&server| !alive[server]);
    let mut queue = suspects.cycle().take(DIAGNOSIS_PROBES.max(servers.len()));
    let next = |_: &mut Vec<u8>| queue.next().map(|server| (Call { server, ask: Ask::IsAlive }, ()));
    let (mut first, clients) = (None, DIAGNOSIS_PROBES.max(servers.len()));
    batch::run_observed(servers, format, &DIAGNOSIS_WAITS, clients, next, |(), _| {}, &mut |unmatched| {
        first.get_or_insert_with(|| (unmatched.from, watch::diagnose(format, unmatched)));
    })?;
    Ok(first.map(|(from, reply)| {
        let server = from.map_or("a server".to_owned(), |from| from.to_string());
        let (format, defect) = (format_name(format), reply.defect);
        format!("{server} sends invalid {format} replies: {defect}; 'violet-testclient check' shows one")
    }))
}

/// A line that names the silent servers; `None` if all are alive.
pub fn silence_text(servers: &[SocketAddr], alive: &[bool], format: Format) -> Option<String> {
    let silent: Vec<String> = servers
        .iter()
        .zip(alive)
        .filter(|(_, alive)| !**alive)
        .map(|(server, _)| server.to_string())
        .collect();
    if silent.is_empty() {
        return None;
    }
    let shown = silent[..silent.len().min(8)].join(", ");
    let more = silent.len().saturating_sub(8);
    let more = if 0 < more { format!(" and {more} more") } else { String::new() };
    let of = match silent.len() == servers.len() {
        true if servers.len() == 1 => "the only server does not answer".to_owned(),
        true => format!("none of the {} servers answers", servers.len()),
        false => format!("{} of {} servers do not answer", silent.len(), servers.len()),
    };
    Some(format!("{of} in the {format:?} format: {shown}{more}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn silent_servers_are_named() {
        let servers: Vec<SocketAddr> =
            (1..4).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).collect();
        assert_eq!(silence_text(&servers, &[true; 3], Format::Raw), None);
        assert_eq!(
            silence_text(&servers, &[true, false, true], Format::Protobuf).unwrap(),
            "1 of 3 servers do not answer in the Protobuf format: 127.0.0.1:2"
        );
        let none = silence_text(&servers, &[false; 3], Format::Raw).unwrap();
        assert!(none.starts_with("none of the 3 servers answers in the Raw format: 127.0.0.1:1, "), "{none}");
    }
}
