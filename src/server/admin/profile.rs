//! A sampling CPU profiler that is safe in production. Invariants: one profile runs at a time, and the
//! serving process never loads symbols.
//!
//! ```text
//! node:    SIGPROF ─▶ sampler ─▶ stack ─▶ tree ─▶ raw (addresses)
//! outside: raw ─▶ symbols ─▶ render (flame graph, folded stacks or pprof's format)
//! ```
//!
//! The second line runs in `violet profile`: on the caller's machine if that has the node's build, and
//! otherwise as a child process of the node (`symbolizer`).
//!
//! `pprof` demangles the names and draws the flame graph, but does not sample. Its signal handler hashes every frame
//! with `_Unwind_FindEnclosingFunction`, even with the `frame-pointer` feature, and that takes the unwinder's and the
//! loader's locks. Its collector also needs over 100 MB and a temporary file, which a read-only container lacks.

mod growth;
mod names;
mod objects;
mod pprof_format;
mod query;
mod raw;
mod render;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod sampler;
mod slot;
mod stack;
mod symbolizer;
mod symbols;
mod tree;

pub use growth::Growth;
pub use objects::{build_id, own_program};
pub use query::{Format, HZ, Query, SECONDS};
pub use raw::{Raw, RawError};
pub use render::{RenderError, render, subject};
pub use symbolizer::{CHILD_FLAG, CHILD_TIME_MAX, Symbolizer, answer_node};

use query::QueryError;
use rustix::time::{ClockId, clock_gettime};
use slot::{Permit, Slot};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use symbolizer::ChildError;

/// The sampler reads the registers of Linux on x86-64 and AArch64.
#[cfg(not(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64"))))]
mod sampler {
    pub(super) fn sample(_hz: u64, _wait: impl FnOnce()) -> std::io::Result<super::tree::Tree> {
        Err(std::io::Error::other("it needs Linux on x86-64 or AArch64"))
    }
}

/// A finished profile.
#[derive(Debug, PartialEq, Eq)]
pub struct Profile {
    /// The form of the body.
    pub format: Format,
    /// The file's contents.
    pub body: Vec<u8>,
    /// Why it may mislead and what to do about that, in one line.
    pub warning: Option<String>,
}

/// Takes profiles, one at a time.
#[derive(Debug)]
pub(super) struct Profiles {
    /// Without one, frames have no names.
    symbolizer: Option<Symbolizer>,
    slot: Slot,
}

/// Why there is no profile.
#[derive(Debug)]
pub(super) enum Refusal {
    BadQuery(QueryError),
    Busy,
    Failed(SampleError),
}

/// Why a profile failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SampleError {
    #[error(transparent)]
    Sampler(#[from] io::Error),
    #[error("{0}; run 'violet profile' of the same release, which resolves symbols on its own machine")]
    Child(#[from] ChildError),
    #[error(transparent)]
    Render(#[from] RenderError),
    #[error("another request took over, because this client had closed its side of the connection")]
    Displaced,
}

impl Profiles {
    pub(super) fn new(symbolizer: Option<Symbolizer>) -> Self {
        Self { symbolizer, slot: Slot::default() }
    }

    /// Takes the profile that a query string asks for. `requests` counts the node's requests so far.
    pub(super) fn take(
        &self,
        query: &str,
        client: &TcpStream,
        requests: &dyn Fn() -> u64,
    ) -> Result<Profile, Refusal> {
        let wanted = Query::parse(query).and_then(check_build).map_err(Refusal::BadQuery)?;
        let client = client.try_clone().map_err(|error| Refusal::Failed(error.into()))?;
        let admin = client.local_addr().ok();
        let permit = self.slot.acquire(client).ok_or(Refusal::Busy)?;
        self.sample(&wanted, &permit, admin, requests).map_err(Refusal::Failed)
    }

    /// Whether a profile is being taken.
    #[cfg(test)]
    pub(super) fn is_running(&self) -> bool {
        self.slot.is_taken()
    }

    /// Ends the running profile now, and every later one at once: the process is stopping.
    pub(super) fn cut_short(&self) {
        self.slot.stop();
    }

    fn sample(
        &self,
        wanted: &Query,
        permit: &Permit<'_>,
        admin: Option<SocketAddr>,
        requests: &dyn Fn() -> u64,
    ) -> Result<Profile, SampleError> {
        let map = objects::Map::of_this_process()?;
        let cpu_time = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let (began, cpu_before, requests_before) = (Instant::now(), cpu_time(), requests());
        let tree = sampler::sample(wanted.hz, || permit.wait(Duration::from_secs(wanted.seconds)))?;
        let (duration, cpu) = (began.elapsed(), cpu_time().saturating_sub(cpu_before));
        if permit.is_displaced() {
            return Err(SampleError::Displaced);
        }
        let mut raw = Raw::new(&tree, map, wanted.with_system);
        let rate = (requests() - requests_before) as f64 / duration.as_secs_f64();
        raw.subject = admin.map(|admin| subject(&[admin], Some(rate)));
        if wanted.with_time || wanted.format != Format::Raw {
            raw = raw.with_time(wanted.hz, duration, cpu);
        }
        Ok(match self.symbolizer {
            Some(symbolizer) if wanted.format != Format::Raw => {
                symbolizer.render(&raw, wanted.format, || permit.must_end())?
            }
            _ => render(&raw, wanted.format, None, 0)?,
        })
    }
}

fn check_build(query: Query) -> Result<Query, QueryError> {
    let Some(wanted) = query.build.clone() else { return Ok(query) };
    match build_id(&own_program()) {
        Some(actual) if actual == wanted => Ok(query),
        actual => Err(QueryError::Build { wanted, actual: actual.unwrap_or_else(|| "unknown".into()) }),
    }
}
