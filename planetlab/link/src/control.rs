//! The commands that change a running network, one per line.
//!
//! ```text
//! partition A with B       nothing passes between A and B; '*' is all others; also 'partition A|B'
//! oneway A to B            nothing passes from A to B; also 'oneway A->B'
//! isolate A                nothing passes between A and all others
//! heal                     joins all that was cut
//! set FROM TO key=value …  changes links; later changes count over earlier ones
//! bad A key=value …        changes all links to and from A
//! limit A up=RATE down=RATE   what each of A may send and receive in all; what is not named stays
//! scale rtt 2              multiplies all delays, compared to those without any scale
//! pause A / resume A       A stands still: a driver of processes stops them
//! crash A / start A        A is gone: a driver of processes kills them
//! reset                    undoes all of set, bad, limit and scale
//! ```
//!
//! `A` is `n1`, `n1-n5`, `c1` (a client), a site, `@area`, or several of them; see [`Roster::resolve`].

use crate::error::{Error, invalid};
use crate::network::{Network, Way};
use crate::roster::{Endpoint, EndpointSet, Roster};
use crate::settings::{Change, Settings};
use crate::units;
use std::fmt;

/// One command.
#[derive(Clone, Debug, PartialEq)]
pub enum Control {
    /// Drops all packets between the two sets, in both directions.
    Partition(EndpointSet, EndpointSet),
    /// Drops all packets from the first set to the second.
    Oneway(EndpointSet, EndpointSet),
    /// Drops all packets between the set and the endpoints outside it.
    Isolate(EndpointSet),
    /// Restores all cut links.
    Heal,
    /// Changes the settings of the links from the first set to the second.
    Set(EndpointSet, EndpointSet, Change),
    /// Changes the settings of all links to and from the set.
    Bad(EndpointSet, Change),
    /// Limits each endpoint's total send or receive rate, in bits per second. `None` removes the limit.
    Limit(Vec<Endpoint>, Vec<(Way, Option<u64>)>),
    /// Multiplies all delays.
    ScaleRtt(f64),
    /// Pauses the endpoints.
    Pause(Vec<Endpoint>),
    /// Resumes paused endpoints.
    Resume(Vec<Endpoint>),
    /// Crashes the endpoints.
    Crash(Vec<Endpoint>),
    /// Restarts crashed endpoints.
    Start(Vec<Endpoint>),
    /// Undoes all `set`, `bad`, `limit` and `scale` commands.
    Reset,
}

const COMMANDS: &str = "partition A with B, oneway A to B, isolate A, heal, set FROM TO key=value, bad A key=value, limit A up=RATE down=RATE, \
     scale rtt FACTOR, pause A, resume A, crash A, start A, reset";

impl Control {
    /// Parses a command, resolving its endpoint names against `roster`.
    ///
    /// # Errors
    /// Invalid syntax or value. The message names the offending word and the allowed values.
    pub fn parse(text: &str, roster: &Roster) -> Result<Self, Error> {
        let text = text.trim();
        let (command, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        let rest = rest.trim();
        let some = |of: fn(Vec<Endpoint>) -> Self| roster.resolve(rest).map(|ends| of(roster.members(&ends)));
        let read = match command {
            "partition" => {
                two_sides(rest, ["with", "|"], roster).map(|(some, others)| Self::Partition(some, others))
            }
            "oneway" => two_sides(rest, ["to", "->"], roster).map(|(from, to)| Self::Oneway(from, to)),
            "isolate" => isolate(rest, roster),
            "set" => set(rest, roster),
            "bad" => bad(rest, roster),
            "limit" => limit(rest, roster),
            "scale" => scale(rest),
            "pause" => some(Self::Pause),
            "resume" => some(Self::Resume),
            "crash" => some(Self::Crash),
            "start" => some(Self::Start),
            "heal" | "reset" if !rest.is_empty() => {
                Err(invalid!("unexpected '{rest}'; this command takes no arguments"))
            }
            "heal" => Ok(Self::Heal),
            "reset" => Ok(Self::Reset),
            _ => return Err(invalid!("unknown command '{command}'; allowed: {COMMANDS}")),
        };
        read.map_err(|error| error.at(command))
    }

    /// Whether the command can change a rate limit, and thus the departure time of queued packets.
    #[must_use]
    pub fn may_change_rates(&self) -> bool {
        match self {
            Self::Set(..) | Self::Bad(..) | Self::Limit(..) | Self::Reset => true,
            Self::Partition(..) | Self::Oneway(..) | Self::Isolate(_) | Self::Heal | Self::ScaleRtt(_) => {
                false
            }
            Self::Pause(_) | Self::Resume(_) | Self::Crash(_) | Self::Start(_) => false,
        }
    }

    /// Applies the command to `network`.
    ///
    /// # Errors
    /// Too many changes are in force.
    pub fn apply(&self, network: &mut Network) -> Result<(), Error> {
        match self {
            Self::Partition(some, others) => network.partition(some, others),
            Self::Oneway(from, to) => network.cut(from, to),
            Self::Isolate(ends) => network.isolate(ends),
            Self::Heal => network.heal(),
            Self::Set(from, to, change) => network.change(from, to, change)?,
            Self::Bad(ends, change) => {
                network.change(ends, &EndpointSet::all(), change)?;
                network.change(&EndpointSet::all(), ends, change)?;
            }
            Self::Limit(ends, rates) => {
                for (end, (way, rate)) in
                    ends.iter().flat_map(|end| rates.iter().map(move |rate| (end, rate)))
                {
                    network.limit(*end, *way, *rate);
                }
            }
            Self::ScaleRtt(factor) => network.scale_delays(*factor),
            Self::Pause(ends) => ends.iter().for_each(|end| network.pause(*end)),
            Self::Resume(ends) => ends.iter().for_each(|end| network.resume(*end)),
            Self::Crash(ends) => ends.iter().for_each(|end| network.crash(*end)),
            Self::Start(ends) => ends.iter().for_each(|end| network.start(*end)),
            Self::Reset => network.reset(),
        }
        Ok(())
    }
}

impl fmt::Display for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ends: &[Endpoint]| ends.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(",");
        match self {
            Self::Partition(some, others) => write!(f, "partition {some}|{others}"),
            Self::Oneway(from, to) => write!(f, "oneway {from}->{to}"),
            Self::Isolate(ends) => write!(f, "isolate {ends}"),
            Self::Heal => write!(f, "heal"),
            Self::Set(from, to, change) => write!(f, "set {from} {to} {change}"),
            Self::Bad(ends, change) => write!(f, "bad {ends} {change}"),
            Self::Limit(ends, rates) => {
                write!(f, "limit {}", list(ends))?;
                rates.iter().try_for_each(|(way, rate)| write!(f, " {way}={}", units::show_rate(*rate)))
            }
            Self::ScaleRtt(factor) => write!(f, "scale rtt {factor}"),
            Self::Pause(ends) => write!(f, "pause {}", list(ends)),
            Self::Resume(ends) => write!(f, "resume {}", list(ends)),
            Self::Crash(ends) => write!(f, "crash {}", list(ends)),
            Self::Start(ends) => write!(f, "start {}", list(ends)),
            Self::Reset => write!(f, "reset"),
        }
    }
}

/// Parses two disjoint endpoint sets, separated by `word` or by `sign`, which needs quoting in a shell. `*` on one side
/// means all endpoints that are not on the other.
fn two_sides(
    text: &str,
    [word, sign]: [&str; 2],
    roster: &Roster,
) -> Result<(EndpointSet, EndpointSet), Error> {
    let (left, right) = text
        .split_once(sign)
        .or_else(|| text.split_once(&format!(" {word} ")))
        .ok_or_else(|| invalid!("'{text}' is missing '{word}'; allowed: A {word} B, A{sign}B"))?;
    let (left, right) = (roster.resolve(left)?, roster.resolve(right)?);
    let (left, right) = match (left == EndpointSet::all(), right == EndpointSet::all()) {
        (true, true) => {
            return Err(invalid!("'{text}' has '*' on both sides; name the endpoints of at least one side"));
        }
        (true, false) => (right.others(), right),
        (false, true) => (left.clone(), left.others()),
        (false, false) => (left, right),
    };
    let both = roster.members(&left).into_iter().find(|end| right.contains(*end));
    match both {
        Some(end) => Err(invalid!("{end} is on both sides; remove it from one")),
        None => Ok((left, right)),
    }
}

fn isolate(text: &str, roster: &Roster) -> Result<Control, Error> {
    let ends = roster.resolve(text)?;
    if ends == EndpointSet::all() {
        return Err(invalid!("cannot isolate '*'; name a subset of the endpoints"));
    }
    Ok(Control::Isolate(ends))
}

fn set(text: &str, roster: &Roster) -> Result<Control, Error> {
    let mut words = text.splitn(3, char::is_whitespace);
    let (from, to, change) = (words.next(), words.next(), words.next().unwrap_or_default());
    let (from, to) =
        from.zip(to).ok_or_else(|| invalid!("'{text}' is incomplete; allowed: set FROM TO key=value …"))?;
    Ok(Control::Set(roster.resolve(from)?, roster.resolve(to)?, Settings::parse_change(change)?))
}

fn bad(text: &str, roster: &Roster) -> Result<Control, Error> {
    let (who, change) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    Ok(Control::Bad(roster.resolve(who)?, Settings::parse_change(change)?))
}

fn limit(text: &str, roster: &Roster) -> Result<Control, Error> {
    let (who, rates) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    let ends = roster.members(&roster.resolve(who)?);
    let rate = |word: &str| match word.split_once('=') {
        Some(("up", rate)) => Ok((Way::Up, units::rate(rate)?)),
        Some(("down", rate)) => Ok((Way::Down, units::rate(rate)?)),
        Some(_) | None => Err(invalid!("'{word}' is not allowed: up=RATE, down=RATE")),
    };
    let rates = rates.split_whitespace().map(rate).collect::<Result<Vec<_>, Error>>()?;
    if rates.is_empty() {
        return Err(invalid!("missing limit; allowed: up=RATE, down=RATE"));
    }
    Ok(Control::Limit(ends, rates))
}

fn scale(text: &str) -> Result<Control, Error> {
    const ALLOWED: std::ops::RangeInclusive<f64> = 0.0..=1_000.0;
    let factor = text.strip_prefix("rtt").filter(|rest| rest.starts_with(char::is_whitespace));
    let factor =
        factor.ok_or_else(|| invalid!("'{text}' cannot be scaled; allowed: scale rtt FACTOR"))?.trim();
    let number = factor.parse().ok().filter(|number| ALLOWED.contains(number));
    number
        .map(Control::ScaleRtt)
        .ok_or_else(|| invalid!("'{factor}' is not a valid factor; allowed: 0 to 1000, like 2 or 0.5"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;
    use proptest::prelude::*;

    fn roster() -> Roster {
        Scenario::parse("preset = \"global25\"\nnodes = 15\n").expect("it is allowed").roster
    }

    #[test]
    fn commands_are_read_and_read_back() {
        let roster = roster();
        for text in [
            "partition n1-n3|n4,n5",
            "partition @eu|*",
            "partition @na @sa | @eu",
            "oneway n1->n2",
            "oneway *->n2",
            "isolate @eu",
            "isolate n1 n2",
            "heal",
            "set n1 * delay=20ms loss=1%",
            "set @eu @na mtu=1280",
            "set westus2 n2,n3 rate=10Mbit",
            "scale rtt 2",
            "scale rtt 0.5",
            "pause n3",
            "resume n1-n4",
            "crash *",
            "start n2",
            "bad n7 delay=300ms loss=30%",
            "limit n1 up=10Mbit down=none",
            "limit n1,n2 down=1Mbit",
            "partition n1 n2 with n4",
            "oneway * to n2",
            "reset",
            "  heal  ",
        ] {
            let control = Control::parse(text, &roster).unwrap_or_else(|why| panic!("{text}: {why}"));
            assert_eq!(Control::parse(&control.to_string(), &roster), Ok(control), "{text}");
        }
        let n = |number| Endpoint(number);
        let control = Control::parse("partition n1-n3|*", &roster);
        let Ok(Control::Partition(some, others)) = control else { panic!("{control:?}") };
        assert!(
            some.contains(n(2)) && !some.contains(n(4)) && others.contains(n(4)) && !others.contains(n(2))
        );
        assert!(others.contains(n(99)), "also who comes later");
    }

    #[test]
    fn a_wrong_word_is_named_with_what_is_allowed() {
        let small = Roster::of_nodes(3);
        let error = |text| Control::parse(text, &small).expect_err("it is wrong").to_string();
        assert_eq!(error("split n1|n2"), format!("unknown command 'split'; allowed: {COMMANDS}"));
        assert_eq!(error("isolate n9"), "isolate: unknown target 'n9'; allowed: *, n1 to n3, n1-n3");
        assert_eq!(error("isolate @eu"), "isolate: unknown target '@eu'; allowed: *, n1 to n3, n1-n3");
        assert_eq!(error("pause n1-n9"), "pause: 'n1-n9': n9 does not exist; allowed: *, n1 to n3, n1-n3");
        assert_eq!(error("partition n1 n2"), "partition: 'n1 n2' is missing 'with'; allowed: A with B, A|B");
        assert_eq!(error("partition n1-n2|n2"), "partition: n2 is on both sides; remove it from one");
        assert_eq!(error("isolate"), "isolate: missing target; allowed: *, n1 to n3, n1-n3");
        assert_eq!(error("isolate *"), "isolate: cannot isolate '*'; name a subset of the endpoints");
        assert_eq!(error("heal n1"), "heal: unexpected 'n1'; this command takes no arguments");
        assert_eq!(error("scale loss 2"), "scale: 'loss 2' cannot be scaled; allowed: scale rtt FACTOR");
        assert_eq!(
            error("scale rtt two"),
            "scale: 'two' is not a valid factor; allowed: 0 to 1000, like 2 or 0.5"
        );
        assert_eq!(
            error("scale rtt NaN"),
            "scale: 'NaN' is not a valid factor; allowed: 0 to 1000, like 2 or 0.5"
        );
        assert!(error("set n1 n2").starts_with("set: missing setting; expected key=value"));
        assert!(error("set n1").starts_with("set: 'n1' is incomplete"));
        assert!(error("bad n1 lag=1ms").starts_with("bad: unknown key 'lag'"));
        assert!(error("limit n1 sideways=1Mbit").starts_with("limit: 'sideways=1Mbit' is not allowed"));
        assert_eq!(error("limit n1"), "limit: missing limit; allowed: up=RATE, down=RATE");
        assert!(error("").starts_with("unknown command ''"));
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "(partition|oneway|set|bad|scale|limit|isolate)? ?\\PC{0,30}") {
            let roster = roster();
            if let Ok(control) = Control::parse(&text, &roster) {
                prop_assert!(control.apply(&mut Network::new(1, Settings::default())).is_ok());
            }
        }
    }
}
