//! The pure state machines and the encodings. Whole clusters are tested in the simulator.

use super::chains::{Chains, Change, Founding, Id, Process, Proposal, Update};
use super::detector::{Detector, Heartbeat};
use super::leader::{choose_voters, review_members};
use super::message::{Body, Command, ControlMessage, Effect, Request, Write};
use crate::cluster::paxos::{Acceptor, Ask, Ballot, Proposer, Step};
use crate::requests::op::{ReplyRoute, ReplyTo, Requester};
use expect_test::expect;
use violet_base::ids::{MemberId, OwnAddress, Version};
use violet_base::time::{Duration, Instant};
use violet_wire::{Format, Key, MessageId, Status, Value};

const TIMEOUT: Duration = Duration::from_millis(400);

fn process(id: Id) -> Process {
    Process { incarnation: id, directory: id, origin: id, starts: 1, intact_since: 1 }
}

fn restarted(id: Id, is_intact: bool) -> (Id, Process) {
    (
        id,
        Process {
            incarnation: id + 100,
            starts: 2,
            intact_since: if is_intact { 1 } else { 2 },
            ..process(id)
        },
    )
}

fn founding(nodes: u64, partitions_log2: u8) -> Change {
    let (members, voters) = (1..=nodes).map(|id| ((id, (process(id), 0)), (id, id))).unzip();
    Change::Found(Founding { register: 7, members, voters, replicas: 3, partitions_log2 })
}

/// Five members and one partition with the chain 1, 2, 3.
fn cluster() -> Chains {
    let mut chains = Chains::after(None, &founding(5, 6)).unwrap();
    chains.chains.truncate(1);
    chains.chains[0].members = [1, 2, 3].into();
    chains
}

/// The chain and its former members after each update, with a star where its epoch has changed.
fn play(updates: impl IntoIterator<Item = Update>) -> String {
    let mut chains = cluster();
    let step = |update| {
        chains = Chains::after(Some(&chains), &Change::Update(update)).unwrap();
        assert_eq!(Chains::decode(&chains.encode()).as_ref(), Some(&chains));
        let chain = &chains.chains[0];
        format!("{:?}{:?}{}", chain.members, chain.former, if chain.epoch == chains.epoch { "*" } else { "" })
    };
    updates.into_iter().map(step).collect::<Vec<_>>().join(" ")
}

fn down(ids: &[Id]) -> Update {
    Update { deactivate: ids.to_vec(), ..Update::default() }
}

fn up(activate: &[(Id, Process)]) -> Update {
    Update { activate: activate.to_vec(), ..Update::default() }
}

#[test]
fn a_chain_shrinks_to_its_survivors_or_waits_for_one() {
    assert_eq!(
        play([down(&[2]), down(&[1, 3]), up(&[(2, process(2))]), up(&[(3, process(3))])]),
        "[1, 3][2]* [1, 3][2] [1, 3][2] [3][1, 2]*"
    );
}

#[test]
fn a_restarted_member_stays_only_as_the_last_one_and_with_intact_data() {
    assert_eq!(play([up(&[restarted(1, true)])]), "[2, 3][1]*");
    assert_eq!(
        play([down(&[1, 2, 3]), up(&[restarted(1, false)]), up(&[restarted(2, true), restarted(3, true)])]),
        "[1, 2, 3][] [2, 3][1]* [2][3, 1]*"
    );
    let from_backup = (1, Process { starts: 1, ..restarted(1, true).1 });
    assert_eq!(play([down(&[2, 3]), up(&[from_backup])]), "[1][2, 3]* [][1, 2, 3]*");
}

#[test]
fn recovery_prefers_the_latest_copy_that_still_exists() {
    let recover = Update { recovers: true, ..Update::default() };
    let emptied = (1, Process { incarnation: 9, ..process(9) });
    assert_eq!(
        play([down(&[3]), up(&[emptied, restarted(2, false)]), recover]),
        "[1, 2][3]* [][2, 3]* [2][3]*"
    );
}

#[test]
fn a_proposal_needs_its_epoch_and_the_newcomers_process_and_always_ends_that_epoch() {
    let propose = |epoch, incarnation| {
        let newcomer = Some((4, incarnation));
        let proposal = Proposal { partition: 0, epoch, members: vec![4, 1, 2], newcomer, is_complete: true };
        Update { proposals: vec![proposal], ..Update::default() }
    };
    let epoch = cluster().epoch;
    assert_eq!(
        play([propose(epoch, 99), propose(epoch, 4), propose(epoch + 1, 4)]),
        "[1, 2, 3][]* [1, 2, 3][] [4, 1, 2][]*"
    );
}

#[test]
fn a_forced_value_supersedes_every_later_decision() {
    let (chains, forced) = (cluster(), cluster().forced(&Update::default(), 0));
    assert!(chains.epoch + (1 << 31) < forced.epoch && forced.chains[0].epoch == forced.epoch);
}

#[test]
fn the_largest_value_fits_into_a_bulk_response_and_a_log_entry() {
    let Change::Found(founding) = founding(100, 14) else { unreachable!() };
    let mut chains = Chains::after(None, &Change::Found(Founding { replicas: 7, ..founding })).unwrap();
    chains.epoch += 1 << 20;
    chains.chains.iter_mut().for_each(|chain| chain.former = [1, 2].into_iter().collect());
    assert!(chains.encode().len() <= violet_base::peer::bulk::FRAME_BYTES_MAX, "{}", chains.encode().len());
}

#[test]
fn a_later_proposer_adopts_what_may_have_been_decided() {
    let mut acceptors = [(); 3].map(|()| Acceptor::default());
    let mut run = |round, change, voters: &[Id]| {
        let mut proposer =
            Proposer::new(Ballot { round, proposer: round }, (0..3).collect(), 2, Change::Update(change));
        let phase = |_| {
            let ask = proposer.ask();
            voters
                .iter()
                .map(|id| proposer.on_vote(*id, acceptors[*id as usize].on_ask(&ask)))
                .last()
                .unwrap()
        };
        [(); 2].map(phase)
    };
    let decided = [Step::Ask, Step::Decided(Change::Update(down(&[1])))];
    assert_eq!(run(2, down(&[1]), &[0, 1]), decided);
    assert_eq!(run(3, down(&[2]), &[1, 2]), decided);
    assert_eq!(run(1, down(&[3]), &[0, 2])[0], Step::Outbid(Ballot { round: 3, proposer: 3 }));
}

/// Whom member 1 deactivates after members have reported these suspects until these times, in milliseconds.
fn verdict(now_ms: u64, members: [(u64, &[Id]); 4]) -> Option<Vec<Id>> {
    verdict_in(&cluster(), now_ms, members)
}

fn verdict_in(chains: &Chains, now_ms: u64, members: [(u64, &[Id]); 4]) -> Option<Vec<Id>> {
    let mut detector = Detector::new(1, TIMEOUT);
    for ms in (0..=now_ms).step_by(10) {
        let now = Instant::from_nanos(ms * 1_000_000);
        detector.advance(now, TIMEOUT);
        for (id, (_, suspects)) in (2..).zip(members).filter(|(_, (until_ms, _))| ms <= *until_ms) {
            let heartbeat = Heartbeat {
                process: process(id),
                register: 7,
                suspects: suspects.to_vec(),
                ..Heartbeat::default()
            };
            detector.on_heartbeat(now, id, heartbeat);
        }
    }
    review_members(chains, &detector, (1, process(1)), &[].into()).map(|update| update.deactivate)
}

#[test]
fn the_leader_keeps_members_that_all_reach_each_other() {
    let fine = (u64::MAX, &[][..]);
    assert_eq!(verdict(500, [(0, &[]), fine, fine, fine]), Some(vec![2]));
    assert_eq!(verdict(500, [(500, &[1]), fine, fine, fine]), Some(vec![2]), "one-way");
    assert_eq!(
        verdict(500, [(500, &[4, 5]), (500, &[4, 5]), (500, &[2, 3]), (500, &[2, 3])]),
        Some(vec![4, 5]),
        "bridge"
    );
    assert_eq!(verdict(420, [(0, &[]), (80, &[]), fine, fine]), None, "3 is about to time out");
}

#[test]
fn a_member_that_stops_or_has_left_takes_no_healthy_one_with_it() {
    let fine = (u64::MAX, &[][..]);
    assert_eq!(verdict(250, [(30, &[3]), fine, fine, fine]), Some(vec![]), "2 stops after its report");
    assert_eq!(verdict(250, [(250, &[3]), fine, fine, fine]), Some(vec![3]), "2 repeats it");
    let mut without_2 = cluster();
    without_2.chains[0].members = [1, 3, 4].into();
    assert_eq!(verdict_in(&without_2, 250, [(250, &[3]), fine, fine, fine]), Some(vec![2]));
}

#[test]
fn other_traffic_replaces_heartbeats_for_a_bounded_time() {
    let mut detector = Detector::new(1, TIMEOUT);
    detector.on_heartbeat(Instant::ZERO, 2, Heartbeat::default());
    let suspected_after = (1..1_000).map(|step| Duration::from_millis(10 * step)).find(|time| {
        detector.advance(Instant::ZERO + *time, TIMEOUT);
        detector.on_other_traffic(2, Instant::ZERO + *time);
        detector.suspects(2)
    });
    assert_eq!(suspected_after, Some(Duration::from_secs(2) + TIMEOUT));
}

#[test]
fn a_local_pause_is_not_silence() {
    let mut detector = Detector::new(1, TIMEOUT);
    detector.on_heartbeat(Instant::ZERO, 2, Heartbeat::default());
    detector.advance(Instant::ZERO + 100 * TIMEOUT, TIMEOUT);
    assert!(!detector.suspects(2) && detector.connected(2).is_none());
}

#[test]
fn the_heartbeat_of_a_replaced_process_does_not_bring_it_back() {
    let restart = Change::Update(up(&[restarted(2, true)]));
    let chains = Chains::after(Some(&cluster()), &restart).unwrap();
    let chains = Chains::after(Some(&chains), &Change::Update(down(&[2]))).unwrap();
    let activated = |epoch| {
        let mut detector = Detector::new(1, TIMEOUT);
        detector.on_heartbeat(
            Instant::ZERO,
            2,
            Heartbeat { process: process(2), register: 7, epoch, ..Heartbeat::default() },
        );
        review_members(&chains, &detector, (1, process(1)), &[].into()).unwrap().activate.len()
    };
    assert_eq!([cluster().epoch, chains.epoch].map(activated), [0, 1]);
}

#[test]
fn voters_are_odd_and_spread_over_sites() {
    let voters =
        |nodes: u64| Vec::from_iter(choose_voters(&(0..nodes).map(|id| (id, id / 4)).collect(), |_| ()));
    assert_eq!([1, 2, 4, 12].map(voters), [vec![0], vec![0, 1], vec![0, 1, 2], vec![0, 1, 4, 5, 8]]);
}

/// Nodes of different releases exchange these bytes, and the last two are in their logs.
#[test]
fn encodings_are_stable() {
    let (key, version) = (Key::parse(b"k").unwrap(), Version { time: 3, writer: 4 });
    let value = Value { bytes: b"v", version: 5 };
    let to = ReplyTo::Datagram("10.0.0.1:9".parse().unwrap());
    let route = ReplyRoute { asked: OwnAddress(1), front_end: Some(MemberId(2)), ..ReplyRoute::proxied(to) };
    let client = Requester::of_mutation(route, Format::Protobuf, MessageId([6; 16]));
    let mut write = Vec::new();
    Write {
        request: Some((8, client)),
        epoch: None,
        status: Status::Success,
        effect: Some(Effect { key, version, value: Some(value), form: violet_base::ids::Form::Plain }),
    }
    .encode(&mut write);
    let request =
        |command| Body::Request(Request { register: 7, client, hops: 1, waited_ms: 2, key, command });
    let proposal =
        Proposal { partition: 1, epoch: 2, members: vec![3], newcomer: Some((3, 4)), is_complete: true };
    let update = Update {
        proposals: vec![proposal],
        prune: vec![5],
        voters: Some([(1, 2)].into()),
        ..up(&[restarted(1, true)])
    };
    let accept = Ask::Accept(Ballot { round: 1, proposer: 2 }, Change::Update(update));
    let bodies = [
        request(Command::Get { epoch: 9, validated: 2 }),
        request(Command::Mutate(8, Some(value))),
        Body::Write { partition: 1, epoch: 9, sequence: 2, write: &write },
        Body::Fetched(key, version, value),
        Body::Control(ControlMessage::Heartbeat(Heartbeat {
            process: process(1),
            suspects: vec![2],
            leader: Some(3),
            ..Heartbeat::default()
        })),
        Body::Control(ControlMessage::Decided(0, founding(1, 6))),
        Body::Control(ControlMessage::Offer(4, vec![(1, 2, 3)])),
        Body::Control(ControlMessage::Ask(9, accept.clone())),
    ];
    let mut all = Vec::new();
    for body in bodies {
        let (mut bytes, mut again) = (Vec::new(), Vec::new());
        body.encode(&mut bytes);
        Body::decode(&bytes).unwrap().encode(&mut again);
        assert_eq!(bytes, again);
        all.push(bytes);
    }
    assert!((0..write.len()).all(|end| Write::decode(&write[..end]).is_none()));
    let mut with_epoch = Vec::new();
    Write { epoch: Some(9), ..Write::decode(&write).unwrap() }.encode(&mut with_epoch);
    assert!(with_epoch.starts_with(&write) && Write::decode(&with_epoch).unwrap().epoch == Some(9));
    let mut acceptor = Acceptor::default();
    acceptor.on_ask(&accept);
    all.extend([super::message::to_bytes(&acceptor), cluster().encode()]);
    let hex = |bytes: &Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    expect![[r#"
        010102000700000000000000040a00000109000700060606060606060606060606060606060200000000000000016b00020900000000000000
        010102000700000000000000040a00000109000700060606060606060606060606060606060200000000000000016b01080000000000000001050000000100000076
        020100090000000000000002000000000000000001010800000000000000040a00000109000700060606060606060606060606060606060200000000000000016b0300000000000000040000000000000001050000000100000076
        04016b03000000000000000400000000000000050000000100000076
        0500010101010100000102000103000000
        050300000701010101010101000101010306
        05060401010203
        05010901010201000101650101020101050101010201010201030103040100
        010201010201000101650101020101050101010201010201030103040100
        0781808080700501010101010181808080700102020202010181808080700103030303010181808080700104040404010181808080700105050505010181808080700105010102020303040405050100030001020001
    "#]].assert_eq(&all.iter().map(hex).collect::<String>());
}
