//! Processes that do not fit: their frames do not open here, or they are not where they say they are.
//!
//! Both are found out by [`Greeting`]s. When a frame does not open, this node tells the sender what it has itself, and
//! hears what is different. Then the two refuse each other, and each says why, once in a while. Other frames open, but
//! come from somewhere else than the address that they name, or from an earlier start than the last one. Then this node
//! sends a number to that address ([`Applicants::doubt`]): the process that repeats it is the member there, and no other
//! is.
//!
//! What a start concludes from being refused: [`Applicants::refuse_me`]. Nothing is sent here, and no frame of a member
//! costs a look at this.

use crate::ids::Generation;
use crate::peer::greeting::{Accord, Greeting};
use crate::time::{Duration, Instant};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use xxhash_rust::xxh3::xxh3_64;

/// A process whose frames do not open is greeted at most so often, until it is known why.
const GREET_EVERY: Duration = Duration::from_millis(400);
/// The same when that is known: a refusal that is not repeated ends.
const REFUSE_EVERY: Duration = Duration::from_secs(5);
/// A process that has refused this node and has said nothing for so long may be gone.
const REFUSED_FOR: Duration = Duration::from_secs(30);
/// The same line about the same process is written so often.
const SAY_EVERY: Duration = Duration::from_secs(600);
/// A process that does not answer where it says it is gets the question again after this time, so often, and is then
/// left alone.
const ASK_EVERY: Duration = Duration::from_millis(300);
const ASKS_MAX: u32 = 4;
const DOUBT_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// A process that looks here for another member is told so after this time. A node that finds no member of its list
/// takes such a process in before that.
const LOOKS_HERE_FOR: Duration = Duration::from_secs(8);
/// Processes remembered, of either kind; more are passed over.
const REMEMBERED_MAX: usize = 1_024;

/// What this node knows of processes that do not fit.
#[derive(Debug)]
pub struct Applicants {
    accord: Accord,
    me: SocketAddr,
    start: Generation,
    seed: u64,
    /// By where their datagrams come from.
    refused: BTreeMap<SocketAddr, Applicant>,
    /// Starts of members that are not at home, by the address that they name.
    claims: BTreeMap<(SocketAddr, Generation), Claim>,
}

#[derive(Debug, Default)]
struct Applicant {
    greeted_at: Instant,
    /// Which start of it was greeted: another one may be different.
    start: Generation,
    /// When it last said something that does not fit.
    refused_at: Instant,
    /// Since when it has looked here for another member.
    looks_here_since: Instant,
    /// Why, as the user was told, and when.
    said: Option<(String, Instant)>,
}

#[derive(Debug)]
struct Claim {
    /// Where its frames come from.
    from: SocketAddr,
    number: u64,
    asked_at: Instant,
    asks: u32,
    /// Another process answers there.
    is_refuted: bool,
}

/// What follows from a greeting, or from a frame of a process that is not at the address that it names.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// What is to be sent, and where.
    pub greetings: Vec<(SocketAddr, Greeting)>,
    /// Lines for this node's user.
    pub news: Vec<String>,
    /// The greeting's sender and this node refuse each other.
    pub is_refused: bool,
    /// This start answers at this member's address.
    pub proven: Option<(SocketAddr, Generation)>,
}

impl Applicants {
    /// This start of the member at `me` knows no such process yet.
    #[must_use]
    pub fn new(accord: Accord, me: SocketAddr, start: Generation, seed: u64) -> Self {
        Self { accord, me, start, seed, refused: BTreeMap::new(), claims: BTreeMap::new() }
    }

    /// What members must have in common.
    #[must_use]
    pub fn accord(&self) -> &Accord {
        &self.accord
    }

    /// A frame from there, which says that it is of this start, does not open. Returns what to say to that, if
    /// anything.
    pub fn knock(&mut self, now: Instant, from: SocketAddr, start: Generation) -> Option<Greeting> {
        let asks = self.number_for(now, from);
        let applicant = self.applicant(now, from)?;
        let is_known = applicant.refused_at != Instant::ZERO && applicant.start == start;
        if now.since(applicant.greeted_at) < if is_known { REFUSE_EVERY } else { GREET_EVERY } {
            return None;
        }
        (applicant.greeted_at, applicant.start) = (now, start);
        Some(Greeting { asks, ..self.greeting() })
    }

    /// A frame from there was opened.
    pub fn welcome(&mut self, from: SocketAddr) {
        if !self.refused.is_empty() {
            self.refused.remove(&from);
        }
    }

    /// A process has sent a greeting.
    pub fn hear(&mut self, now: Instant, from: SocketAddr, greeting: &Greeting) -> Outcome {
        let mut outcome = Outcome::default();
        if greeting.asks != 0 {
            // An answer asks nothing, so this ends.
            outcome.greetings.push((from, Greeting { answers: greeting.asks, ..self.greeting() }));
        }
        let is_denied = greeting.is_signed && greeting.denies == Some(self.me);
        let denial = || format!("advertise: this node does not answer at {}", self.me);
        let is_other = greeting.is_signed && greeting.is_other_cluster;
        let other = || "the former member's address now belongs to another cluster".into();
        let difference = self.accord.difference(greeting).or_else(|| is_denied.then(denial));
        if let Some(why) = difference.or_else(|| is_other.then(other)) {
            outcome.is_refused = true;
            outcome.news.extend(self.refuse(now, from, why));
            return outcome;
        }
        self.refused.remove(&from);
        let mut liars = Vec::new();
        for ((address, start), claim) in &mut self.claims {
            if *address == greeting.address && greeting.answers == claim.number {
                claim.is_refuted = *start != greeting.start;
                liars.extend(claim.is_refuted.then_some(claim.from));
                outcome.proven = Some((greeting.address, greeting.start));
            }
        }
        liars.into_iter().for_each(|liar| self.deny(now, liar, greeting.address, &mut outcome));
        outcome
    }

    /// A frame of the member at `address` comes from somewhere else, or from a start before the last one. `knows`: the
    /// latest name under which gossip knows that member.
    pub fn doubt(
        &mut self,
        now: Instant,
        from: SocketAddr,
        (address, start): (SocketAddr, Generation),
        knows: Generation,
    ) -> Outcome {
        let number = self.number_for(now, address);
        self.claims.retain(|_, claim| now.since(claim.asked_at) < DOUBT_AGAIN_AFTER);
        if REMEMBERED_MAX <= self.claims.len() && !self.claims.contains_key(&(address, start)) {
            return Outcome::default();
        }
        let new = Claim { from, number, asked_at: Instant::ZERO, asks: 0, is_refuted: false };
        let claim = self.claims.entry((address, start)).or_insert(new);
        if now.since(claim.asked_at) < ASK_EVERY {
            return Outcome::default();
        }
        if claim.asks < ASKS_MAX && !claim.is_refuted {
            (claim.asked_at, claim.asks) = (now, claim.asks + 1);
            let question = Greeting { asks: claim.number, knows, ..self.greeting() };
            return Outcome { greetings: vec![(address, question)], ..Outcome::default() };
        }
        let mut outcome = Outcome::default();
        self.deny(now, from, address, &mut outcome);
        outcome
    }

    /// Tells a process, and this node's user, that it is not at the address that it names.
    fn deny(&mut self, now: Instant, from: SocketAddr, address: SocketAddr, outcome: &mut Outcome) {
        let Some(applicant) = self.applicant(now, from) else { return };
        if now.since(applicant.greeted_at) < REFUSE_EVERY {
            return;
        }
        applicant.greeted_at = now;
        outcome.greetings.push((from, Greeting { denies: Some(address), ..self.greeting() }));
        let why = format!("advertise: it does not answer at {address}");
        outcome.news.extend(self.refuse(now, from, why));
    }

    /// A process looks here for a member of another cluster, which had this address before. Right after a start this
    /// node may know too little, so it says so only when that goes on.
    pub fn turn_away(&mut self, now: Instant, from: SocketAddr) -> Outcome {
        let Some(applicant) = self.applicant(now, from) else { return Outcome::default() };
        if applicant.looks_here_since == Instant::ZERO {
            applicant.looks_here_since = now;
        }
        if now.since(applicant.looks_here_since) < LOOKS_HERE_FOR
            || now.since(applicant.greeted_at) < REFUSE_EVERY
        {
            return Outcome::default();
        }
        applicant.greeted_at = now;
        let why = "it belongs to another cluster, which had a member at this node's address";
        let news = self.refuse(now, from, why.into());
        let greeting = Greeting { is_other_cluster: true, ..self.greeting() };
        let (greetings, news) = (vec![(from, greeting)], news.into_iter().collect());
        Outcome { greetings, news, is_refused: true, proven: None }
    }

    /// Whether one of these refuses this node.
    #[must_use]
    pub fn refuse_me(&self, now: Instant, is_one: impl Fn(&SocketAddr) -> bool) -> bool {
        let is_fresh = |applicant: &Applicant| now.since(applicant.refused_at) < REFUSED_FOR;
        self.refused.iter().any(|(address, applicant)| is_fresh(applicant) && is_one(address))
    }

    fn refuse(&mut self, now: Instant, from: SocketAddr, why: String) -> Option<String> {
        let applicant = self.applicant(now, from)?;
        applicant.refused_at = now;
        let is_said = |(said, at): &(String, Instant)| *said == why && now.since(*at) < SAY_EVERY;
        if applicant.said.as_ref().is_some_and(is_said) {
            return None;
        }
        let line = format!("{from} and this node refuse each other: {why}");
        applicant.said = Some((why, now));
        Some(line)
    }

    fn applicant(&mut self, now: Instant, from: SocketAddr) -> Option<&mut Applicant> {
        if REMEMBERED_MAX <= self.refused.len() && !self.refused.contains_key(&from) {
            let is_recent = |applicant: &Applicant| {
                now.since(applicant.greeted_at.max(applicant.refused_at)) < DOUBT_AGAIN_AFTER
            };
            self.refused.retain(|_, applicant| is_recent(applicant));
            if REMEMBERED_MAX <= self.refused.len() {
                return None;
            }
        }
        Some(self.refused.entry(from).or_default())
    }

    fn greeting(&self) -> Greeting {
        Greeting::new(self.me, self.start)
    }

    /// A number that cannot be guessed, and never zero.
    fn number_for(&self, now: Instant, address: SocketAddr) -> u64 {
        xxh3_64(format!("{} {} {address}", self.seed, now.as_nanos()).as_bytes()) | 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(1_000_000_000_000 + millis * 1_000_000)
    }

    fn address(port: u16) -> SocketAddr {
        ([127, 0, 0, 1], port).into()
    }

    fn node(port: u16, replicas: &str) -> Applicants {
        let accord = Accord::new([1; 32], vec![("replicas", replicas.into())]);
        Applicants::new(accord, address(port), port.into(), 7)
    }

    /// What `to` makes of a greeting that `from` has sent from this port.
    fn pass(from: &Applicants, port: u16, greeting: &Greeting, to: &mut Applicants, now: u64) -> Outcome {
        let mut datagram = Vec::new();
        greeting.seal(from.accord(), &mut datagram);
        let greeting = Greeting::open(to.accord(), &datagram).expect("it is whole");
        to.hear(at(now), address(port), &greeting)
    }

    #[test]
    fn both_say_once_what_differs() {
        let (mut here, mut there) = (node(1, "3"), node(2, "2"));
        let greeting = here.knock(at(0), address(2), 7).expect("nobody was greeted yet");
        assert_eq!(here.knock(at(100), address(2), 7), None, "not at once again");
        let outcome = pass(&here, 1, &greeting, &mut there, 1);
        let line = "127.0.0.1:1 and this node refuse each other: replicas is 3 there and 2 here";
        assert_eq!(outcome.news, [line]);
        assert!(there.refuse_me(at(2), |other| *other == address(1)));
        assert!(!there.refuse_me(at(2), |other| *other == address(3)), "it is on no list");
        let [(to, answer)] = &outcome.greetings[..] else { panic!("an answer") };
        assert_eq!(*to, address(1));
        let outcome = pass(&there, 2, answer, &mut here, 2);
        let line = "127.0.0.1:2 and this node refuse each other: replicas is 2 there and 3 here";
        assert_eq!((&outcome.news[..], outcome.greetings.len()), (&[line.to_owned()][..], 0));
        let mut knock = |start: u64| here.knock(at(1_000), address(2), start).is_some();
        assert!(!knock(7) && knock(8), "another start may be different");
        assert!(pass(&there, 2, answer, &mut here, 600_001).news.is_empty());
        assert_eq!(pass(&there, 2, answer, &mut here, 600_002).news.len(), 1, "now and then again");
        here.welcome(address(2));
        assert!(!here.refuse_me(at(600_003), |_| true), "it has changed its mind");
        assert!(!there.refuse_me(at(30_002), |_| true), "who says nothing any more may be gone");
    }

    #[test]
    fn who_is_not_where_it_says_is_found_out() {
        let (mut here, mut member, mut liar) = (node(1, "3"), node(2, "3"), node(2, "3"));
        liar.start = 9;
        let claim = (address(2), 9);
        let ask = |here: &mut Applicants, now: u64| here.doubt(at(now), address(3), claim, 0);
        let outcome = ask(&mut here, 0);
        let [(to, question)] = &outcome.greetings[..] else { panic!("a question") };
        assert_eq!((*to, ask(&mut here, 1)), (address(2), Outcome::default()));
        let outcome = pass(&here, 1, question, &mut member, 2);
        let outcome = pass(&member, 2, &outcome.greetings[0].1, &mut here, 3);
        assert_eq!(outcome.proven, Some((address(2), 2)), "the other one answers");
        let line =
            "127.0.0.1:3 and this node refuse each other: advertise: it does not answer at 127.0.0.1:2";
        assert_eq!(outcome.news, [line]);
        assert_eq!(outcome.greetings[0].0, address(3));
        let outcome = pass(&here, 1, &outcome.greetings[0].1, &mut liar, 401);
        let line = "127.0.0.1:1 and this node refuse each other: advertise: this node does not answer at 127.0.0.1:2";
        assert_eq!(outcome.news, [line]);
        assert!(liar.refuse_me(at(402), |_| true));
    }

    #[test]
    fn where_nobody_answers_a_few_questions_are_enough() {
        let mut here = node(1, "3");
        let mut sent = BTreeMap::<SocketAddr, usize>::new();
        for now in (0..50_000).step_by(100) {
            let outcome = here.doubt(at(now), address(3), (address(2), 9), 0);
            outcome.greetings.iter().for_each(|(to, _)| *sent.entry(*to).or_default() += 1);
        }
        assert_eq!(sent, BTreeMap::from([(address(2), ASKS_MAX as usize), (address(3), 10)]));
    }

    #[test]
    fn excess_unadmitted_processes_are_ignored_until_others_expire() {
        let (mut here, extra) = (node(9_000, "3"), REMEMBERED_MAX as u16);
        let mut is_handled = |now, port| {
            let is_challenged = !here.doubt(now, address(port), (address(port), 9), 0).greetings.is_empty();
            [is_challenged, here.refuse(now, address(port), String::new()).is_some()]
        };
        (0..=extra).for_each(|port| assert_eq!(is_handled(at(0), port), [port < extra; 2]));
        assert_eq!(is_handled(at(0) + DOUBT_AGAIN_AFTER, extra), [true; 2]);
    }

    #[test]
    fn excess_setting_length_invalidates_a_greeting() {
        for length in [64, 65] {
            let (accord, mut datagram) =
                (Accord::new([1; 32], vec![("name", "x".repeat(length))]), Vec::new());
            Greeting::new(address(1), 1).seal(&accord, &mut datagram);
            assert_eq!(Greeting::open(&accord, &datagram).is_some(), length == 64);
        }
    }
}
