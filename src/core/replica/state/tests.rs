//! Transitions of the state machine. The simulator covers the rules that involve peers.

use super::catch_up::POLLS_MAX;
use super::sync_guard::Synced;
use super::*;
use violet_base::sorted::VecSet;

const A: MemberId = MemberId(1);
const B: MemberId = MemberId(2);

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn started() -> ReplicaStates {
    ReplicaStates::new(16, Duration::from_millis(300), at(0))
}

/// Polls, and lifts the fence when the round is complete.
fn poll(states: &ReplicaStates, now: u64, live: &[MemberId]) -> Progress {
    let progress = states.poll_catch_up(|_| true, live.iter().copied(), &VecSet::new());
    if let Progress::Complete(round) = progress {
        states.end_catch_up(at(now), round).expect("the current round");
    }
    progress
}

fn joined() -> ReplicaStates {
    let states = started();
    poll(&states, 5, &[]);
    states.advance_join(Join::Joined);
    states
}

fn answer(round: u64, hints: u64) -> Answer {
    Answer { round, hints, has_completions: false, responder: Responder::Running }
}

fn synced(round: u64, partition: u16) -> Synced {
    Synced { round, partition, since: at(0) }
}

/// Explores all reachable conditions, which also runs the assertions of every transition.
#[test]
fn no_sequence_of_events_serves_after_a_missed_write_without_a_catch_up() {
    use SyncReason::*;
    let mut events = vec![Event::AllPartitionsSynced, Event::Ejected, Event::Directory(Directory::Verified)];
    events.extend([Pause, Reconnected, Readmitted, OutdatedDirectory, MissedWrite].map(Event::Fenced));
    events.extend([Completions::Complete, Completions::Incomplete].map(Event::CaughtUp));
    events.extend([Join::Discovering, Join::AwaitingMembers, Join::Refused, Join::Joined].map(Event::Join));
    events.extend([Network::Connected, Network::Isolated, Network::Minority].map(Event::Network));
    events.push(Event::Leave { from: Leave::None, to: Leave::HandingOff });
    events.extend([Leave::None, Leave::Exiting].map(|to| Event::Leave { from: Leave::HandingOff, to }));
    let mut reached = vec![(Condition::START, true)];
    let mut next = 0;
    while let Some(&(condition, may_have_missed)) = reached.get(next) {
        assert!(!(may_have_missed && condition.is_serving()), "{condition:?}");
        assert!(condition.unready().is_some() || condition.is_serving(), "{condition:?}");
        for &event in &events {
            let after = condition.after(event);
            let still_missed = may_have_missed && !matches!(event, Event::CaughtUp(_));
            let state =
                (after, still_missed || after.member_status().ejected || matches!(event, Event::Fenced(_)));
            if !reached.contains(&state) {
                reached.push(state);
            }
        }
        next += 1;
    }
    assert!(reached.iter().any(|(condition, _)| condition.unready().is_none()));
}

#[test]
fn a_sync_from_before_a_pause_does_not_count() {
    let states = joined();
    states.end_sync(&synced(1, 7));
    assert!(states.is_current(7) && !states.is_current(8));
    assert!(states.check_controller(at(1_000)));
    poll(&states, 1_000, &[]);
    states.end_sync(&synced(1, 7));
    assert!(!states.is_current(7));
    states.end_sync(&synced(2, 7));
    assert!(states.is_current(7));
}

#[test]
fn a_sync_from_before_a_missed_write_does_not_count() {
    let states = joined();
    states.on_missed_write(at(50), 7);
    [7, 8].into_iter().for_each(|partition| states.end_sync(&synced(1, partition)));
    assert!(!states.is_current(7) && states.is_current(8));
    states.end_sync(&Synced { since: at(50), ..synced(1, 7) });
    assert!(states.is_current(7));
}

#[test]
#[should_panic(expected = "a sync ends in")]
fn a_sync_cannot_end_during_the_catch_up() {
    started().end_sync(&synced(1, 7));
}

#[test]
fn down_members_are_polled_until_a_running_member_answers() {
    assert!(!started().polls_down_members());
    let states = joined();
    assert!(states.check_controller(at(1_000)));
    states.on_catch_up_answer(A, Answer { responder: Responder::Paused, ..answer(2, 0) });
    assert!(states.polls_down_members());
    states.on_catch_up_answer(B, answer(2, 0));
    assert!(!states.polls_down_members());
}

#[test]
fn the_fence_lasts_until_every_live_member_has_delivered_its_hints() {
    let (states, all) = (joined(), [A, B, MemberId(3)]);
    states.beat(at(1_000));
    assert_eq!([1_300, 1_301, 1_302].map(|now| states.check_controller(at(now))), [false, true, false]);
    assert_eq!(poll(&states, 1_310, &all), Progress::Poll(2, all.to_vec()));
    states.on_catch_up_answer(A, answer(2, 0));
    states.on_catch_up_answer(B, answer(1, 0));
    assert_eq!(states.poll_catch_up(|_| false, all.into_iter(), &VecSet::new()), Progress::Idle);
    assert_eq!(poll(&states, 1_410, &[A, B]), Progress::Poll(2, vec![B]));
    for step in 0..30 {
        states.on_catch_up_answer(B, answer(2, 7));
        assert_eq!(poll(&states, 1_510 + 100 * step, &all), Progress::Poll(2, vec![B]));
    }
    states.on_catch_up_answer(B, answer(2, 0));
    assert_eq!(poll(&states, 4_600, &all), Progress::Complete(2));
    assert!(states.condition().is_serving());
}

#[test]
fn a_later_fence_does_not_hide_a_pause() {
    let states = joined();
    assert!(states.eject(at(10)) && states.check_controller(at(1_000)));
    states.fence(at(1_001), SyncReason::Readmitted, at(1_001));
    assert!(states.condition().was_paused() && !states.condition().is_ejected());
}

#[test]
fn stalled_workers_fence_the_node() {
    let states = joined();
    for now in (100..=1_000).step_by(100) {
        states.beat(at(now));
        assert!(!states.check_controller(at(now)) && (500 < now || !states.check_workers(at(now))));
    }
    assert!(states.check_workers(at(1_000)) && !states.check_workers(at(1_001)));
    assert_eq!((states.fenced_at(), states.absent_since()), (at(1_000), at(500)));
    assert!(states.check_controller(at(2_000)) && !states.check_workers(at(2_001)), "one pause");
}

#[test]
fn completions_are_in_doubt_for_one_window_if_a_member_has_any() {
    let window = Duration::from_secs(10);
    for has_completions in [false, true] {
        let states = started();
        assert!(states.check_controller(at(2_000)) && states.may_lack_completions(at(2_000), window));
        poll(&states, 2_100, &[A]);
        states.on_catch_up_answer(A, Answer { has_completions, ..answer(2, 0) });
        assert_eq!(poll(&states, 2_150, &[A]), Progress::Complete(2));
        assert_eq!(states.may_lack_completions(at(11_999), window), has_completions);
        assert!(!states.may_lack_completions(at(12_000), window));
    }
}

#[test]
fn a_new_process_polls_until_some_member_answers() {
    let states = started();
    for step in 1..=u64::from(POLLS_MAX) * 2 {
        assert_eq!(poll(&states, 200 * step, &[A]), Progress::Poll(1, vec![A]));
    }
    assert_eq!(poll(&states, 9_000, &[A, B]), Progress::Poll(1, vec![A, B]));
    states.on_catch_up_answer(B, answer(1, 0));
    assert_eq!(poll(&states, 9_100, &[A, B]), Progress::Complete(1));
}

#[test]
fn a_silent_member_is_abandoned() {
    let states = joined();
    assert!(states.check_controller(at(1_000)));
    for step in 0..u64::from(POLLS_MAX) {
        assert_eq!(poll(&states, 1_000 + 200 * step, &[A]), Progress::Poll(2, vec![A]));
    }
    assert_eq!(poll(&states, 9_000, &[A]), Progress::Complete(2));
}

#[test]
fn a_member_whose_frames_are_stale_is_not_abandoned() {
    let states = joined();
    assert!(states.check_controller(at(1_000)));
    for step in 0..u64::from(POLLS_MAX) * 2 {
        assert_eq!(poll(&states, 1_000 + 200 * step, &[A]), Progress::Poll(2, vec![A]));
        states.on_stale_frame(A);
    }
}

#[test]
fn catching_up_between_two_pauses_is_no_absence() {
    let states = ReplicaStates::new(1, Duration::from_millis(300), at(0));
    states.fence(at(1_400), SyncReason::Pause, at(1_000));
    states.fence(at(60_400), SyncReason::Pause, at(60_000));
    states.on_pauses_recorded(at(1_400));
    let both = Pauses { began: at(1_000), ended: at(60_400), running: Duration::from_millis(58_600) };
    assert_eq!((states.unrecorded_pauses(), states.last_pause()), (Some(both), Duration::from_millis(400)));
    states.on_pauses_recorded(at(60_400));
    states.fence(at(70_400), SyncReason::Pause, at(70_000));
    assert_eq!(states.unrecorded_pauses().unwrap().began, at(70_000));
}
