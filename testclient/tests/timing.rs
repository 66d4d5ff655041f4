//! Measurements that are only right while the generator sends on schedule. They are a program of their own, so that no
//! other test runs beside them.

#[path = "../../tests/exclusive/mod.rs"]
mod exclusive;
#[path = "blackbox/program.rs"]
mod program;
#[allow(dead_code, reason = "the black-box tests use the rest")]
#[path = "blackbox/reference.rs"]
mod reference;

use program::{Loaded, is_near};
use reference::{Defect, Reference};
use serde_json::Value;
use std::thread;

/// The highest 99th percentile of the send delay that leaves the measurements intact.
const SEND_DELAY_MS_MAX: f64 = 25.0;
/// How often a load may be repeated because the host delayed the generator.
const REPEATS_MAX: usize = 3;

/// Runs a load against new servers, and again if the generator reports a send delay above [`SEND_DELAY_MS_MAX`].
fn on_schedule(servers: usize, defect: Defect, name: &str, arguments: &str) -> Loaded {
    let run = || Loaded::new(&Reference::start(servers, defect), name, arguments);
    let is_late = |phase: &&Value| Some(SEND_DELAY_MS_MAX) < phase["generator"]["lateness_p99_ms"].as_f64();
    let mut loaded = run();
    for _ in 0..REPEATS_MAX {
        if !loaded.phases().iter().any(is_late) {
            break;
        }
        loaded = run();
    }
    loaded
}

#[test]
fn rate_and_delay_are_those_of_the_server() {
    let _alone = exclusive::lock();
    let loaded = on_schedule(
        2,
        Defect::Delays,
        "delay",
        "--rate 200 --arrivals constant --seconds 3 --warm-up 0.5 --keys 40 --seed 7",
    );
    assert_eq!(loaded.code, Some(0), "{}", loaded.text);
    assert_eq!(loaded.count("offered"), 600, "{}", loaded.text);
    assert_eq!(loaded.count("good"), 600, "{}", loaded.text);
    // Latency counts from the schedule, so it includes the time for which the host delays the generator.
    let send_delay = loaded.phases()[0]["generator"]["lateness_p99_ms"].as_f64().unwrap();
    assert!((45.0..=55.0 + send_delay).contains(&loaded.percentile("get", "p50")), "{}", loaded.text);
    assert_eq!(loaded.result["seed"], 7);
    assert_eq!(loaded.result["servers"].as_array().unwrap().len(), 2);
    assert_eq!(loaded.result["incomplete"], Value::Null);
    let phase = loaded.phases()[0];
    assert_eq!((&phase["loop"], &phase["arrivals"]), (&Value::from("open"), &Value::from("constant")));
}

/// The pattern that fools closed loops: one second in ten nothing is answered. A tenth of the requests fall into it,
/// and wait half a second on average.
#[test]
fn a_stall_is_seen_by_an_open_loop_and_not_by_a_closed_one() {
    let _alone = exclusive::lock();
    // Without retries, and few enough for the buffer of the server's socket: nothing but the stall is to be measured.
    let common = "--seconds 20 --warm-up 0 --mix get:100 --no-fill --keys 50 --waits-ms 3000";
    let (open, closed) = thread::scope(|scope| {
        let open = scope.spawn(|| {
            on_schedule(1, Defect::Stalls, "stall-open", &format!("{common} --rate 100 --arrivals constant"))
        });
        let closed =
            scope.spawn(|| on_schedule(1, Defect::Stalls, "stall-closed", &format!("{common} --clients 4")));
        (open.join().unwrap(), closed.join().unwrap())
    });
    assert_eq!((open.code, closed.code), (Some(0), Some(0)), "{}{}", open.text, closed.text);
    assert_eq!(open.count("good"), 2_000, "{}", open.text);
    assert!(is_near(open.percentile("get", "p95"), 500.0), "{}", open.text);
    assert!(is_near(open.percentile("get", "p99"), 900.0), "{}", open.text);
    assert!(closed.percentile("get", "p99") < 100.0, "{}", closed.text);
    let line = closed.text.lines().find(|line| line.starts_with("  get: ")).unwrap();
    assert!(line.contains("closed loop: tails not comparable"), "{line}");
}

#[test]
fn saturation_and_the_overwhelmed_point_are_found() {
    let _alone = exclusive::lock();
    let loaded = on_schedule(
        1,
        Defect::IsSlow,
        "search",
        "--search --search-from 300 --seconds 1 --warm-up 0 --mix get:100 --no-fill --keys 40 --waits-ms 100",
    );
    assert_eq!(loaded.code, Some(0), "{}", loaded.text);
    let line =
        loaded.text.lines().find(|line| line.starts_with("saturation: peak goodput ")).expect(&loaded.text);
    assert!(line.contains("overwhelmed at "), "{line}");
    let phases = loaded.phases();
    assert!(2 < phases.len() && phases.iter().all(|phase| phase["group"] == "search"), "{}", loaded.text);
    let rates: Vec<f64> = phases.iter().map(|phase| phase["rate"].as_f64().unwrap()).collect();
    assert!(rates.is_sorted(), "{rates:?}");
}

/// A server that queues all that it cannot do at once, retries as well, answers nothing in time for a while after a
/// load that was too much.
#[test]
fn capacity_is_found_of_a_server_whose_queue_has_no_end() {
    let _alone = exclusive::lock();
    let loaded = on_schedule(
        1,
        Defect::Queues,
        "queue",
        "--search --search-from 300 --seconds 3 --warm-up 0 --mix get:100 --no-fill --keys 40",
    );
    let line = loaded.text.lines().find(|line| line.starts_with("saturation: ")).expect(&loaded.text);
    let after = |words: &str| -> f64 {
        let rest = line.split_once(words).expect(&loaded.text).1;
        rest.split_once("/s").unwrap().0.parse().unwrap()
    };
    // 1,000 a second, and a step of the search on both sides.
    for words in ["peak goodput ", "/s, at ", "overwhelmed at "] {
        assert!((1_000.0 / 1.4..=1_000.0 * 1.4).contains(&after(words)), "{words}: {}", loaded.text);
    }
}
