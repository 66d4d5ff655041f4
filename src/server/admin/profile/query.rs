//! The query string of `/profile`.

use std::ops::RangeInclusive;

/// How long a profile may take.
pub const SECONDS: RangeInclusive<u64> = 1..=60;
/// Samples per second of CPU time. The kernel's tick rate, often 250 Hz, also limits it.
pub const HZ: RangeInclusive<u64> = 1..=1_000;
/// Just off 100, so that work on a timer is not always or never hit.
const HZ_DEFAULT: u64 = 99;

/// The form of a profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A flame graph.
    Svg,
    /// One line per stack, outermost frame first, with the thread's name at the root.
    Folded,
    /// Addresses without names; see [`super::Raw`].
    Raw,
    /// The folded stacks as a protobuf message, for `go tool pprof`.
    Pprof,
}

impl Format {
    /// Every format.
    pub const ALL: [Self; 4] = [Self::Svg, Self::Folded, Self::Raw, Self::Pprof];

    /// Its name in a query or on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Svg => "svg",
            Self::Folded => "folded",
            Self::Raw => "raw",
            Self::Pprof => "pprof",
        }
    }

    /// The format with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name() == name)
    }

    pub(in crate::admin) fn content_type(self) -> &'static str {
        match self {
            Self::Svg => "image/svg+xml",
            Self::Folded | Self::Raw => "text/plain; charset=utf-8",
            Self::Pprof => "application/octet-stream",
        }
    }
}

/// A request for a profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// How long to sample, within [`SECONDS`].
    pub seconds: u64,
    /// The sampling rate, within [`HZ`].
    pub hz: u64,
    /// The form of the response.
    pub format: Format,
    /// Whether to keep the samples in shared libraries and the vDSO.
    pub with_system: bool,
    /// Whether a raw profile has its line `time`.
    pub with_time: bool,
    /// A node with another build ID refuses the request before it samples.
    pub build: Option<String>,
}

/// Why a query string is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::admin) enum QueryError {
    #[error("{name}: '{value}' is not allowed; allowed: {min} to {max}")]
    Number { name: &'static str, value: String, min: u64, max: u64 },
    #[error("format: '{0}' is not allowed; allowed: svg|folded|raw|pprof")]
    Format(String),
    #[error("system: '{0}' is not allowed; allowed: on|off")]
    System(String),
    #[error("build: this node runs build {actual}, not {wanted}")]
    Build { wanted: String, actual: String },
    #[error("{0}: unknown parameter; allowed: seconds, hz, format, system, build, time=on")]
    Unknown(String),
}

impl Default for Query {
    fn default() -> Self {
        Self {
            seconds: 10,
            hz: HZ_DEFAULT,
            format: Format::Svg,
            with_system: true,
            with_time: false,
            build: None,
        }
    }
}

impl Query {
    pub(super) fn parse(query: &str) -> Result<Self, QueryError> {
        let mut wanted = Self::default();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            match pair.split_once('=').unwrap_or((pair, "")) {
                ("seconds", text) => wanted.seconds = number("seconds", text, &SECONDS)?,
                ("hz", text) => wanted.hz = number("hz", text, &HZ)?,
                ("format", text) => {
                    wanted.format = Format::named(text).ok_or_else(|| QueryError::Format(text.to_owned()))?;
                }
                ("system", "off") => wanted.with_system = false,
                ("system", "on") => wanted.with_system = true,
                ("system", text) => return Err(QueryError::System(text.to_owned())),
                ("time", "on") => wanted.with_time = true,
                ("build", text) => wanted.build = Some(text.to_owned()),
                (name, _) => return Err(QueryError::Unknown(name.to_owned())),
            }
        }
        Ok(wanted)
    }

    /// The query string that [`Query::parse`] reads.
    pub fn text(&self) -> String {
        let Self { seconds, hz, format, with_system, with_time, build } = self;
        let time = if *with_time { "&time=on" } else { "" };
        let system = if *with_system { "on" } else { "off" };
        let build = build.as_ref().map_or(String::new(), |id| format!("&build={id}"));
        format!("seconds={seconds}&hz={hz}&format={}&system={system}{build}{time}", format.name())
    }
}

fn number(name: &'static str, text: &str, allowed: &RangeInclusive<u64>) -> Result<u64, QueryError> {
    let number = text.parse().ok().filter(|number| allowed.contains(number));
    let (min, max) = (*allowed.start(), *allowed.end());
    number.ok_or_else(|| QueryError::Number { name, value: text.to_owned(), min, max })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_read_or_refused_with_what_is_allowed() {
        let parse = |query: &str| Query::parse(query).map_err(|error| error.to_string());
        let usual = Query {
            seconds: 10,
            hz: 99,
            format: Format::Svg,
            with_system: true,
            with_time: false,
            build: None,
        };
        assert_eq!(parse(""), Ok(usual));
        let wanted =
            Query { seconds: 60, hz: 1, format: Format::Folded, with_system: false, ..Query::default() };
        assert_eq!(parse("seconds=60&hz=1&format=folded&system=off").as_ref(), Ok(&wanted));
        let raw = Query { format: Format::Raw, with_time: true, build: Some("ab".into()), ..wanted };
        assert_eq!(parse(&raw.text()), Ok(raw));
        assert_eq!(parse("seconds=61"), Err("seconds: '61' is not allowed; allowed: 1 to 60".into()));
        assert_eq!(parse("hz=0"), Err("hz: '0' is not allowed; allowed: 1 to 1000".into()));
        assert_eq!(
            parse("format=png"),
            Err("format: 'png' is not allowed; allowed: svg|folded|raw|pprof".into())
        );
        assert!(parse("x").unwrap_err().starts_with("x: unknown parameter; allowed: seconds, hz, format"));
    }
}
