//! The tables of a trial's traffic between sites: per byte stored, and after each load.

use violet_results::words;

use super::tables::{Cell, Table};
use crate::journal::{Drain, Journal, WriteCost};

/// The tables of write costs and of the return to idle, unless empty.
pub fn tables(journal: &Journal) -> impl Iterator<Item = Table> {
    [writes(journal), drains(journal)].into_iter().filter(|table| !table.rows.is_empty())
}

fn writes(journal: &Journal) -> Table {
    let row = |cost: &WriteCost| {
        vec![
            Cell::text(&cost.name),
            Cell::text(words::bytes(cost.stored_bytes)),
            Cell::text(words::bytes(cost.wan_bytes)),
            Cell::text(format!("{:.1}", cost.remote_sites)),
            Cell::text(format!("{:.1}", cost.wan_bytes / cost.stored_bytes)),
        ]
    };
    Table {
        title: super::titled("WAN bytes per byte stored", journal.is_strict),
        about: "IP bytes between sites, including the client's, from the first write until the cluster is idle, less \
                the idle traffic. Stored bytes are keys and values; sets are batched. The limit is one copy to each \
                other site with a replica."
            .to_owned(),
        head: ["writes", "stored", "WAN traffic", "limit", "bytes per byte"].map(str::to_owned).to_vec(),
        rows: journal.writes.iter().map(row).collect(),
        finding: String::new(),
    }
}

fn drains(journal: &Journal) -> Table {
    let rate = |rate: f64| format!("{}/s", words::bytes(rate));
    let row = |drain: &Drain| {
        let idle = drain.idle_after_seconds.map(|seconds| Cell::text(format!("{seconds:.0} s")));
        vec![
            Cell::text(&drain.after),
            idle.unwrap_or(Cell::text("not idle").bad_if(true)),
            Cell::text(rate(drain.rate)),
            Cell::text(rate(drain.rate_max)),
        ]
    };
    Table {
        title: super::titled("Return to idle", journal.is_strict),
        about: format!(
            "Traffic between sites after each load. Before the first, it was {}, or {} a day.",
            rate(journal.idle_rate),
            words::bytes(journal.idle_rate * 86_400.0)
        ),
        head: ["load", "idle after", "traffic then", "allowed"].map(str::to_owned).to_vec(),
        rows: journal.drains.iter().map(row).collect(),
        finding: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traffic_is_shown_per_byte_stored_and_after_each_load() {
        let cost =
            WriteCost { name: "sets".to_owned(), stored_bytes: 2e6, wan_bytes: 9e6, remote_sites: 2.0 };
        let drain = Drain { after: "sets".to_owned(), idle_after_seconds: None, rate: 3e6, rate_max: 1e5 };
        let journal = Journal { writes: vec![cost], drains: vec![drain], ..Journal::default() };
        assert_eq!(writes(&journal).texts(), [["sets", "2.0 MB", "9.0 MB", "2.0", "4.5"]]);
        assert_eq!(drains(&journal).texts(), [["sets", "not idle", "3.0 MB/s", "100.0 kB/s"]]);
    }
}
