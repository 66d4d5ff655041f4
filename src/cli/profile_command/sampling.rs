//! Samples nodes, each between two readings of its counters, and merges the stacks of one build.

use super::{Costs, Endpoint, FetchError, render};
use crate::failure::Failure;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};
use violet_server::admin::profile::{self, Format, Profile, Query, Raw};

/// The result of sampling.
pub struct Taken {
    /// `None` if all nodes were left out.
    pub profile: Option<Profile>,
    /// The counters of all nodes that answered, whatever their build.
    pub costs: Option<Costs>,
    /// The nodes that the profile lacks, each with the reason.
    pub left_out: Vec<String>,
}

/// A node's answers.
struct Sample {
    profile: Result<Profile, FetchError>,
    /// Its `/metrics` before and after, and the time between them.
    readings: Option<(String, String, Duration)>,
}

/// Takes a profile, preferably as raw addresses whose symbols are resolved here.
pub fn take(endpoints: &[Endpoint], query: &Query, binary: Option<&Path>) -> Result<Taken, Failure> {
    let build = match binary {
        Some(binary) => Some(profile::build_id(binary).ok_or_else(|| Failure::NoBuildId(binary.into()))?),
        None => profile::build_id(&profile::own_program()),
    };
    let build = build.filter(|_| query.format != Format::Raw);
    match endpoints {
        [endpoint] => take_alone(endpoint, query, build, binary),
        _ => take_merged(endpoints, query, build, binary),
    }
}

/// A node of another build  refuses at once. Without `--binary`, it is then asked to resolve the symbols.
fn take_alone(
    endpoint: &Endpoint,
    query: &Query,
    build: Option<String>,
    binary: Option<&Path>,
) -> Result<Taken, Failure> {
    let as_raw = build.map(|build| Query { format: Format::Raw, build: Some(build), ..query.clone() });
    let is_refused =
        |sample: &Sample| matches!(sample.profile, Err(FetchError::BadQuery { .. })) && binary.is_none();
    let raw = as_raw.map(|query| sample(endpoint, &query, Duration::ZERO)).filter(|it| !is_refused(it));
    let is_raw = raw.is_some();
    let sample = raw.unwrap_or_else(|| sample(endpoint, query, Duration::ZERO));
    let costs = costs([(endpoint, &sample)]);
    let mut profile = sample.profile?;
    if is_raw {
        let mut raw = parse(&profile)?;
        raw.subject = Some(profile::subject(&[endpoint.admin()], costs.as_ref().map(Costs::requests)));
        profile = render(&raw, query.format, binary)?;
    }
    Ok(Taken { profile: Some(profile), costs, left_out: Vec::new() })
}

/// Merges the stacks of `build`, or without one those of the most common build.
fn take_merged(
    endpoints: &[Endpoint],
    query: &Query,
    build: Option<String>,
    binary: Option<&Path>,
) -> Result<Taken, Failure> {
    let (as_raw, time) =
        (&Query { format: Format::Raw, ..query.clone() }, Duration::from_secs(query.seconds));
    let samples: Vec<Sample> = thread::scope(|scope| {
        let threads: Vec<_> =
            endpoints.iter().map(|it| scope.spawn(move || sample(it, as_raw, time))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a fetch does not panic")).collect()
    });
    let (mut raws, mut left_out) = (Vec::new(), Vec::new());
    for (admin, sample) in endpoints.iter().map(Endpoint::admin).zip(&samples) {
        match sample.profile.as_ref().map(parse) {
            Ok(Ok(raw)) => raws.push((admin, raw)),
            Ok(Err(error)) => left_out.push(format!("{admin}: {error}")),
            Err(error) => left_out.push(error.to_string()),
        }
    }
    let builds = || raws.iter().map(|(_, raw)| raw.build_id());
    let most_common = builds().max_by_key(|one| builds().filter(|other| other == one).count()).flatten();
    let build = build.or(most_common.map(str::to_owned));
    let (same, others): (Vec<_>, Vec<_>) =
        raws.into_iter().partition(|(_, raw)| raw.build_id() == build.as_deref());
    left_out.extend(others.iter().map(|(admin, raw)| {
        let build = raw.build_id().unwrap_or("unknown");
        format!("{admin}: it runs another build, {build}; profile it alone, or pass that build as --binary")
    }));
    let nodes: Vec<_> = same.iter().map(|(admin, _)| *admin).collect();
    let costs = costs(endpoints.iter().zip(&samples));
    let load = costs.as_ref().filter(|_| left_out.is_empty()).map(Costs::requests);
    let mut merged = same.into_iter().map(|(_, raw)| raw).reduce(|mut all, one| {
        all.merge(&one);
        all
    });
    merged.iter_mut().for_each(|raw| raw.subject = Some(profile::subject(&nodes, load)));
    let profile = merged.map(|raw| render(&raw, query.format, binary)).transpose()?;
    Ok(Taken { profile, costs, left_out })
}

/// The readings are at least `time_min` apart, even if the node refuses the profile. The first finds an unreachable node early.
fn sample(endpoint: &Endpoint, query: &Query, time_min: Duration) -> Sample {
    let before = match endpoint.metrics() {
        Ok(metrics) => Some(metrics),
        // A proxy may pass only `/profile`.
        Err(FetchError::Refused { .. }) => None,
        Err(error) => return Sample { profile: Err(error), readings: None },
    };
    let began = Instant::now();
    let profile = endpoint.fetch(query);
    let readings = before.and_then(|before| {
        thread::sleep(time_min.saturating_sub(began.elapsed()));
        Some((before, endpoint.metrics().ok()?, began.elapsed()))
    });
    Sample { profile, readings }
}

fn costs<'a>(samples: impl IntoIterator<Item = (&'a Endpoint, &'a Sample)>) -> Option<Costs> {
    let mut costs: Option<Costs> = None;
    for (endpoint, sample) in samples {
        if let Some((before, after, time)) = &sample.readings {
            costs.get_or_insert_default().add(endpoint.admin(), before, after, *time);
        }
    }
    costs
}

fn parse(raw: &Profile) -> Result<Raw, Failure> {
    Ok(Raw::parse(&String::from_utf8_lossy(&raw.body))?)
}
