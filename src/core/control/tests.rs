//! The limits of ID negotiations, challenges and tombstones. The simulator's scenarios cover their protocols.

use super::duplicates::CHALLENGES_MAX;
use super::id_negotiation::{ASK_EVERY, ASKS_PER_ROUND_MAX, IdNegotiation, Refusal};
use super::member_list::{FORGOTTEN_MAX, FORMER_MAX};
use super::twins::{NOTICE_INTERVAL_MIN, NOTICES_MAX, Notices};
use super::*;
use crate::cluster::membership::{LEFT_LISTED_FOR, LEFT_LISTED_MAX, ListingReason};
use crate::node::metadata::identity::StoredIdentity;
use crate::node::metadata::persisted_state::PersistedState;
use std::collections::{BTreeMap, BTreeSet};
use violet_base::metrics::Metrics;
use violet_base::peer::greeting::IdMode;
use violet_base::peer::greeting::{ClusterConfig, Greeting, IdReport};

const BEGIN: Instant = Instant::from_nanos(1_800_000_000_000_000_000);

fn address(number: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 1 + number as u16))
}

fn config() -> Config {
    Config { listen: address(0), ..Config::default() }
}

fn boot(seeds: Vec<SocketAddr>) -> Boot {
    Boot {
        identity: Identity::default(),
        client_keys: Vec::new(),
        read_only_keys: Vec::new(),
        now: BEGIN,
        pid: 1,
        seed: 1,
        cluster_config: ClusterConfig::new([7; 32], config().shared(), 0),
        members: seeds,
        sites: BTreeMap::new(),
        log: None,
        huge_pages: false,
        is_supervised: true,
    }
}

/// Runs `check` on the controller of one of two members.
fn with_controller(check: impl FnOnce(&mut Control, Instant, &mut Outbox)) {
    let metrics = Arc::new(Metrics::default());
    let mut outbox = Outbox::new(metrics.sheet());
    let mut control = Control::start(&config(), &boot(vec![address(0), address(1)]), metrics).control;
    let (name, mut sends) = (Name::at(address(1), 1), Vec::new());
    Membership::new(name, &[], config().gossip, 2, BEGIN).announce_to(BEGIN, address(0), &mut sends);
    assert!(control.membership.handle(BEGIN, &sends[0].1, &mut Vec::new()));
    control.membership.tick(BEGIN, &mut Vec::new());
    assert_eq!(control.membership.known()[&name.id].listing_reason, ListingReason::Member);
    check(&mut control, BEGIN, &mut outbox);
}

#[test]
fn an_id_negotiation_asks_a_long_seed_list_in_rounds_and_times_out() {
    let seeds = (1..=ASKS_PER_ROUND_MAX + 1).map(address);
    let boot = boot(seeds.collect());
    let (mut negotiation, mut asked, mut now) =
        (IdNegotiation::new(&config(), &boot, None, BEGIN).expect("no conflict"), BTreeSet::new(), BEGIN);
    let identity = loop {
        let mut sends = Vec::new();
        if let Some(result) = negotiation.tick(now, &mut sends) {
            break result;
        }
        assert_eq!(sends.len(), ASKS_PER_ROUND_MAX);
        asked.extend(sends.into_iter().map(|(to, _)| to));
        now = now + ASK_EVERY;
    };
    assert_eq!((identity, asked.len()), (Ok(Identity::default()), ASKS_PER_ROUND_MAX + 1));
}

#[test]
fn reserved_ids_are_refused() {
    for id in [MemberId::PROGRAM, crate::cluster::layout::replicas_as_id(3)] {
        let config = Config::load(None, |_| None, |name| (name == "node-id").then(|| id.to_string()))
            .expect("it is well formed");
        let boot = boot(Vec::new());
        assert_eq!(IdNegotiation::new(&config, &boot, None, BEGIN).map(drop), Err(Refusal::Reserved(id)));
    }
}

#[test]
fn a_moved_sole_member_keeps_its_id_only_if_a_member_knows_it() {
    let (former, seed) = (Name::at(address(8), 0), address(9));
    let mode = IdMode::Available;
    for (holder, expected) in [(None, None), (Some(former.address), Some(former.id))] {
        let (boot, mut state, mut sends) = (boot(vec![seed]), PersistedState::default(), Vec::new());
        state.me = former.id;
        state.identity = Some(StoredIdentity {
            me: former.into(),
            directory: 1,
            mode,
            separate_cluster: String::new(),
            members: Vec::new(),
            forgotten: Vec::new(),
            former: Vec::new(),
            generations: Vec::new(),
        });
        let mut negotiation =
            IdNegotiation::new(&config(), &boot, Some((state, 1)), BEGIN).expect("no conflict");
        assert_eq!(negotiation.tick(BEGIN, &mut sends), None);
        let answers = Greeting::open(&boot.cluster_config, &sends[0].1).expect("it is a greeting").asks;
        let report = IdReport { has_joined: true, mode, holder, is_holder_down: true, ..IdReport::default() };
        let mut answer = Vec::new();
        Greeting { answers, report, ..Greeting::new(seed, 1) }.seal(&boot.cluster_config, &mut answer);
        negotiation.handle(BEGIN, seed, &answer, &mut sends);
        let identity =
            negotiation.tick(BEGIN, &mut sends).expect("the answer is final").expect("no conflict");
        assert_eq!(identity.id, expected);
    }
}

#[test]
fn only_spaced_notices_of_one_twin_add_up() {
    let mut notices = Notices::default();
    let at = |number: u32| BEGIN + NOTICE_INTERVAL_MIN * number;
    assert!((0..=NOTICES_MAX).all(|_| !notices.add(at(1), 7)));
    assert!((2..NOTICES_MAX).all(|number| !notices.add(at(number), 7)));
    assert!(notices.add(at(NOTICES_MAX), 7));
    assert!(!notices.add(at(NOTICES_MAX + 1), 8));
}

#[test]
fn excess_newcomers_are_held_back_without_a_challenge() {
    with_controller(|control, now, outbox| {
        let incumbent = control.membership.known().values().next().expect("the other member").name;
        let newcomer = Name { address: address(9), ..incumbent };
        assert!(
            (0..=CHALLENGES_MAX as u64).all(|start| !control.has_no_incumbent(now, newcomer, start, outbox))
        );
        outbox.clear();
        control.review_challenges(now, outbox);
        assert_eq!(outbox.sends().len(), CHALLENGES_MAX);
    });
}

#[test]
fn only_the_newest_tombstones_are_persisted() {
    with_controller(|control, now, _| {
        for number in 0..=FORGOTTEN_MAX {
            let name = Name::at(address(10 + number), 1 + number as u64);
            control.membership.apply_tombstone(now, name, ListingReason::Forgotten, &mut Vec::new());
        }
        let forgotten = control.identity_to_store().forgotten;
        assert_eq!(
            (forgotten.len(), forgotten.iter().map(|name| name.generation).min()),
            (FORGOTTEN_MAX, Some(2))
        );
    });
}

#[test]
fn only_the_newest_former_members_are_persisted() {
    with_controller(|control, now, _| {
        let dead = (0..=FORMER_MAX).map(|number| (Name::at(address(10 + number), 1 + number as u64), now));
        control.layouts.found();
        control.membership.recall_dead(now, dead.collect());
        let former = control.identity_to_store().former;
        assert_eq!(
            (former.len(), former.iter().map(|(name, _)| name.generation).min()),
            (FORMER_MAX, Some(2))
        );
    });
}

#[test]
fn only_the_latest_members_that_left_keep_their_state() {
    with_controller(|control, mut now, outbox| {
        let names = Vec::from_iter((10..10 + 3 * LEFT_LISTED_MAX).map(|number| Name::at(address(number), 1)));
        // This node has known the first two thirds, and only hears of the others afterwards.
        let (known, unknown) = names.split_at(2 * LEFT_LISTED_MAX);
        for name in known {
            now = now + Duration::from_millis(1);
            control.membership.recall(now, *name);
        }
        names.iter().for_each(|name| {
            control.membership.apply_tombstone(now, *name, ListingReason::Left, &mut Vec::new())
        });
        control.publish(now, outbox);
        assert_eq!((control.node.view().members().len(), control.node.view().size()), (2 + known.len(), 2));

        now = now + LEFT_LISTED_FOR;
        control.membership.tick(now, &mut Vec::new());
        control.publish(now, outbox);
        control.archive_peers(now);
        assert_eq!((control.peers.len(), control.archived.len()), (1 + LEFT_LISTED_MAX, LEFT_LISTED_MAX));
        let is_listed = |name: &Name| control.node.view().index_of(name.id).is_some();
        assert!(known[LEFT_LISTED_MAX..].iter().all(is_listed) && !unknown.iter().any(is_listed));
    });
}
