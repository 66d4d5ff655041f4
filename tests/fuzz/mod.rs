//! Runs the fuzz targets on their seeds and on deterministic mutations of them. `make fuzz` adds coverage guidance.

mod regressions;
mod targets;

use std::panic::catch_unwind;
use targets::{TARGETS, Target};
use violet_link::Rng;

const MUTATIONS: usize = 10_000;
/// Each input of the `log` target reads several full-size segments.
const LOG_MUTATIONS: usize = 150;

#[test]
fn every_seed_is_accepted() {
    for target in &TARGETS {
        for (index, seed) in (target.seeds)().iter().enumerate() {
            assert!(run(target, seed), "{} rejects seed {index}", target.name);
        }
    }
}

#[test]
fn properties_hold_for_mutated_seeds() {
    for target in &TARGETS {
        let (seeds, mut rng) = ((target.seeds)(), Rng::of_part(1, target.name, 0));
        let total = if target.name == "log" { LOG_MUTATIONS } else { MUTATIONS };
        let accepted = (0..total).filter(|_| run(target, &mutation(&seeds, &mut rng))).count();
        // A target that is stuck at a checksum, or that rejects nothing, tests little.
        assert!(
            total / 100 < accepted.min(total - accepted),
            "{} accepts {accepted} of {total}",
            target.name
        );
    }
}

#[test]
#[should_panic(expected = "the limit is")]
fn excessive_allocation_fails_a_target() {
    Target::new("greedy", Vec::new, |_| std::hint::black_box(vec![0_u8; 2 << 20]).pop().map(drop)).run(&[]);
}

#[test]
fn make_fuzz_runs_every_target() {
    let listed = include_str!("../../Makefile").lines().find_map(|line| line.strip_prefix("FUZZ_TARGET"));
    let names = listed.expect("a default").split_whitespace().skip(1);
    assert!(names.eq(TARGETS.iter().map(|target| target.name)));
}

/// Saves an input that violates a property.
fn run(target: &Target, input: &[u8]) -> bool {
    catch_unwind(|| target.run(input)).unwrap_or_else(|_| {
        let path = format!("{}/{}-crash", env!("CARGO_TARGET_TMPDIR"), target.name);
        std::fs::write(&path, input).expect("a writable target directory");
        panic!("replay: make fuzz FUZZ_TARGET={} FUZZ_INPUT={path}", target.name)
    })
}

fn mutation(seeds: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut input = seeds[rng.index(seeds.len())].clone();
    for _ in 0..=rng.below(3) {
        let start = rng.index(input.len() + 1);
        let range = start..input.len().min(start + (1 << rng.below(4)));
        match rng.below(8) {
            0 => input.truncate(start),
            1 => drop(input.drain(range)),
            2 => {
                let other = &seeds[rng.index(seeds.len())];
                let insertion = other[rng.index(other.len())..].iter().take(rng.index(64));
                input.splice(start..start, insertion.copied());
            }
            3 => input[range].fill([0, 0x7f, 0x80, 0xff][rng.index(4)]),
            4 => input[range].fill_with(|| rng.roll() as u8),
            _ => input[range].iter_mut().take(1).for_each(|byte| *byte ^= 1 << rng.below(8)),
        }
    }
    input
}
