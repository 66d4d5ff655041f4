//! The stages of one link, without frames.

use super::*;
use crate::cluster::MemberState;
use violet_base::ids::MemberId;

const ROUND: Duration = Duration::from_millis(250);
const START: Instant = Instant::from_nanos(100_000_000_000);

fn member(id: u64) -> Member {
    let address = "127.0.0.1:1".parse().unwrap();
    Member { id: MemberId(id), address, state: MemberState::Alive, peer: Default::default() }
}

/// Runs rounds in which the member reports through a relay. `passes` is whether tests arrive here, and there.
fn run(detour: &mut Detour, now: &mut Instant, rounds: u32, passes: (bool, bool)) -> Path {
    for _ in 0..rounds {
        detour.on_relayed(*now, &member(1), false);
        *now = *now + ROUND;
        detour.advance(*now, |_| true, false);
        let quiet_for = passes.1.then_some(Duration::ZERO);
        if passes.0 {
            detour.on_test(*now, true, quiet_for);
        }
        detour.on_test(*now, false, quiet_for);
    }
    detour.path()
}

#[test]
fn a_cut_in_either_direction_is_confirmed_and_ends_only_after_a_lasting_heal() {
    for cut in [(false, false), (true, false), (false, true)] {
        let (detour, now) = (&mut Detour::default(), &mut { START });
        assert_eq!(
            [2, 9, 1].map(|it| run(detour, now, it, cut)),
            [Path::Trial, Path::Doubted, Path::Relayed]
        );
        assert_eq!(run(detour, now, 6, (true, true)), Path::Relayed);
        assert_eq!(run(detour, now, 20, cut), Path::Relayed);
        assert_eq!((run(detour, now, 16, (true, true)), detour.is_cut()), (Path::Direct, false));
    }
}

#[test]
fn one_test_that_passes_ends_a_trial() {
    let (detour, now) = (&mut Detour::default(), &mut { START });
    run(detour, now, CONFIRMED_AFTER_ROUNDS - 1, (false, false));
    assert_eq!(run(detour, now, 1, (true, true)), Path::Direct);
}

#[test]
fn a_member_that_stops_reporting_confirms_nothing() {
    let (detour, now) = (&mut Detour::default(), &mut { START });
    run(detour, now, CONFIRMED_AFTER_ROUNDS - 1, (false, false));
    (1..20).for_each(|round| detour.advance(*now + ROUND * round, |_| true, false));
    assert!(!detour.is_cut() && !detour.is_tested());
}

#[test]
fn a_confirmed_cut_outlasts_its_relay_and_takes_the_next_at_once() {
    let (detour, now) = (&mut Detour::default(), &mut { START });
    run(detour, now, 20, (false, false));
    detour.advance(*now, |_| false, false);
    assert_eq!((detour.path(), detour.is_cut()), (Path::Direct, true));
    assert_eq!([1, 2].map(|it| detour.on_search(*now + ROUND * it)), [0, 1]);
    [2, 3].into_iter().for_each(|id| detour.on_relayed(*now + ROUND * 3, &member(id), false));
    assert_eq!((detour.path(), detour.via().unwrap().id), (Path::Relayed, MemberId(2)));
}

#[test]
fn an_unusable_member_is_reported_only_with_evidence_that_it_runs() {
    let secs = Duration::from_secs;
    for (gossiped_after, down_within, is_cut) in
        [(1, None, false), (3, None, true), (0, Some(secs(7)), false), (0, Some(secs(5)), true)]
    {
        let mut detour = Detour::default();
        detour.note_unusable(START, true, down_within);
        detour.on_indirect_gossip(START + secs(gossiped_after));
        detour.note_unusable(START + secs(6), true, down_within);
        assert_eq!(detour.is_cut(), is_cut);
        detour.note_unusable(START + secs(7), false, down_within);
        assert!(!detour.is_cut());
    }
}
