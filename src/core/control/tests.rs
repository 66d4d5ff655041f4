//! The limits of claims, challenges and tombstones. The simulator's scenarios cover their protocols.

use super::claim::{ASK_EVERY, ASKS_PER_ROUND_MAX, Claim, Refusal};
use super::duplicates::CHALLENGES_MAX;
use super::identity::FORGOTTEN_MAX;
use super::twins::{NOTICE_INTERVAL_MIN, NOTICES_MAX, Notices};
use super::*;
use crate::cluster::membership::Standing;
use crate::node::identity::StoredIdentity;
use crate::node::persisted_state::PersistedState;
use crate::peer::greeting::{Greeting, IdReport};
use crate::sim::Bugs;
use crate::sim::host::{Host, Plan};
use crate::sim::network::{Place, quiet};
use crate::sim::world::{BEGIN, World};

fn plan(config: Config) -> Plan {
    Plan { config, skew_nanos: 0, bugs: Bugs::default(), is_upgraded: false }
}

/// Runs `check` on the controller of one of two members.
fn with_controller(check: impl FnOnce(&mut Control, Instant, &mut Outbox)) {
    let mut world = World::new(1, vec![plan(Config::default()); 2], 2, quiet());
    (0..2).for_each(|node| world.start(node));
    world.run_for(Duration::from_secs(3));
    let process = world.hosts[0].process.as_mut().expect("it runs");
    check(&mut process.control, world.now, &mut process.outbox);
}

#[test]
fn a_claim_asks_a_long_seed_list_in_rounds_and_times_out() {
    let seeds = (1..=ASKS_PER_ROUND_MAX + 1).map(|number| Place::Node(number).address());
    let mut host = Host::new(0, plan(Config::default()), seeds.collect(), 1);
    let boot = host.boot(BEGIN);
    let (mut claim, mut asked, mut now) = (host.claim(&boot).expect("no conflict"), BTreeSet::new(), BEGIN);
    let identity = loop {
        let mut sends = Vec::new();
        if let Some(result) = claim.tick(now, &mut sends) {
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
        let mut host = Host::new(0, plan(Config::default()), Vec::new(), 1);
        host.configure("node-id", &id.to_string()).expect("it is well formed");
        let boot = host.boot(BEGIN);
        assert_eq!(Claim::new(host.config(), &boot, None, BEGIN).map(drop), Err(Refusal::Reserved(id)));
    }
}

#[test]
fn a_moved_sole_member_keeps_its_id_only_if_a_member_knows_it() {
    let (former, seed) = (Name::at(Place::Node(8).address(), 0), Place::Node(9).address());
    let mode = IdMode::Available;
    for (holder, expected) in [(None, None), (Some(former.address), Some(former.id))] {
        let mut host = Host::new(0, plan(Config::default()), vec![seed], 1);
        let (boot, mut state, mut sends) = (host.boot(BEGIN), PersistedState::default(), Vec::new());
        state.identity = Some(StoredIdentity {
            name: former,
            directory: 1,
            mode,
            separate_cluster: String::new(),
            members: Vec::new(),
            forgotten: Vec::new(),
        });
        let mut claim = Claim::new(host.config(), &boot, Some((state, 1)), BEGIN).expect("no conflict");
        assert_eq!(claim.tick(BEGIN, &mut sends), None);
        let answers = Greeting::open(&boot.accord, &sends[0].1).expect("it is a greeting").asks;
        let report = IdReport { has_joined: true, mode, holder, is_holder_down: true, ..IdReport::default() };
        let mut answer = Vec::new();
        Greeting { answers, report, ..Greeting::new(seed, 1) }.seal(&boot.accord, &mut answer);
        claim.handle(BEGIN, seed, &answer, &mut sends);
        let identity = claim.tick(BEGIN, &mut sends).expect("the answer is final").expect("no conflict");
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
        let newcomer = Name { address: Place::Node(9).address(), ..incumbent };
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
            let name = Name::at(Place::Node(10 + number).address(), 1 + number as u64);
            control.membership.apply_tombstone(now, name, Standing::Forgotten, &mut Vec::new());
        }
        let forgotten = control.identity_to_store().forgotten;
        assert_eq!(
            (forgotten.len(), forgotten.iter().map(|name| name.generation).min()),
            (FORGOTTEN_MAX, Some(2))
        );
    });
}
