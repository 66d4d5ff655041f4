//! The steps `bulk`, `load` and `grid`.

use std::time::Duration;

use anyhow::{Context, Error, Result, bail};
use violet_client::Format;

use super::course::Course;
use super::step::{self, Step};
use crate::plan::orders::settings::Settings;
use crate::plan::orders::{Order, Work};
use violet_measure::load::course_policy;
use violet_measure::workload::{KeyOrder, Route};
use violet_results::cell::Asked;
use violet_results::result::Loop;

/// A grid cell is followed by one rest period for each of these client counts that it reaches.
const REST_FROM_CLIENTS: [usize; 3] = [64, 128, 256];
/// Bytes in a MiB.
const MIB: f64 = 1_048_576.0;

/// Writes the whole data set, as fast as the clients get their answers.
pub fn bulk(course: &mut Course<'_>, step: &Step, kind: &step::Bulk) -> Result<()> {
    let mut settings = step.settings.clone();
    if let Some(multiple) = kind.memory_multiple {
        settings.keys = keys_of(&settings, multiple * kind.of_memory_mib as f64 * MIB)?;
    }
    settings.warm_up = 0.0;
    let reading = Settings {
        mix: "get:1".parse().map_err(Error::msg)?,
        key_order: KeyOrder::Sequential,
        ..settings.clone()
    };
    for repeat in 0..settings.repeats {
        if course.stop.is_set() {
            bail!("before repeat {} of {}", repeat + 1, settings.repeats);
        }
        if 0 < repeat {
            // Overwriting keys is a different workload from inserting them.
            course.wipe(settings.format.format())?;
        }
        fill(course, &step.name, &settings, kind)?;
        if kind.read_back {
            let name = format!("{} read back", step.name);
            let order = course.order(&name, &name, Loop::Closed { clients: kind.clients }, &reading);
            course.load(&order)?;
        }
    }
    Ok(())
}

/// The number of keys whose values add up to about `bytes`.
fn keys_of(settings: &Settings, bytes: f64) -> Result<u64> {
    let mean = crate::plan::orders::settings::mean_bytes(&settings.value_bytes);
    let mean = mean.context("memory-multiple needs value-bytes whose mean is known, not a file")?;
    Ok((bytes / mean).ceil().max(1.0) as u64)
}

fn fill(course: &mut Course<'_>, name: &str, settings: &Settings, kind: &step::Bulk) -> Result<()> {
    let clients = kind.clients.min(usize::try_from(settings.keys).unwrap_or(usize::MAX));
    let mut order = course.order(name, name, Loop::Closed { clients }, settings);
    order.work = Work::Fill;
    let phase = course.load(&order)?;
    if phase.cut_short.is_some() {
        bail!("the stored data was not verified");
    }
    let seconds = phase.window_seconds.max(f64::MIN_POSITIVE);
    let stored = phase.counts.good;
    let text = format!(
        "{stored} of {} keys stored in {seconds:.1} s by {clients}: {:.0} transactions/s, {:.2} MB/s of values",
        settings.keys,
        stored as f64 / seconds,
        phase.counts.value_bytes as f64 / seconds / 1e6,
        clients = violet_results::words::several(clients as u64, "client", "clients"),
    );
    let is_whole = stored == settings.keys;
    if kind.may_overflow {
        // A timeout does not count as a refusal.
        let is_well = is_whole || (0 < phase.counts.refused && phase.counts.timed_out == 0);
        course.check(&format!("{name}: what does not fit is refused"), Some(is_well), text);
    } else {
        course.check(&format!("{name}: the whole data set is stored"), Some(is_whole), text);
    }
    Ok(())
}

/// Runs one phase for each rate and client count. Repeats are interleaved, so that a noisy minute on the machine does
/// not affect all repeats of one phase.
pub fn load(course: &mut Course<'_>, step: &Step, kind: &step::Load) -> Result<()> {
    if kind.fill {
        fill(course, &format!("{} fill", step.name), &step.settings, &step::Bulk::default())?;
    }
    let arrivals = step.settings.arrivals;
    let open = kind.rates.iter().map(|&rate| (format!("{rate}/s"), Loop::Open { rate, arrivals }));
    let closed = kind.clients.iter().map(|&clients| (format!("{clients} clients"), Loop::Closed { clients }));
    let timings: Vec<(String, Loop)> = open.chain(closed).collect();
    let is_alone = timings.len() == 1;
    for _ in 0..step.settings.repeats {
        for (word, timing) in &timings {
            if course.stop.is_set() {
                bail!("before {word}");
            }
            let name = if is_alone { step.name.clone() } else { format!("{} {word}", step.name) };
            let order = course.order(&name, &name, *timing, &step.settings);
            if kind.scan {
                scan(course, order)?;
            } else {
                course.load(&order)?;
            }
        }
    }
    Ok(())
}

/// Reads every key once. A key without a correct reply fails the check.
fn scan(course: &mut Course<'_>, order: Order) -> Result<()> {
    let keys = order.settings.keys;
    let phase = course.load(&Order { work: Work::Scan, ..order })?;
    if phase.cut_short.is_some() {
        bail!("the scan is incomplete");
    }
    let (good, seconds) = (phase.counts.good, phase.window_seconds);
    let megabytes = phase.counts.value_bytes as f64 / 1e6;
    let text = format!("{good} of {keys} keys, {megabytes:.0} MB of values, in {seconds:.1} s");
    course.check(&format!("{}: every key is read", phase.name), Some(good == keys), text);
    Ok(())
}

/// The graders' closed loops, each on an empty cluster.
pub fn grid(course: &mut Course<'_>, step: &Step, kind: &step::Grid) -> Result<()> {
    for _ in 0..step.settings.repeats {
        for cell in &kind.cells {
            let cell = cell.0;
            if course.stop.is_set() {
                bail!("before {}", cell.name());
            }
            course.wipe(step.settings.format.format())?;
            let route = match cell.asked {
                Asked::First => Route::First,
                Asked::Random => Route::Random,
                Asked::Holder => Route::ZeroHop,
            };
            // The graders warm nothing up.
            let settings = Settings {
                route,
                warm_up: 0.0,
                waits_ms: waits_ms(kind, step.settings.format.format()),
                ..step.settings.clone()
            };
            // The one-key workload gets its own name, so that it is not compared with the normal cell.
            let name = if kind.same_key { format!("{} one key", cell.name()) } else { cell.name() };
            let mut order = course.order(&name, &name, Loop::Closed { clients: cell.clients }, &settings);
            order.work = Work::PutGet { same_key: kind.same_key };
            course.load(&order)?;
            course.stop.sleep(Duration::from_secs_f64(rest_seconds(kind, cell.clients)));
        }
    }
    Ok(())
}

/// The timeout of each attempt in a grid cell: the step's `waits-ms`, or else that of the course's clients.
fn waits_ms(kind: &step::Grid, format: Format) -> Vec<u64> {
    let of_course = || course_policy(format).waits.iter().map(|wait| wait.as_millis() as u64).collect();
    kind.waits_ms.clone().unwrap_or_else(of_course)
}

/// The idle time after a cell: `rest-seconds` once from 64 clients, twice from 128, and three times from 256.
pub fn rest_seconds(kind: &step::Grid, clients: usize) -> f64 {
    let times = REST_FROM_CLIENTS.iter().filter(|&&least| least <= clients).count();
    times as f64 * kind.rest_seconds
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_measure::workload::ValueBytes;

    #[test]
    fn rests_are_those_of_the_grader_of_2016() {
        let kind = step::Grid { rest_seconds: 10.0, ..step::Grid::default() };
        let rests = [32, 64, 100, 128, 256, 1_000].map(|clients| rest_seconds(&kind, clients));
        assert_eq!(rests, [0.0, 10.0, 10.0, 20.0, 30.0, 30.0]);
    }

    #[test]
    fn clients_of_a_grid_are_as_patient_as_the_courses_unless_told_otherwise() {
        let waits = |step: &str, format| {
            let plan = format!(
                "name = \"a\"\n[defaults]\nwaits-ms = [7]\n[[step]]\ndo = \"grid\"\ncells = [\"S1\"]\n{step}"
            );
            let plan = crate::plan::file::parse("x", &plan, &[]).unwrap();
            let step::Kind::Grid(kind) = &plan.steps[0].kind else { panic!("it is a grid") };
            waits_ms(kind, format)
        };
        assert_eq!(waits("", Format::Protobuf), [150, 450, 1350, 2500, 2000]);
        assert_eq!(waits("", Format::Raw), [600, 1000, 2000]);
        assert_eq!(waits("waits-ms = [1000, 2000]", Format::Raw), [1000, 2000]);
    }

    #[test]
    fn a_data_set_is_as_large_as_asked_for() {
        let settings = Settings { value_bytes: ValueBytes::Fixed(1_024), ..Settings::default() };
        assert_eq!(keys_of(&settings, 4.0 * MIB).unwrap(), 4_096);
        let settings = Settings { value_bytes: ValueBytes::File("x".to_owned()), ..settings };
        assert!(keys_of(&settings, 1.0).unwrap_err().to_string().contains("whose mean is known"));
    }
}
