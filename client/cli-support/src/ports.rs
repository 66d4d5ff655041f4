//! Warns about server ports in the ephemeral port range.
//!
//! A client that binds no port is given one of `ip_local_port_range`. That can be the port of a node that is down: then
//! the others' datagrams for the node reach the client, and the node cannot come back.

use std::fs::read_to_string;
use std::ops::RangeInclusive;

/// A warning if any of these server ports is in this host's ephemeral range and not reserved.
#[must_use]
pub fn notice(ports: &RangeInclusive<u16>) -> Option<String> {
    let setting = |name| read_to_string(format!("/proc/sys/net/ipv4/{name}")).unwrap_or_default();
    notice_of(ports, &setting("ip_local_port_range"), &setting("ip_local_reserved_ports"))
}

fn notice_of(ports: &RangeInclusive<u16>, lent: &str, reserved: &str) -> Option<String> {
    let mut ends = lent.split_whitespace().map(str::parse::<u16>);
    let (first, last) = (ends.next()?.ok()?, ends.next()?.ok()?);
    let reserved: Vec<RangeInclusive<u16>> = reserved.trim().split(',').filter_map(range).collect();
    let is_lent = |port: &u16| {
        (first..=last).contains(port) && !reserved.iter().any(|reserved| reserved.contains(port))
    };
    let port = ports.clone().find(is_lent)?;
    Some(format!(
        "port {port} is in the ephemeral port range ({first} to {last}): while its node is down, a \
         client may take it. Use a port outside the range, or add it to net.ipv4.ip_local_reserved_ports"
    ))
}

/// Parses a port or a port range, such as `3` or `5-9`.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_that_are_lent_and_not_reserved_are_named() {
        let named = |ports, reserved| {
            let notice = notice_of(&ports, "32768\t60999\n", reserved)?;
            notice.split(' ').nth(1).map(str::to_owned)
        };
        assert_eq!(named(4_410..=4_424, "\n"), None);
        assert_eq!(named(32_760..=32_767, "\n"), None);
        assert_eq!(named(32_760..=32_768, "\n").as_deref(), Some("32768"));
        assert_eq!(named(60_999..=61_010, "\n").as_deref(), Some("60999"));
        assert_eq!(named(61_000..=61_010, "\n"), None);
        assert_eq!(named(40_000..=40_004, "8080,40000-40002\n").as_deref(), Some("40003"));
        assert_eq!(named(40_000..=40_002, "8080,40000-40002\n"), None);
        assert_eq!(notice_of(&(1..=65_535), "", ""), None, "the system does not tell");
    }
}
