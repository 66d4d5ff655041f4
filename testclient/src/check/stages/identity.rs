//! Stages for reply format, packet loss, and the commands that report PID, members and statistics.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use violet_cli_support::process;
use violet_client::wire::decode_response;
use violet_client::{Format, Operation, Reply, Status, Value};

use crate::session::cluster::{Cluster, Finding, Packet, StageResult, fail};
use crate::session::watch::{self, BadReply};
use violet_measure::load::{Ask, Call};
use violet_measure::machine;
use violet_measure::raw_datagram;

/// How long to wait for a reply, and then for a duplicate.
const PATIENCE: Duration = Duration::from_secs(1);
const LINGER: Duration = Duration::from_millis(100);
/// The `reply-form` stage is undecided after this many unanswered attempts of one operation.
const ATTEMPTS_MAX: usize = 5;
/// The words of the note on a GET that several replicas answer.
const FAN_OUT: &str = "servers replied, as in the fan-out GET of 2015";
/// The requests of one round of the `loss` stage, which has no retries.
const LOSS_PROBES: usize = 500;
/// The clients of each round. A lost request holds its client up, so the rounds that only a lossy server needs have more.
const LOSS_CLIENTS: [usize; 8] = [8, 32, 32, 32, 32, 32, 32, 32];
/// The `loss` stage stops early after this many lost requests, if they are clearly too many.
const LOST_REQUESTS_MAX: usize = 32;
/// Share of lost requests that is still called healthy.
const LOSS_SHARE_MAX: f64 = 0.08;

/// Checks that each datagram gets exactly one reply with its ID, or a GET one from each replica. A protobuf reply must have every field that proto2
/// readers require, and a raw reply nothing after the code except a value.
pub fn reply_form(cluster: &mut Cluster) -> StageResult {
    let key = cluster.fresh_key();
    let value = Value { bytes: b"form", version: 0 };
    let mut stranger = None;
    for server in [0, cluster.any()] {
        let operations = [
            (cluster.alive_operation(), false),
            (Operation::Put { key, value }, false),
            (Operation::Get { key }, true),
            (Operation::Remove { key }, false),
            (Operation::Get { key }, false),
            (Operation::Remove { key }, false),
        ];
        for (operation, carries_value) in operations {
            let from = one_form(cluster, server, operation, carries_value)?;
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            stranger = stranger.or((!is_listed(cluster, from)).then_some((from, cluster.servers[server])));
        }
    }
    if let Some((from, asked)) = stranger {
        cluster.note(format!(
            "a reply to a request for {asked} came from another address or port, {from}. The course's clients accept \
             that, but NAT, firewalls and connected sockets drop it; reply from the socket that received the request"
        ));
    }
    Ok(())
}

/// Checks the reply to one request, and returns its source.
fn one_form(
    cluster: &mut Cluster,
    server: usize,
    operation: Operation<'_>,
    carries_value: bool,
) -> Result<SocketAddr, Finding> {
    let mut replies = Vec::new();
    let mut packet = cluster.packet(operation);
    for _ in 0..ATTEMPTS_MAX {
        replies = cluster.listen(server, &packet.bytes, &packet.what, PATIENCE, LINGER)?;
        if !replies.is_empty() {
            break;
        }
        // Use a new ID, so that a late reply to the lost attempt is not taken for a duplicate.
        packet = cluster.packet(operation);
    }
    let what = format!("{} via {}", packet.what, cluster.servers[server]);
    match replies.len() {
        0 => return Err(Finding::Undecided(format!("{what}: no reply to {ATTEMPTS_MAX} datagrams"))),
        1 => {}
        count if is_fan_out(cluster, operation, &replies) => {
            if !cluster.notes.iter().any(|note| note.contains(FAN_OUT)) {
                cluster.note(format!("{what}: {count} {FAN_OUT}; the 2019 clients accept only one reply"));
            }
        }
        count => {
            return fail(format!(
                "{what}: {count} replies to one datagram; the 2019 clients accept only one"
            ));
        }
    }
    for (from, reply) in &replies {
        check_form(cluster, &packet, carries_value, *from, reply)
            .map_err(|reply| Finding::BadReply(what.clone(), reply))?;
    }
    Ok(replies[0].0)
}

/// Whether several servers have each sent the same reply to a GET, and no grader forbids that.
fn is_fan_out(cluster: &Cluster, operation: Operation<'_>, replies: &[(SocketAddr, Vec<u8>)]) -> bool {
    let sources: BTreeSet<SocketAddr> = replies.iter().map(|(from, _)| *from).collect();
    matches!(operation, Operation::Get { .. })
        && cluster.overrides.grader.is_none_or(|year| year.format() == Format::Raw)
        && sources.len() == replies.len()
        && sources.iter().all(|from| is_listed(cluster, *from))
        && replies.iter().all(|(_, reply)| *reply == replies[0].1)
}

fn is_listed(cluster: &Cluster, from: SocketAddr) -> bool {
    let plain = |address: &SocketAddr| (address.ip().to_canonical(), address.port());
    cluster.servers.iter().any(|listed| plain(listed) == plain(&from))
}

fn check_form(
    cluster: &Cluster,
    packet: &Packet,
    carries_value: bool,
    from: SocketAddr,
    reply: &[u8],
) -> Result<(), Box<BadReply>> {
    let awaited = cluster.awaited(packet);
    let with_defect = |defect| BadReply::with_defect(&awaited, Some(from), reply, defect);
    let response = decode_response(cluster.format, packet.command, reply);
    let bad_reply = match cluster.format {
        _ if !response.is_ok_and(|response| response.id == packet.id) => {
            BadReply::new(&awaited, Some(from), reply)
        }
        Format::Protobuf if !raw_datagram::is_readable_by_proto2(reply) => with_defect(
            "the reply omits errCode when it is 0, which breaks clients from before 2021".to_owned(),
        ),
        Format::Raw if !carries_value && reply.len() != 17 => {
            with_defect(format!("expected a reply of 17 bytes, got {}", reply.len()))
        }
        Format::Protobuf | Format::Raw => return Ok(()),
    };
    Err(Box::new(bad_reply))
}

/// Whether the losses are three standard deviations from the limit, so that more requests would not change the verdict.
fn is_loss_clear(asked: usize, lost: usize) -> bool {
    let limit = LOSS_SHARE_MAX * asked as f64;
    3.0 * (limit * (1.0 - LOSS_SHARE_MAX)).sqrt() < (lost as f64 - limit).abs()
}

/// Sends health checks without retries, and fails if too large a fraction goes unanswered.
pub fn loss(cluster: &mut Cluster) -> StageResult {
    let live = cluster.live();
    let (asked, unanswered, mut surplus) = (Cell::new(0), Cell::new(0), 0);
    let (servers, format, random) = (&cluster.servers, cluster.format, &mut cluster.random);
    let is_too_lossy = || LOSS_SHARE_MAX * (asked.get() as f64) < unanswered.get() as f64;
    let is_clear = || is_loss_clear(asked.get(), unanswered.get());
    for (round, clients) in (1..).zip(LOSS_CLIENTS) {
        let tally = watch::run_batch(
            Some(&cluster.watch),
            servers,
            format,
            &[PATIENCE],
            clients,
            |_| {
                let has_failed = LOST_REQUESTS_MAX <= unanswered.get() && is_too_lossy() && is_clear();
                if asked.get() == round * LOSS_PROBES || has_failed {
                    return None;
                }
                asked.set(asked.get() + 1);
                Some((Call { server: live[random.below(live.len())], ask: Ask::IsAlive }, ()))
            },
            |(), end| unanswered.set(unanswered.get() + usize::from(end.status().is_none())),
        )?;
        let counts = tally.counts();
        surplus += counts.foreign + counts.duplicates + counts.late + tally.surplus;
        if is_clear() || cluster.watch.is_decided() {
            break;
        }
    }
    let (is_too_lossy, asked, lost) = (is_too_lossy(), asked.get(), unanswered.get());
    if is_too_lossy {
        // Many surplus replies suggest that the missing ones did arrive, but with another request's ID.
        return fail(if lost as u64 <= 2 * surplus {
            format!(
                "{lost} of {asked} requests got no reply, but {surplus} replies carried another request's id"
            )
        } else {
            format!("{lost} of {asked} datagrams were lost: no answer within 1 s")
        });
    }
    if 0 < lost {
        cluster.note(format!("{lost} of {asked} datagrams were lost"));
    }
    Ok(())
}

/// Asks a server; `None` when it does not know the command.
fn ask_optional(
    cluster: &mut Cluster,
    server: usize,
    operation: Operation<'_>,
) -> Result<Option<Reply>, Finding> {
    let what = cluster.packet(operation).what;
    let reply = cluster.ask(server, operation)?;
    if reply.status == Status::UnknownCommand {
        return Ok(None);
    }
    cluster.insist(&what, server, &reply, Status::Success)?;
    Ok(Some(reply))
}

/// The process id of every live server, by its index.
pub fn pids(cluster: &mut Cluster) -> Result<BTreeMap<usize, i32>, Finding> {
    let mut pids = BTreeMap::new();
    for server in cluster.live() {
        let place = cluster.servers[server];
        let reply = ask_optional(cluster, server, Operation::GetPid)?;
        match (reply, cluster.format) {
            (None, Format::Raw) => {
                return Err(Finding::Skip("GETPID is not supported (2015 protocol)".to_owned()));
            }
            (None, Format::Protobuf) => return fail(format!("GETPID via {place}: code 5 (unknown command)")),
            (Some(Reply { pid: Some(pid), .. }), _) if 0 < pid => pids.insert(server, pid),
            (Some(reply), _) => return fail(format!("GETPID via {place}: process id {:?}", reply.pid)),
        };
    }
    Ok(pids)
}

/// Checks that each server reports a distinct PID. On loopback the process must exist, and should own the port.
pub fn pid(cluster: &mut Cluster) -> StageResult {
    let pids = pids(cluster)?;
    let mut owners: BTreeMap<i32, usize> = BTreeMap::new();
    for (&server, &pid) in &pids {
        let place = cluster.servers[server];
        if let Some(&other) = owners.get(&pid) {
            return fail(format!("{} and {place} both report process {pid}", cluster.servers[other]));
        }
        owners.insert(pid, server);
        if place.ip().is_loopback() && process::Status::of(pid).is_none() {
            return fail(format!("{place} reports process {pid}, which does not exist"));
        }
        if place.ip().is_loopback() && !machine::owns_udp_port(pid, place) {
            cluster.note(format!("cannot confirm that process {pid} owns the port of {place}"));
        }
    }
    Ok(())
}

/// The member counts of all live servers.
pub fn counts(cluster: &mut Cluster) -> Result<BTreeMap<usize, i32>, Finding> {
    let mut counts = BTreeMap::new();
    for server in cluster.live() {
        let place = cluster.servers[server];
        let reply = ask_optional(cluster, server, Operation::GetMembershipCount)?;
        match (reply, cluster.format) {
            (None, Format::Raw) => return Err(Finding::Skip("not supported in this format".to_owned())),
            (None, Format::Protobuf) => {
                return fail(format!("{place} does not support GETMEMBERSHIPCOUNT (code 5)"));
            }
            (Some(Reply { membership_count: Some(count), .. }), _) => counts.insert(server, count),
            (Some(_), _) => return fail(format!("{place} answers GETMEMBERSHIPCOUNT without a count")),
        };
    }
    Ok(counts)
}

/// Every live server counts all live servers, itself included, without any time to settle.
pub fn membership_count(cluster: &mut Cluster) -> StageResult {
    let expected = cluster.live().len();
    for (server, count) in counts(cluster)? {
        if usize::try_from(count) != Ok(expected) {
            return fail(format!("{} reports {count} members, expected {expected}", cluster.servers[server]));
        }
    }
    Ok(())
}

/// Text from every server, if the command is known.
fn optional_text(cluster: &mut Cluster, operation: Operation<'_>) -> Result<Vec<String>, Finding> {
    let mut texts = Vec::new();
    for server in cluster.live() {
        let Some(reply) = ask_optional(cluster, server, operation)? else {
            return Err(Finding::Skip("not supported by these servers (code 5)".to_owned()));
        };
        let place = cluster.servers[server];
        match String::from_utf8(reply.value.unwrap_or_default()) {
            Ok(text) if !text.is_empty() => texts.push(text),
            Ok(_) => return fail(format!("{place} returned success without a value")),
            Err(_) => return fail(format!("{place} returned invalid UTF-8")),
        }
    }
    Ok(texts)
}

/// Checks that every server's member list has at least one line per live server.
pub fn membership_list(cluster: &mut Cluster) -> StageResult {
    let live = cluster.live().len();
    let texts = optional_text(cluster, Operation::GetMembershipList)?;
    let lines = texts.iter().map(|text| text.lines().count());
    if let Some(lines) = lines.filter(|&lines| lines < live).min() {
        return fail(format!("the member list has {lines} lines, but {live} servers are alive"));
    }
    Ok(())
}

/// Checks that every server's statistics are valid JSON.
pub fn stats(cluster: &mut Cluster) -> StageResult {
    for text in optional_text(cluster, Operation::GetStats)? {
        if let Err(error) = serde_json::from_str::<serde_json::Value>(&text) {
            return fail(format!("the statistics are not valid JSON: {error}"));
        }
    }
    Ok(())
}
