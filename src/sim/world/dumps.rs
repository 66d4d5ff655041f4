//! `dump` and `load` of the keys that the [oracle](crate::checks::oracle) checks, by the bulk requests of `violet-client`. The
//! `restore` of a snapshot sends the same requests as `load`.
//!
//! The client takes its placement from one node, and reaches every running node whose TCP is not blocked.
//! Deliberately not here: strict mode, items with a TTL, and new versions for records from before a wipeout or an eviction.

use super::World;
use crate::checks::oracle::{Reply, Verb, Write};
use crate::world::host::{Host, State};
use std::collections::BTreeMap;
use violet_base::config::Durability;
use violet_base::ids::{MemberId, Version};
use violet_base::time::Duration;
use violet_client::members::dump_writer::item_of;
use violet_wire::bulk::import::{self, NodeStatus, Outcome};
use violet_wire::bulk::paging::Summary;
use violet_wire::bulk::questions::{self, Copied, Request};
use violet_wire::item;
use violet_wire::{Key, Value};

/// The client's backoff. It exceeds a tick, by which the time that a node reports can lag.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// Enough for the failure detector to declare a silent member down.
const ATTEMPTS_MAX: usize = 80;

/// A column of the table under "Load" in docs/backup.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadMode {
    /// Records keep their versions, but a deleted key is stored just above the collected tombstones.
    Default,
    /// All records keep their versions, as those of the default do if a key's absence is not proven.
    Unrebased,
    /// Keys without a value get a new write.
    Missing,
    /// All keys get a new write.
    Replace,
}

impl LoadMode {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Default, Self::Unrebased, Self::Missing, Self::Replace];

    fn is_reload(self) -> bool {
        matches!(self, Self::Default | Self::Unrebased)
    }

    /// Its name in scripts.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Unrebased => "unrebased",
            Self::Missing => "missing",
            Self::Replace => "replace",
        }
    }
}

/// One line of a dump.
#[derive(Clone, Debug)]
pub struct Dumped {
    name: String,
    partition: u16,
    key: Key,
    version: Version,
    bytes: Vec<u8>,
    is_set: bool,
    /// See [`Write::value`].
    value: usize,
}

impl Dumped {
    /// `None` for a tombstone or an item with a TTL.
    fn of(name: &str, record: &Copied<'_>) -> Option<Self> {
        let Copied { partition, key, version, value, is_set } = *record;
        let bytes = value?.bytes;
        let text =
            item_of(record).map_or(Some(bytes), |item| (item.expires_at == 0).then_some(item.value))?;
        let value = str::from_utf8(text).ok()?.parse().ok()?;
        Some(Self { name: name.into(), partition, key, version, bytes: bytes.to_vec(), is_set, value })
    }

    fn import_request(&self, layout: u64) -> Vec<u8> {
        let Self { partition, key, version, ref bytes, is_set, .. } = *self;
        let (value, mut request) = (Some(Value { bytes, version: 0 }), Vec::new());
        import::begin_request(layout, &mut request);
        questions::push_record(&mut request, &Copied { partition, key, version, value, is_set });
        request
    }
}

/// A record that is being loaded.
struct Import {
    record: Dumped,
    /// The final answers so far, by node.
    outcomes: BTreeMap<usize, Outcome>,
}

/// What a saved copy of a disk does to loads if it is restored.
#[derive(Debug, Default)]
pub(super) struct SavedCopy {
    /// The version that it has of each key.
    versions: BTreeMap<String, Version>,
    /// The later default loads of an older version, by key and index among its writes.
    shadows: Vec<(String, usize)>,
}

impl World {
    /// Notes which versions a copy of a node's disk has.
    pub(super) fn note_saved_copy(&mut self, node: usize) {
        let version_of = |name: &String| {
            let key = item::key_of(name.as_bytes()).expect("the script has checked the name");
            Some((name.clone(), self.hosts[node].version_of(&key)?))
        };
        let versions = self.checked.writes.keys().filter_map(version_of).collect();
        self.checked.copies.insert(node, SavedCopy { versions, shadows: Vec::new() });
    }

    /// Tells the oracle that a member has later records than some loads again.
    pub(super) fn note_restored_copy(&mut self, node: usize) {
        for (name, index) in self.checked.copies.get(&node).into_iter().flat_map(|copy| &copy.shadows) {
            self.checked.writes.get_mut(name).expect("it was loaded")[*index].is_shadowed = true;
        }
    }

    /// The newest lasting value of each key on the members that a node takes for alive. `None` if they do not answer.
    pub fn dump(&mut self, via: usize) -> Option<Vec<Dumped>> {
        self.write_down(format!("dump via n{via}"));
        self.retry(|world| world.read_values(via))
    }

    /// Loads a dump, and returns how many keys that has stored. `None` if the command fails, perhaps after storing some.
    pub fn load(&mut self, dump: &[Dumped], mode: LoadMode, via: usize) -> Option<usize> {
        self.write_down(format!("load {} via n{via}", mode.name()));
        let since = self.now;
        self.run_for(RETRY_EVERY);
        let mut imports = self.retry(|world| world.choose_imports(dump, mode, via))?;
        for Import { record, .. } in &imports {
            let (is_reload, replicas) = (mode.is_reload(), self.replicas_of(&record.name, via));
            self.writes_of(record).push(Write {
                replicas,
                is_reload,
                ..Write::new(Verb::Set, record.value, since)
            });
        }
        let is_sent = self.retry(|world| world.send_imports(&mut imports, via)).is_some();
        if is_sent && mode.is_reload() {
            self.note_reloads(&imports);
        }
        let is_done = is_sent && self.await_logs(via).is_some();
        imports.iter().for_each(|import| self.end_import(import, is_done));
        is_done
            .then(|| imports.iter().filter(|it| it.outcomes.values().max() == Some(&Outcome::Stored)).count())
    }

    fn read_values(&mut self, via: usize) -> Option<Vec<Dumped>> {
        let mut values = Vec::new();
        for name in Vec::from_iter(self.checked.writes.keys().cloned()) {
            values.extend(self.read_records(&name, via)?.pop_last().and_then(|(_, newest)| newest));
        }
        Some(values)
    }

    /// The live members' records of a key, by version.
    fn read_records(&mut self, name: &str, via: usize) -> Option<BTreeMap<Version, Option<Dumped>>> {
        let view = self.hosts[via].process.as_ref()?.node.view();
        let key = item::key_of(name.as_bytes()).expect("the script has checked the name");
        let (mut request, mut held) = (Vec::new(), BTreeMap::new());
        Request::Records(vec![(view.partition_of(key.as_bytes()), key)]).encode(&mut request);
        for node in self.live_members(via) {
            questions::records(&self.ask_as_tool(node, &request)?, |record| {
                held.insert(record.version, Dumped::of(name, record));
            })?;
        }
        Some(held)
    }

    /// The records that a mode sends, with their versions.
    fn choose_imports(&mut self, dump: &[Dumped], mode: LoadMode, via: usize) -> Option<Vec<Import>> {
        let time = self.statuses(via)?.values().map(|status| status.time).max()?;
        let fresh = Version { time: time + 1, writer: self.sequence };
        let present = if mode == LoadMode::Missing { self.read_values(via)? } else { Vec::new() };
        let mut collected_until = 0;
        for node in self.live_members(via) {
            collected_until =
                import::collected_until(&self.ask_as_tool(node, &import::STATUS)?).max(collected_until);
        }
        let mut imports = Vec::new();
        for record in dump.iter().filter(|record| present.iter().all(|it| it.key != record.key)) {
            let mut version = if mode.is_reload() { record.version } else { fresh };
            if mode == LoadMode::Default && version.time <= collected_until {
                match self.read_records(&record.name, via)?.pop_last() {
                    Some((held, _)) if version.time < held.time => continue,
                    None if self.is_absence_proven(record.partition, via)? => {
                        version = version.rebased(collected_until + 1);
                    }
                    Some(_) | None => {}
                }
            }
            imports.push(Import { record: Dumped { version, ..record.clone() }, outcomes: BTreeMap::new() });
        }
        Some(imports)
    }

    /// Whether no member is down, or a live one has a complete copy of a partition.
    fn is_absence_proven(&mut self, partition: u16, via: usize) -> Option<bool> {
        let (view, members) = (self.hosts[via].process.as_ref()?.node.view(), self.live_members(via));
        let mut is_proven = members.len() == view.members().len();
        for node in members {
            let summaries = Summary::decode_all(&self.ask_as_tool(node, &Summary::request(&[partition]))?)?;
            is_proven |= summaries.first()?.is_complete;
        }
        Some(is_proven)
    }

    /// Offers each record to all live members, of which its current and previous replicas take it.
    fn send_imports(&mut self, imports: &mut [Import], via: usize) -> Option<()> {
        let layout = self.hosts[via].process.as_ref()?.node.view().layout();
        (0..self.hosts.len()).for_each(|node| self.prune_audit.observe(&self.hosts, node));
        for node in self.live_members(via) {
            for Import { record, outcomes } in
                imports.iter_mut().filter(|it| !it.outcomes.contains_key(&node))
            {
                let (answers, _) =
                    import::decode_response(&self.ask_as_tool(node, &record.import_request(layout))?)?;
                let outcome = answers.first().copied().filter(|it| *it < Outcome::Future)?;
                outcomes.extend((outcome != Outcome::NotReplica).then_some((node, outcome)));
            }
        }
        imports.iter().all(|import| !import.outcomes.is_empty()).then_some(())
    }

    /// Tells the oracle and the prune audit which old versions are the newest of their keys again.
    fn note_reloads(&mut self, imports: &[Import]) {
        for Import { record, outcomes } in imports {
            let mut members = self.hosts.iter().filter(|host| !host.is_gone);
            if members.any(|host| Some(record.version) < host.version_of(&record.key)) {
                self.writes_of(record).last_mut().expect("it was added").is_shadowed = true;
            } else if outcomes.values().all(is_held) {
                self.prune_audit.note_reload(record.key, record.version, outcomes.keys().copied());
                let index = self.writes_of(record).len() - 1;
                for copy in self.checked.copies.values_mut() {
                    if Some(&record.version) < copy.versions.get(&record.name) {
                        copy.shadows.push((record.name.clone(), index));
                    }
                }
            }
        }
    }

    fn end_import(&mut self, Import { record, outcomes }: &Import, is_done: bool) {
        let (now, writes) = (self.now, self.writes_of(record));
        let mut write = writes.pop().expect("no write begins during a load");
        write.window.until = now;
        if is_done && outcomes.values().all(is_held) {
            write.reply = Reply::Done;
        }
        writes.extend(outcomes.values().any(is_held).then_some(write));
    }

    /// Waits until the live members have written the records to their logs, or with `durability=sync` fsynced them.
    fn await_logs(&mut self, via: usize) -> Option<()> {
        let (targets, is_sync) =
            (self.statuses(via)?, self.hosts[via].config().durability == Durability::Sync);
        let has_logged = |(node, status): (&usize, &NodeStatus)| {
            let logged = if is_sync { status.log_durable } else { status.log_written };
            targets.get(node).is_none_or(|target| target.log_end <= logged)
        };
        self.retry(|world| world.statuses(via)?.iter().all(has_logged).then_some(()))
    }

    fn statuses(&mut self, via: usize) -> Option<BTreeMap<usize, NodeStatus>> {
        let members = self.live_members(via).into_iter();
        members
            .map(|node| Some((node, NodeStatus::decode(&self.ask_as_tool(node, &import::STATUS)?)?)))
            .collect()
    }

    fn live_members(&self, via: usize) -> Vec<usize> {
        self.hosts[via].alive().into_iter().filter_map(|address| Host::at(&self.hosts, address)).collect()
    }

    fn ask_as_tool(&mut self, node: usize, request: &[u8]) -> Option<Vec<u8>> {
        let host = Some(&mut self.hosts[node]).filter(|it| it.state == State::Up && !it.is_tcp_blocked)?;
        let (response, _) = host.answer_bulk(self.now, MemberId::PROGRAM, request)?;
        self.wake_disks(node, self.now);
        Some(response)
    }

    fn retry<T>(&mut self, mut attempt: impl FnMut(&mut Self) -> Option<T>) -> Option<T> {
        for _ in 1..ATTEMPTS_MAX {
            if let Some(result) = attempt(self) {
                return Some(result);
            }
            self.run_for(RETRY_EVERY);
        }
        attempt(self)
    }

    fn writes_of(&mut self, record: &Dumped) -> &mut Vec<Write> {
        self.checked.writes.get_mut(&record.name).expect("a dump has only keys that were written")
    }
}

/// Whether the node has the record now.
fn is_held(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Stored | Outcome::Unchanged)
}
