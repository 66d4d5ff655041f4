//! Where each node waited during a profile, which one is slow, and how its memory grew. A flame graph shows none of that.

use super::links::{Link, Links};
use std::fmt::Write;
use std::net::SocketAddr;
use violet_client::overview::MemoryOwners;
use violet_server::admin::owner_label;
use violet_server::admin::profile::Growth;

/// A slow node's figure is this many times the median of the others. That is two buckets of a histogram.
const SLOW_TIMES: f64 = 4.0;
/// A shorter p99 is within the scheduler's noise.
const SLOW_SECONDS_MIN: f64 = 0.01;
/// From this p99 on, a node's own wait is long whatever the others do.
const LONG_SECONDS: f64 = 0.1;
/// From this wait for a CPU, in seconds per second, a node lacks CPU time.
const STARVED_FROM: f64 = 0.25;
/// Fewer kernel drops per request do not show in a p99.
const DROPS_PER_REQUEST_MIN: f64 = 0.001;

/// A histogram in the table.
struct Wait {
    heading: &'static str,
    metric: &'static str,
    cause: &'static str,
}

/// The waits that a node causes itself.
const OWN: [Wait; 3] = [
    Wait {
        heading: "queue p99",
        metric: "violet_request_duration_seconds",
        cause: "It stalls or is overloaded; 'violet-client slow' lists the requests.",
    },
    Wait { heading: "fsync p99", metric: "violet_fsync_duration_seconds", cause: "Check its disk." },
    Wait {
        heading: "peer queue p99",
        metric: "violet_peer_queue_duration_seconds",
        cause: "It stalls or is overloaded, and the members that write to it wait.",
    },
];
/// The waits that include waiting for other members. They blame nobody, and are reported only if no cause is found.
const SHARED: [Wait; 2] = [
    Wait {
        heading: "commit p99",
        metric: "violet_commit_duration_seconds",
        cause: "Profile its replicas too, and check for packet loss.",
    },
    Wait {
        heading: "remote read p99",
        metric: "violet_remote_read_duration_seconds",
        cause: "Profile the members that it reads from too, and check for packet loss.",
    },
];
const RUN_QUEUE: &str = "process_run_queue_seconds_total";
const REQUESTS: &str = "violet_requests_total";
const KERNEL_DROPS: &str = "violet_kernel_drops_total";
const RESIDENT: &str = "process_resident_memory_bytes";
const MIB: f64 = 1_048_576.0;
/// An owner that has grown by less is not named.
const OWNER_GROWTH_BYTES_MIN: f64 = 0.1 * MIB;

/// One row per node, and then the findings.
pub(super) fn table(nodes: &[(SocketAddr, Growth)]) -> String {
    let links = Links::new(nodes);
    let waits = || OWN.iter().chain(&SHARED);
    let headings = ["node", "requests/s", "CPU", "run queue"].into_iter().chain(waits().map(|it| it.heading));
    let mut rows: Vec<Vec<String>> =
        vec![headings.chain(["RTT", "drops", "RSS MiB", "grew most"]).map(str::to_owned).collect()];
    for (admin, growth) in nodes {
        let rates = [
            Some(admin.to_string()),
            growth.rate(REQUESTS).map(|rate| format!("{rate:.0}")),
            growth.rate("process_cpu_seconds_total").map(percent),
            growth.rate(RUN_QUEUE).map(percent),
        ];
        let cells = rates.into_iter().chain(waits().map(|wait| growth.p99(wait.metric).map(time)));
        let network =
            [links.median_rtt(*admin).map(time), growth.count(KERNEL_DROPS).map(|it| it.to_string())];
        rows.push(
            cells.chain(network).chain(memory(growth)).map(|cell| cell.unwrap_or("-".into())).collect(),
        );
    }
    let widths: Vec<usize> =
        (0..rows[0].len()).map(|at| rows.iter().map(|row| row[at].len()).fold(0, usize::max)).collect();
    let mut text = String::new();
    for row in &rows {
        let cells: String =
            row.iter().zip(&widths).map(|(cell, width)| format!("  {cell:>width$}")).collect();
        let _ = writeln!(text, "{cells}");
    }
    text + &findings(nodes, &links).concat()
}

/// A node's resident memory with its growth, and the owner that grew most.
fn memory(growth: &Growth) -> [Option<String>; 2] {
    let resident = growth.latest(RESIDENT).zip(growth.count(RESIDENT));
    let owners = MemoryOwners::NAMES.into_iter().filter_map(|owner| {
        Some((owner, growth.count(&format!("violet_memory_owner_bytes{}", owner_label(owner)))?))
    });
    let mut owners: Vec<(&str, f64)> = owners.collect();
    // The growth of the resident set that no owner explains.
    let owned = owners.iter().map(|(_, bytes)| bytes.max(0.0)).reduce(|a, b| a + b);
    owners.extend(resident.zip(owned).map(|((_, grown), owned)| ("other", grown - owned)));
    let most = owners
        .into_iter()
        .filter(|(_, bytes)| OWNER_GROWTH_BYTES_MIN <= *bytes)
        .max_by(|a, b| a.1.total_cmp(&b.1));
    [
        resident.map(|(bytes, grown)| format!("{:.1} ({:+.1})", bytes / MIB, grown / MIB)),
        most.map(|(owner, bytes)| format!("{owner} {:+.1}", bytes / MIB)),
    ]
}

fn findings(nodes: &[(SocketAddr, Growth)], links: &Links) -> Vec<String> {
    let mut lines = [kernel_drops(nodes), slow_links(links)].concat();
    let starved = ranked(nodes, |growth| growth.rate(RUN_QUEUE).filter(|share| STARVED_FROM <= *share));
    let [queue, fsync, peer_queue] = &OWN;
    // If most nodes lack CPU time, a long queue may be chance, and must not compete with a measured cause.
    if lines.is_empty() || 2 * starved.len() <= nodes.len() {
        let of_clients = own_waits(nodes, queue);
        // A node without clients shows its stalls only in the members' frames.
        lines.extend(if of_clients.is_empty() { own_waits(nodes, peer_queue) } else { of_clients });
    }
    lines.extend(own_waits(nodes, fsync));
    if lines.is_empty() {
        lines.extend(SHARED.iter().flat_map(|wait| shared_waits(nodes, links, wait)));
        lines.extend(links.distant_member().map(|(member, rtt, typical)| {
            let (rtt, typical) = (time(rtt), time(typical));
            format!("Distant node: {member}, a steady RTT of {rtt} against a median of {typical}. That is normal for a remote site.\n")
        }));
    }
    lines.extend(starved.first().map(|(admin, share)| {
        let (count, all, share) = (starved.len(), nodes.len(), percent(*share));
        format!("Short of CPU: {count} of {all} nodes, at worst {admin} with a run queue of {share}.\n")
    }));
    if lines.is_empty() && 1 < nodes.len() {
        lines.push("No node stands out.\n".into());
    }
    lines
}

fn kernel_drops(nodes: &[(SocketAddr, Growth)]) -> Vec<String> {
    const CAUSE: &str =
        "A receive buffer overflows; unless the node stalls, raise receive-buffer-kib and net.core.rmem_max.";
    let dropping = ranked(nodes, |growth| {
        let harmless = DROPS_PER_REQUEST_MIN * growth.rate(REQUESTS).unwrap_or(0.0);
        (harmless < growth.rate(KERNEL_DROPS)?).then_some(growth.count(KERNEL_DROPS)?)
    });
    let (count, all) = (dropping.len(), nodes.len());
    if all < 2 * count {
        let (admin, drops) = dropping[0];
        return vec![format!(
            "Kernel drops on {count} of {all} nodes, at worst {drops} on {admin}. {CAUSE}\n"
        )];
    }
    dropping
        .iter()
        .map(|(admin, drops)| format!("Slow node: {admin}, kernel drops: {drops}. {CAUSE}\n"))
        .collect()
}

/// A line for each member with slow links, and one for all other slow links.
fn slow_links(links: &Links) -> Vec<String> {
    let rise = |link: &Link| format!("RTT {}, up from {}", time(link.rtt), time(link.rtt_min));
    let members = links.slow_members();
    let of_members = members
        .iter()
        .map(|(member, link)| format!("Slow links: {member}, {}. Check its network.\n", rise(link)));
    let others =
        || links.all().filter(|it| it.is_slow() && !it.ends.iter().any(|end| members.contains_key(end)));
    let worst = others().max_by(|a, b| (a.rtt - a.rtt_min).total_cmp(&(b.rtt - b.rtt_min)));
    let of_others = worst.map(|link| {
        let (count, all, [a, b], rise) = (others().count(), links.all().count(), link.ends, rise(link));
        format!("Slow links: {count} of {all}, at worst between {a} and {b}, {rise}. Check the network.\n")
    });
    of_members.chain(of_others).collect()
}

fn own_waits(nodes: &[(SocketAddr, Growth)], wait: &Wait) -> Vec<String> {
    let lines = outliers(nodes, wait, "Slow node", |_| 0.0);
    if lines.is_empty() { long(nodes, wait) } else { lines }
}

/// A request may take two round trips to the farthest member, and a bucket's bound doubles that.
fn shared_waits(nodes: &[(SocketAddr, Growth)], links: &Links, wait: &Wait) -> Vec<String> {
    outliers(nodes, wait, "Waits for other members", |admin| links.of(admin).last().map_or(0.0, |it| it.rtt))
}

/// A line for each node whose p99 is [`SLOW_TIMES`] both the median and the node's `unavoidable` wait.
fn outliers(
    nodes: &[(SocketAddr, Growth)],
    Wait { heading, metric, cause }: &Wait,
    finding: &str,
    unavoidable: impl Fn(SocketAddr) -> f64,
) -> Vec<String> {
    let all = ranked(nodes, |growth| growth.p99(metric));
    let Some(&(_, median)) = all.get(all.len() / 2).filter(|(_, median)| median.is_finite()) else {
        return Vec::new();
    };
    let limit = |admin| SLOW_SECONDS_MIN.max(SLOW_TIMES * median.max(unavoidable(admin)));
    let slow = all.iter().filter(|(admin, p99)| limit(*admin) <= *p99);
    slow.map(|(admin, p99)| {
        format!(
            "{finding}: {admin}, {heading} {} against a median of {}. {cause}\n",
            time(*p99),
            time(median)
        )
    })
    .collect()
}

/// Reports the worst p99 of at least [`LONG_SECONDS`]. This covers the cases without an outlier: a single node, or mostly
/// slow ones.
fn long(nodes: &[(SocketAddr, Growth)], Wait { heading, metric, cause }: &Wait) -> Vec<String> {
    let slow = ranked(nodes, |growth| growth.p99(metric).filter(|p99| LONG_SECONDS <= *p99));
    let (count, all) = (slow.len(), nodes.len());
    let line = |(admin, p99): &(SocketAddr, f64)| {
        format!("Long {heading} on {count} of {all} nodes, at worst {} on {admin}. {cause}\n", time(*p99))
    };
    slow.iter().take(1).map(line).collect()
}

/// The nodes that have a figure, the highest first.
fn ranked(nodes: &[(SocketAddr, Growth)], figure: impl Fn(&Growth) -> Option<f64>) -> Vec<(SocketAddr, f64)> {
    let mut all: Vec<_> =
        nodes.iter().filter_map(|(admin, growth)| Some((*admin, figure(growth)?))).collect();
    all.sort_by(|a, b| b.1.total_cmp(&a.1));
    all
}

fn percent(share: f64) -> String {
    format!("{:.0}%", 100.0 * share)
}

fn time(seconds: f64) -> String {
    match 1e3 * seconds {
        f64::INFINITY => "over 4 s".into(),
        ms if ms < 10.0 => format!("{ms:.2} ms"),
        ms => format!("{ms:.0} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Each node has its queue, fsync and commit p99 and its wait for a CPU, in milliseconds.
    fn check(nodes: &[[u32; 4]], expected: &str) -> String {
        check_with(nodes, |_| String::new(), expected)
    }

    /// `metrics` gives more lines for a node. Nodes count from 1.
    fn check_with(nodes: &[[u32; 4]], metrics: impl Fn(u16) -> String, expected: &str) -> String {
        let node = |(port, figures): (u16, &[u32; 4])| {
            let [p99s @ .., waited] = figures.map(|ms| f64::from(ms) / 1e3);
            let mut text = format!("{RUN_QUEUE} {waited}\n{}", metrics(port));
            for (Wait { metric, .. }, p99) in OWN[..2].iter().chain(&SHARED).zip(p99s) {
                text += &format!("{metric}_bucket{{le=\"{p99}\"}} 9\n{metric}_bucket{{le=\"+Inf\"}} 9\n");
            }
            (([127, 0, 0, 1], port).into(), Growth::between("", &text, Duration::from_secs(1)))
        };
        let nodes: Vec<_> = (1..).zip(nodes).map(node).collect();
        let found = findings(&nodes, &Links::new(&nodes));
        assert!(
            found.len() == expected.lines().count()
                && found.iter().zip(expected.lines()).all(|(line, start)| line.starts_with(start)),
            "{found:?}"
        );
        table(&nodes).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_node_that_stalls_is_named_and_not_those_that_wait_for_it() {
        let well = [1, 1, 2, 10];
        let text =
            check(&[[1, 1, 128, 10], [128, 1, 2, 10], well], "Slow node: 127.0.0.1:2, queue p99 128 ms");
        assert!(text.contains("127.0.0.1:2 - - 1% 128 ms 1.00 ms - 2.00 ms - "), "{text}");
        check(
            &[well, [1, 64, 64, 10]],
            "Slow node: 127.0.0.1:2, fsync p99 64 ms against a median of 1.00 ms",
        );
        check(&[[1, 1, 64, 10], well, well], "Waits for other members: 127.0.0.1:1, commit p99");
        check(&[well, well, [8, 1, 2, 10]], "No node stands out.");
    }

    #[test]
    fn a_stalling_replica_without_clients_is_named() {
        let metric = OWN[2].metric;
        let frames = |node| {
            let p99 = if node == 3 { 0.268 } else { 0.001 };
            format!("{metric}_bucket{{le=\"{p99}\"}} 9\n{metric}_bucket{{le=\"+Inf\"}} 9\n")
        };
        check_with(&[[1, 1, 268, 0]; 3], frames, "Slow node: 127.0.0.1:3, peer queue p99 268 ms");
    }

    #[test]
    fn the_owner_of_the_memory_that_grew_is_named() {
        let reading = |[resident, engine, cache]: [u32; 3]| {
            let owner = |name, mib| format!("violet_memory_owner_bytes{{owner=\"{name}\"}} {}\n", mib << 20);
            format!("{RESIDENT} {}\n", resident << 20)
                + &owner("engine", engine)
                + &owner("reply_cache", cache)
        };
        let grown =
            |after| memory(&Growth::between(&reading([17, 9, 0]), &reading(after), Duration::from_secs(1)));
        assert_eq!(grown([26, 10, 7]).map(Option::unwrap), ["26.0 (+9.0)", "reply cache +7.0"]);
        assert_eq!(grown([27, 11, 0])[1].as_deref(), Some("other +8.0"));
        assert_eq!(grown([16, 9, 0]), [Some("16.0 (-1.0)".to_owned()), None]);
    }

    /// The first node waits for the others.
    const WAITING: [[u32; 4]; 4] = [[1, 1, 512, 0], [1, 1, 2, 0], [1, 1, 2, 0], [1, 1, 2, 0]];

    /// Profiles some of four members. `rtts` gives a link's lowest and current RTT in milliseconds.
    fn check_links(profiled: usize, rtts: impl Fn([u16; 2]) -> [u32; 2], expected: &str) {
        let gauge = |name, member, value| format!("violet_{name}{{member=\"127.0.0.{member}:9\"}} {value}\n");
        let metrics = |from| {
            let link = |to| {
                let [lowest, rtt] = rtts([from, to]).map(|ms| f64::from(ms) / 1e3);
                gauge("link_rtt_min_seconds", to, lowest) + &gauge("link_rtt_seconds", to, rtt)
            };
            (1..=4).filter(|to| *to != from).map(link).chain([gauge("member_info", from, 1.0)]).collect()
        };
        check_with(&WAITING[..profiled], metrics, expected);
    }

    #[test]
    fn slow_links_are_charged_to_the_member_that_they_share() {
        let third = |ends: [u16; 2]| [40, if ends.contains(&3) { 240 } else { 45 }];
        check_links(4, third, "Slow links: 127.0.0.1:3, RTT 240 ms, up from 40 ms.");
        check_links(2, third, "Slow links: 127.0.0.3:9, RTT");
        check_links(1, third, "Slow links: 1 of 3, at worst between 127.0.0.1:1 and 127.0.0.3:9,");
        check_links(4, |[a, b]| [1, if a + b == 7 { 12 } else { 11 }], "Slow links: 1 of 6,");
        check_links(4, |[a, b]| [1, if a % 2 == b % 2 { 1 } else { 90 }], "Slow links: 4 of 6,");
    }

    #[test]
    fn distance_jitter_and_a_pause_at_one_end_are_not_slow_links() {
        check_links(
            4,
            |ends| if ends.contains(&1) { [150, 170] } else { [1, 1] },
            "Distant node: 127.0.0.1:1,",
        );
        check_links(4, |_| [200, 309], "No node stands out.");
        check_links(4, |[from, _]| [200, if from == 2 { 900 } else { 200 }], "No node stands out.");
        check_links(4, |[from, _]| if from == 2 { [0, 0] } else { [200, 200] }, "No node stands out.");
    }

    #[test]
    fn the_node_whose_kernel_drops_is_named_and_not_the_one_that_waits() {
        for (drops, expected) in [
            ([0, 0, 11, 0], "Slow node: 127.0.0.1:3, kernel drops: 11."),
            ([0, 0, 10, 0], "Waits for other members: 127.0.0.1:1,"),
            ([0, 50, 90, 70], "Kernel drops on 3 of 4 nodes, at worst 90 on 127.0.0.1:3."),
        ] {
            let metrics =
                |node| format!("{REQUESTS} 10000\n{KERNEL_DROPS} {}\n", drops[usize::from(node) - 1]);
            check_with(&WAITING, metrics, expected);
        }
    }

    #[test]
    fn a_long_queue_is_named_beside_drops_unless_most_nodes_lack_cpu() {
        let drops = |node| format!("{KERNEL_DROPS} {}\n", u8::from(node == 3));
        for (waited, second) in [(0, "Slow node: 127.0.0.1:1, queue"), (900, "Short of CPU")] {
            let nodes = [128, 32, 32].map(|queue| [queue, 1, 2, waited]);
            check_with(&nodes, drops, &format!("Slow node: 127.0.0.1:3, kernel\n{second}"));
        }
    }

    #[test]
    fn what_slows_all_nodes_is_named_too() {
        check(&[[8, 1, 8, 400], [8, 1, 8, 900]], "Short of CPU: 2 of 2 nodes, at worst 127.0.0.1:2 ");
        check(&[[512, 1, 8, 0]], "Long queue p99 on 1 of 1 nodes");
    }
}
