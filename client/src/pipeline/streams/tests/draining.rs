//! Abandoned writes, silent streams and old streams.

use super::*;
use crate::ids::scramble;
use crate::pipeline::streams::draining::{AGE_MAX, REPLACED_MAX};

impl World {
    /// Makes the open streams drop everything.
    fn forget(self) -> Self {
        self.log.borrow_mut().epoch += 1;
        self
    }

    /// Runs once, while the sockets take at most this many bytes.
    fn step_with_room(&mut self, bytes: usize) {
        self.log.borrow_mut().room = Some(bytes);
        self.step();
        self.log.borrow_mut().room = None;
    }
}

#[test]
fn a_reused_stream_that_falls_silent_is_replaced_at_any_size() {
    for bytes in [2_000, MIB] {
        World::new(&[WORKING], Some(600)).set(bytes).forget().set(bytes).check(expect![[r#"
            0 connect n0
            0 n0 gets 1 to start by 5000
            0 Ok(Stored(7))
            200 connect n0
            200 n0 gets 2 to start by 4999
            200 Ok(Stored(7))
        "#]]);
    }
}

#[test]
fn a_stream_is_renewed_after_the_clock_has_paused() {
    for seconds in [7, 3_600] {
        let world = World::new(&[WORKING; 2], Some(600)).set(MIB);
        world.log.borrow_mut().paused = Duration::from_secs(seconds);
        world.set(MIB).set(MIB).check(expect![[r#"
            0 connect n0
            0 n0 gets 1 to start by 5000
            0 Ok(Stored(7))
            0 n0 gets 2 to start by 5000
            0 connect n0
            0 n0 gets 2 to start by 5000
            0 Ok(Stored(7))
            0 n0 gets 3 to start by 5000
            0 Ok(Stored(7))
        "#]]);
    }
}

#[test]
fn a_node_that_sheds_gets_one_new_stream_per_command() {
    let text = World::new(&[Node::Answers(TOO_LATE)], None).set(MIB).set(MIB).text();
    assert_eq!((text.matches("connect").count(), text.matches("gets").count()), (2, 5), "{text}");
}

#[test]
fn an_upload_with_a_later_start_deadline_is_not_resent() {
    let mut world = World::new(&[Node::Answers(TOO_LATE)], None);
    world.submit(MIB);
    (0..2).for_each(|_| world.step());
    let text = world.forget().finish().text();
    assert!(text.matches("connect").count() == 1 && text.ends_with("after 2 attempts\n"), "{text}");
}

#[test]
fn an_upload_that_the_kernel_is_still_delivering_is_not_silent() {
    let world = World::new(&[WORKING], None).set(MIB).forget();
    world.log.borrow_mut().delivered_at = Duration::from_secs(3);
    let text = world.set(MIB).text();
    assert!(text.contains("\n4000 connect n0"), "{text}");
}

#[test]
fn a_stream_in_constant_use_is_renewed_daily() {
    let mut world = World::new(&[WORKING], None);
    while world.log.borrow().now < AGE_MAX + REUSE_MAX {
        world = world.set(1).pause(REUSE_MAX / 2);
    }
    assert_eq!(world.text().matches("connect").count(), 2);
}

#[test]
fn replaced_streams_are_limited() {
    let mut world = World::new(&[Node::Hangs], None);
    for _ in 0..2 * REPLACED_MAX {
        world.submit(100);
        world.submit(MIB);
        (0..3).for_each(|_| world.step_with_room(1_000));
        world.streams.abandon(Ticket(world.jobs.into()));
    }
    assert_eq!(world.streams.connections.len(), REPLACED_MAX + 1);
}

#[test]
fn writes_abandoned_at_random_points_are_not_resumed_and_the_others_are_sent_once() {
    for seed in 0..200 {
        let (mut world, mut state) = (World::new(&[Node::NeedsKey], None), seed);
        let mut below = |bound: usize| {
            state = scramble(state);
            state as usize % bound
        };
        world.streams.keys.client = AccessKey::client(KEY).ok();
        let arrivals = |world: &World, job: usize| world.text().matches(&format!("gets {job} ")).count();
        let mut abandoned = BTreeMap::new();
        for _ in 0..20 {
            (0..=below(3)).for_each(|_| world.submit(1 + below(3_000)));
            world.step_with_room(below(8_000));
            let job = 1 + below(world.jobs.into());
            world.streams.abandon(Ticket(job as u64));
            abandoned.entry(job).or_insert(arrivals(&world, job));
        }
        let world = world.finish();
        for job in 1..=world.jobs.into() {
            assert_eq!(arrivals(&world, job), *abandoned.get(&job).unwrap_or(&1), "seed {seed}, job {job}");
        }
        assert_eq!(
            world.text().matches("Stored").count(),
            world.text().matches("gets").count(),
            "seed {seed}"
        );
    }
}
