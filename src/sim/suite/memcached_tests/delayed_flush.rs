//! `flush_all` with a delay.

use super::*;

const SETTINGS: &str = "memcached-flush=on data=yes forget-after-ms=60000";

fn wait(world: &mut World, seconds: u64) {
    world.run_for(Duration::from_secs(seconds));
}

#[test]
fn a_delayed_flush_outlives_its_front_end_and_spares_later_writes() {
    let world = &mut cluster(SETTINGS);
    check(world, 0, "ms a 1; x; flush_all 3", "HD; OK");
    world.crash(0);
    wait(world, 2);
    check(world, 1, "ms b 1; x; mg a", "HD; HD");
    wait(world, 2);
    check(world, 2, "mg a; mg b", "EN; EN");
    check(world, 1, "ms c 1; x", "HD");
    world.start(0);
    wait(world, 3);
    check(world, 0, "mg c", "HD");
}

#[test]
fn a_delayed_flush_survives_a_restart_of_all_nodes() {
    let world = &mut cluster(SETTINGS);
    check(world, 0, "ms a 1; x; flush_all 8", "HD; OK");
    (0..3).for_each(|node| world.stop(node));
    (0..3).for_each(|node| world.start(node));
    wait(world, 5);
    check(world, 0, "mg a", "HD");
    wait(world, 4);
    check(world, 0, "mg a", "EN");
}

#[test]
fn a_later_flush_replaces_a_delayed_one_also_for_an_absent_member() {
    for (later, is_paused) in [("flush_all", false), ("flush_all 1000", false), ("flush_all", true)] {
        let world = &mut cluster(SETTINGS);
        check(world, 0, "flush_all 4", "OK");
        if is_paused {
            world.pause(2)
        } else {
            world.stop(2)
        }
        wait(world, 1);
        check(world, 1, &format!("{later}; ms a 1; x"), "OK; HD");
        wait(world, 4);
        if is_paused {
            world.resume(2)
        } else {
            world.start(2)
        }
        wait(world, 3);
        check(world, 2, "mg a", "HD");
    }
}
