//! A cluster overview. [`Watcher`] fetches the membership list, and then all live members' statistics concurrently. It needs
//! only one seed address. [`Sheet`] aggregates the replies without I/O.
//!
//! [`Client::poll`] decides when a member is silent; members that are down are skipped. If the
//! source of the list fails, other members supply it. If none replies, the previous list is reused.
//!
//! Site names and event texts come from the network. Escape them before display.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Instant;

use crate::blocking::{Client, Error, Polled, succeed};
use crate::wire::{Operation, Status};

pub use violet_overview::*;
#[doc(inline)]
pub use violet_stats as stats;

/// The most servers that are asked for the membership list at once.
const TELLERS_MAX: usize = 3;
/// The most entries parsed from a membership list: several times the size of any real cluster.
const MEMBERS_MAX: usize = 2_000;

/// Polls a cluster repeatedly.
#[derive(Debug)]
pub struct Watcher {
    started: Instant,
    sheet: Sheet,
    /// The last list, and who gave it.
    list: Option<(SocketAddr, Vec<Listed>)>,
    /// The members to ask for the next list: the source of the last list, then others that answered the last poll.
    tellers: Vec<SocketAddr>,
}

impl Default for Watcher {
    fn default() -> Self {
        Self { started: Instant::now(), sheet: Sheet::default(), list: None, tellers: Vec::new() }
    }
}

impl Watcher {
    /// Polls once. The first call fetches the membership list using the client's servers and retry policy.
    ///
    /// # Errors
    /// Any [`Error`], if the initial membership list cannot be fetched.
    pub fn look(&mut self, client: &mut Client) -> Result<Cluster, Error> {
        let (seen_by, members) = match self.list.take() {
            None => Self::member_list(client)?,
            Some(last) => self.ask_for_list(client).unwrap_or(last),
        };
        Ok(self.poll(client, seen_by, members))
    }

    /// The first step of an initial [`Self::look`]: fetches the membership list. Returns it with the server that supplied it.
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn member_list(client: &mut Client) -> Result<(SocketAddr, Vec<Listed>), Error> {
        let (server, reply) = client.ask_any(Operation::GetMembershipList)?;
        succeed(server, &reply)?;
        Ok((server, listed(&reply.text().ok_or(Error::Incomplete(server))?)))
    }

    /// The second step: polls the live members of a list.
    pub fn poll(&mut self, client: &mut Client, seen_by: SocketAddr, members: Vec<Listed>) -> Cluster {
        let alive: Vec<SocketAddr> =
            members.iter().filter(|member| member.is_alive).map(|member| member.address).collect();
        let now = self.started.elapsed();
        let mut answers = ask(client, &alive).into_iter();
        let told: Vec<(Listed, Option<Answer>)> = members
            .iter()
            .map(|member| (*member, if member.is_alive { answers.next().flatten() } else { None }))
            .collect();
        let answering = told.iter().filter(|(_, answer)| answer.is_some()).map(|(member, _)| member.address);
        self.tellers = answering.filter(|address| *address != seen_by).take(TELLERS_MAX - 1).collect();
        // Prefer the same source while it answers, because lists differ across a network partition.
        self.tellers.insert(0, seen_by);
        self.list = Some((seen_by, members));
        self.sheet.add(now, seen_by, told)
    }

    /// Polls once, like [`Self::look`], but first asks every server of the client for its membership list. The list with the
    /// most live members counts, and [`Self::health`] also names the servers outside that cluster.
    ///
    /// # Errors
    /// Any [`Error`], if no server supplies a list.
    pub fn look_at_all(&mut self, client: &mut Client) -> Result<Cluster, Error> {
        let servers = client.servers().to_vec();
        let replies = client.poll(&servers, Operation::GetMembershipList);
        let lists = replies.iter().map(|reply| Some(listed(&text_of(reply)?)));
        let lists: Vec<(SocketAddr, Option<Vec<Listed>>)> = servers.into_iter().zip(lists).collect();
        let answered = lists.iter().filter_map(|(server, list)| Some((*server, list.clone()?)));
        let largest =
            answered.rev().max_by_key(|(_, list)| alive(list).len()).filter(|(_, list)| !list.is_empty());
        let cluster = match largest {
            Some((seen_by, members)) => self.poll(client, seen_by, members),
            // `look` uses the client's own retry policy, and returns an error that gives the cause.
            None => return self.look(client),
        };
        let members = self.list.as_ref().map_or(&[][..], |(_, members)| members);
        self.sheet.set_outsiders(outsiders(members, &lists));
        Ok(cluster)
    }

    /// The health reports from the latest [`Self::look`].
    #[must_use]
    pub fn health(&self) -> &Health {
        self.sheet.health()
    }

    fn ask_for_list(&self, client: &mut Client) -> Option<(SocketAddr, Vec<Listed>)> {
        let others = client.servers().iter().filter(|server| !self.tellers.contains(server));
        let tellers: Vec<SocketAddr> = self.tellers.iter().chain(others).copied().take(TELLERS_MAX).collect();
        let replies = client.poll(&tellers, Operation::GetMembershipList);
        tellers.into_iter().zip(replies).find_map(|(teller, reply)| {
            let members = listed(&text_of(&reply)?);
            (!members.is_empty()).then_some((teller, members))
        })
    }
}

/// Fetches the members' statistics concurrently, with `None` for each member that does not reply.
pub fn ask(client: &mut Client, members: &[SocketAddr]) -> Vec<Option<Answer>> {
    let answer = |reply| Some(Answer { stats: text_of(&reply)?, after: reply.ok().map(|it| it.after) });
    client.poll(members, Operation::GetStats).into_iter().map(answer).collect()
}

/// The members of the servers' clusters that are not among the client's servers, unless they have left. A server that knows no
/// membership list has none.
///
/// # Errors
/// Any [`Error`], if no server supplies a list.
pub fn unlisted_members(client: &mut Client) -> Result<BTreeSet<SocketAddr>, Error> {
    let servers = client.servers().to_vec();
    let replies = client.poll(&servers, Operation::GetMembershipList);
    let mut members: Vec<Listed> =
        replies.iter().filter_map(text_of).flat_map(|text| listed(&text)).collect();
    if members.is_empty() {
        members = match Watcher::member_list(client) {
            Err(Error::Refused { status: Status::UnknownCommand, .. }) => Vec::new(),
            list => list?.1,
        };
    }
    let staying = members.iter().filter(|member| !member.has_left).map(|member| member.address);
    let mut unlisted: BTreeSet<_> = staying.filter(|address| !servers.contains(address)).collect();
    if !unlisted.is_empty() {
        // Behind NAT, the members know a server under another address.
        for address in ask(client, &servers).into_iter().filter_map(|answer| answer?.parse()?.address) {
            unlisted.remove(&address);
        }
    }
    Ok(unlisted)
}

/// `None` for a silent member. An error status or a part of a reply proves life too, and gives an empty text.
fn text_of(result: &Result<Polled, Error>) -> Option<String> {
    match result {
        Ok(polled) => Some(polled.reply.text().unwrap_or_default()),
        Err(error) => matches!(error, Error::Incomplete(_)).then(String::new),
    }
}

fn alive(members: &[Listed]) -> BTreeSet<SocketAddr> {
    members.iter().filter(|member| member.is_alive).map(|member| member.address).collect()
}

/// The listed servers outside this cluster, and whether each answered. A server that answered is outside if its list
/// shares no live member with `members`, a test that works behind NAT. A silent server is outside if it is not a member,
/// unless no server of its address family answered: a host name may have an address in an unused family.
fn outsiders(members: &[Listed], lists: &[(SocketAddr, Option<Vec<Listed>>)]) -> Vec<(SocketAddr, bool)> {
    let live = alive(members);
    let is_outside = |server: &SocketAddr, list: &Option<Vec<Listed>>| match list {
        Some(list) => !list.is_empty() && alive(list).is_disjoint(&live),
        None => {
            members.iter().all(|member| member.address != *server)
                && lists.iter().any(|(other, list)| list.is_some() && other.is_ipv4() == server.is_ipv4())
        }
    };
    lists
        .iter()
        .filter(|(server, list)| is_outside(server, list))
        .map(|(server, list)| (*server, list.is_some()))
        .collect()
}

/// Parses a membership list: one `address state` per line, followed by `left` for a decommissioned member.
fn listed(text: &str) -> Vec<Listed> {
    let member = |line: &str| {
        let mut words = line.split(' ');
        let (address, state) = (words.next()?.parse().ok()?, words.next()?);
        let has_left = words.next() == Some("left");
        Some(Listed { address, is_alive: state == "alive", has_left, owned_share: None })
    };
    text.lines().filter_map(member).take(MEMBERS_MAX).collect()
}
