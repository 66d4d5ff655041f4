//! The value of the layout register: the members, the voters, and a replication chain with an epoch per partition.
//!
//! Every node derives the same next value from a decided [`Change`], so these rules are part of the wire format.
//!
//! Invariant: every member of a chain has all committed writes of its partition, and any change of a chain or of a
//! member's process gives it a new epoch. Only [`Update::recovers`] may break the first half.

use super::logs::{LogUpdate, Logs};
use crate::cluster::REPLICAS_MAX;
use crate::cluster::placement::{PARTITIONS_LOG2_MAX, PARTITIONS_LOG2_MIN, PartitionTable};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use violet_base::sorted::VecMap;

/// The number of a [`MemberId`](violet_base::ids::MemberId).
pub type Id = u64;
/// A few members, in order.
pub type Ids = SmallVec<[Id; 3]>;
/// Numbers the values of the register: 16 bits count forced recoveries, 16 are random, and 32 count changes. The random
/// bits keep apart the epochs of two registers or two recoveries.
pub type Epoch = u64;
/// The voters, each with the [directory](Process::directory) that holds its votes.
pub type Voters = VecMap<Id, u64>;

/// The most former members that a chain remembers as sources for a recovery. An empty chain remembers one more.
const FORMER_MAX: usize = 2;
/// The longest chain. It exceeds the replica limit because old members stay until the new ones have joined, one at a time.
pub const CHAIN_MAX: usize = REPLICAS_MAX + 1;

/// One run of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Process {
    /// Random, and new at every start.
    pub incarnation: u64,
    /// The ID of its log, or a new ID once that log may have lost votes.
    pub directory: u64,
    /// The ID of the first log that its data descends from.
    pub origin: u64,
    /// How often a process has started on this data.
    pub starts: u64,
    /// No process from this start on has lost a write that it had acknowledged or forwarded.
    pub intact_since: u64,
}

impl Process {
    /// Whether this process has all the data of an earlier one.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> bool {
        self.directory == earlier.directory && (self.intact_since..self.starts).contains(&earlier.starts)
    }
}

/// A member as the register lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The only process that may act as this member.
    pub process: Process,
    /// The epoch that first listed `process`. The member's earlier processes have never seen this epoch.
    pub since: Epoch,
    /// Whether the member is reachable and may join chains.
    pub is_active: bool,
}

/// The replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chain {
    /// The register's epoch at the last change of this chain.
    pub epoch: Epoch,
    /// From head to tail. Either all are active or none is. Empty if all have lost data.
    pub members: Ids,
    /// Members that dropped out since the chain was last complete, the latest first.
    pub former: Ids,
    /// Writes need two members. Only a chain that was planned with a single member takes them alone.
    pub needs_two: bool,
}

/// The value of the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Chains {
    /// The register's random ID. Nodes of different registers never cooperate.
    pub register: u64,
    /// The number of this value.
    pub epoch: Epoch,
    /// All members that are active, vote or are in a chain.
    pub members: VecMap<Id, Member>,
    /// Who decides on the next value.
    pub voters: Voters,
    /// The chains, indexed by partition.
    pub chains: Vec<Chain>,
    /// The masters' logs, with `backups` only.
    pub logs: Option<Logs>,
}

/// What the voters decide on.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Creates the register's first value.
    Found(Founding),
    /// Derives the next value from the current one.
    Update(Update),
    /// Creates the register's first value in a cluster with `backups`.
    FoundWithLogs(Founding),
    /// An update that also changes the masters' logs.
    UpdateLogs(Update, LogUpdate),
    /// An update with each partition's result of comparing copies.
    Resume(Update, Vec<Choice>),
}

/// The next members of a chain whose members have all stopped. It takes at most three bytes, so a frame holds all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Choice {
    /// The chain stays as the [`Update`] leaves it.
    Default,
    /// A bitmap that selects among the chain's [holders](Chain::holders).
    Holders(u16),
    /// The single member with this index in [`Chains::members`].
    Other(u16),
}

impl Choice {
    /// Encodes some holders of a chain, or one other member.
    #[must_use]
    pub fn of(chains: &Chains, chain: &Chain, members: &[Id]) -> Self {
        let bits = (0..u16::BITS).zip(chain.holders()).filter(|(_, id)| members.contains(id));
        match (bits.map(|(bit, _)| 1 << bit).sum(), members) {
            (0, [other]) => {
                let index = chains.members.keys().position(|id| id == other);
                index.map_or(Self::Default, |index| Self::Other(index as u16))
            }
            (bits, _) => Self::Holders(bits),
        }
    }
}

/// The inputs from which every node derives the register's first value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Founding {
    /// The random ID of the new register.
    pub register: u64,
    /// Each member's process and site.
    pub members: VecMap<Id, (Process, u64)>,
    /// The initial voters.
    pub voters: Voters,
    /// The replica count.
    pub replicas: usize,
    /// There are 2^this partitions.
    pub partitions_log2: u8,
}

/// The difference between one value of the register and the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Update {
    /// Members that become inactive and leave their chains.
    pub deactivate: Vec<Id>,
    /// Members that become active, with this process.
    pub activate: Vec<(Id, Process)>,
    /// Members to drop from the list, if nothing refers to them.
    pub prune: Vec<Id>,
    /// The new voters.
    pub voters: Option<Voters>,
    /// Changes of single chains.
    pub proposals: Vec<Proposal>,
    /// An operator accepts data loss: every chain without an active member gets one.
    pub recovers: bool,
}

/// A member's request to change its chain. A head that has sealed the chain may ask for anything; any other member only
/// for its own removal.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Proposal {
    /// The partition whose chain should change.
    pub partition: u16,
    /// The proposal applies only while the chain has this epoch.
    pub epoch: Epoch,
    /// The new chain.
    pub members: Vec<Id>,
    /// The member that joins, and the incarnation that has copied the partition; with `backups`, the start of its log.
    pub newcomer: Option<(Id, u64)>,
    /// The new chain has all its replicas.
    pub is_complete: bool,
}

/// A chain with indexes for IDs: how far its epoch is behind, its members, its former members, and `needs_two`.
type PackedChain = (u64, Vec<usize>, Vec<usize>, bool);
type Packed = (u64, Epoch, VecMap<Id, Member>, Voters, Vec<PackedChain>);

impl Chains {
    /// The value after a change; `None` if the change does not fit the value before it.
    #[must_use]
    pub fn after(before: Option<&Self>, change: &Change) -> Option<Self> {
        match (before, change) {
            (None, Change::Found(founding)) => Self::found(founding),
            (None, Change::FoundWithLogs(founding)) => Self::found(founding).map(|mut first| {
                first.logs.insert(Logs::default()).follow_members(
                    [&first.members; 2],
                    &mut first.chains,
                    first.epoch,
                );
                first
            }),
            (Some(before), Change::Update(update)) => Some(before.updated(update, before.epoch + 1)),
            (Some(before), Change::UpdateLogs(update, log_update)) => {
                let mut next = before.updated(update, before.epoch + 1);
                next.logs.as_mut()?.apply(log_update, &mut next.chains, next.epoch);
                debug_assert!(next.has_new_epochs_since(before), "a changed chain has the new epoch");
                debug_assert!(
                    next.has_one_log_each() || !before.has_one_log_each(),
                    "a partition stays in exactly one log"
                );
                Some(next)
            }
            (Some(before), Change::Resume(update, choices)) => {
                Some(before.updated(update, before.epoch + 1).with_choices(before, choices))
            }
            (None, Change::Update(_) | Change::UpdateLogs(..) | Change::Resume(..))
            | (Some(_), Change::Found(_) | Change::FoundWithLogs(_)) => None,
        }
    }

    fn found(Founding { register, members, voters, replicas, partitions_log2 }: &Founding) -> Option<Self> {
        let is_valid = (1..=REPLICAS_MAX).contains(replicas)
            && (PARTITIONS_LOG2_MIN..=PARTITIONS_LOG2_MAX).contains(partitions_log2)
            && !members.is_empty();
        let (ids, sites): (Vec<Id>, Vec<u64>) = members.iter().map(|(id, (_, site))| (*id, *site)).unzip();
        let table = is_valid.then(|| PartitionTable::on_sites(&ids, &sites, *replicas, *partitions_log2))?;
        let epoch = (register & 0xffff) << 32 | 1;
        let chain = |partition| {
            let members: Ids = table.replicas_of(partition).iter().map(|at| ids[usize::from(*at)]).collect();
            Chain { epoch, needs_two: 1 < members.len(), members, former: Ids::new() }
        };
        Some(Self {
            register: *register,
            epoch,
            members: members
                .iter()
                .map(|(id, &(process, _))| (*id, Member { process, since: epoch, is_active: true }))
                .collect(),
            voters: voters.clone(),
            chains: (0..table.partitions() as u16).map(chain).collect(),
            logs: None,
        })
    }

    /// The value that an operator installs without a vote. It supersedes all that the old voters have decided or will.
    #[must_use]
    pub fn forced(&self, update: &Update, random: u64) -> Self {
        let epoch = ((self.epoch >> 48) + 1) << 48 | (random & 0xffff) << 32 | (self.epoch + 1) & 0xffff_ffff;
        let mut forced = self.updated(update, epoch);
        forced.chains.iter_mut().for_each(|chain| chain.epoch = epoch);
        forced
    }

    /// Replaces the members of chains according to `choices`, whose bits and indexes refer to the previous value `before`.
    #[must_use]
    pub fn with_choices(mut self, before: &Self, choices: &[Choice]) -> Self {
        for ((chain, old), choice) in self.chains.iter_mut().zip(&before.chains).zip(choices) {
            let members: Ids = match *choice {
                Choice::Default => continue,
                Choice::Holders(bits) => {
                    let chosen = (0..u16::BITS).zip(old.holders()).filter(|(bit, _)| bits >> bit & 1 == 1);
                    chosen.map(|(_, id)| id).collect()
                }
                Choice::Other(index) => {
                    before.members.keys().nth(index.into()).copied().into_iter().collect()
                }
            };
            if members.len() <= CHAIN_MAX && members.iter().all(|id| self.members.contains_key(id)) {
                chain.replace(members, self.epoch);
            }
        }
        debug_assert!(self.has_new_epochs_since(before), "a changed chain has the new epoch");
        self
    }

    fn updated(&self, update: &Update, epoch: Epoch) -> Self {
        let mut next = Self { epoch, ..self.clone() };
        for id in &update.deactivate {
            next.members.entry(*id).and_modify(|member| member.is_active = false);
        }
        for &(id, process) in &update.activate {
            let since = if self.lists(id, &process) { self.members[&id].since } else { epoch };
            next.members.insert(id, Member { process, since, is_active: true });
        }
        if let Some(logs) = &mut next.logs {
            logs.follow_members([&self.members, &next.members], &mut next.chains, epoch);
        } else if !update.deactivate.is_empty() || !update.activate.is_empty() {
            for chain in &mut next.chains {
                chain.follow_members(&self.members, &next.members, epoch);
            }
        }
        update.proposals.iter().for_each(|proposal| next.apply(proposal));
        match &mut next.logs {
            Some(logs) => logs.dead.values_mut().for_each(|dead| dead.accepts_loss |= update.recovers),
            None if update.recovers => next.recover(),
            None => {}
        }
        if let Some(voters) = &update.voters {
            next.voters.clone_from(voters);
        }
        update.prune.iter().for_each(|id| next.prune(*id));
        debug_assert!(next.has_new_epochs_since(self), "a changed chain has the new epoch");
        debug_assert!(
            next.logs.is_some() || next.has_ended_epochs_of_restarts(self),
            "a restart ends the epoch of the member's chains"
        );
        debug_assert!(
            next.chains.iter().flat_map(Chain::holders).all(|id| next.members.contains_key(&id)),
            "chains refer only to listed members"
        );
        debug_assert!(
            next.has_one_log_each() || !self.has_one_log_each(),
            "a partition stays in exactly one log"
        );
        next
    }

    /// Whether each chain has this value's epoch, or else the epoch and the members that it had `before`.
    fn has_new_epochs_since(&self, before: &Self) -> bool {
        self.chains.iter().zip(&before.chains).all(|(new, old)| {
            new.epoch == self.epoch
                || (new.epoch, &new.members, new.needs_two) == (old.epoch, &old.members, old.needs_two)
        })
    }

    /// Whether each chain has this value's epoch if one of its members had another process `before`.
    fn has_ended_epochs_of_restarts(&self, before: &Self) -> bool {
        let is_same = |id: &Id| before.members.get(id).is_some_and(|old| self.lists(*id, &old.process));
        self.chains.iter().all(|chain| chain.epoch == self.epoch || chain.members.iter().all(is_same))
    }

    /// Whether each partition is in one log, with `backups`. [`Chains::decode`] does not check that, so assertions require
    /// only that a change preserves it.
    fn has_one_log_each(&self) -> bool {
        self.logs.as_ref().is_none_or(|logs| logs.covers_once(&self.chains))
    }

    /// Applies a proposal. One that cannot be granted still ends the chain's epoch, because the sealed head waits for that.
    fn apply(&mut self, proposal: &Proposal) {
        let Some(chain) = self.chains.get_mut(usize::from(proposal.partition)) else { return };
        if chain.epoch != proposal.epoch {
            return;
        }
        let has_data = |id: &Id| {
            self.members.get(id).is_some_and(|member| {
                let log = self.logs.as_ref().and_then(|logs| logs.of(*id));
                let copier = log.map_or(member.process.incarnation, |log| log.since);
                member.is_active && (chain.members.contains(id) || proposal.newcomer == Some((*id, copier)))
            })
        };
        let members_max = if self.logs.is_some() { 1 } else { CHAIN_MAX };
        if (1..=members_max).contains(&proposal.members.len()) && proposal.members.iter().all(has_data) {
            chain.replace(Ids::from_slice(&proposal.members), self.epoch);
            chain.needs_two = 1 < chain.members.len();
            chain.former.retain(|_| !proposal.is_complete && self.logs.is_none());
        }
        chain.epoch = self.epoch;
        self.logs.iter_mut().for_each(|logs| logs.on_proposal(proposal.partition, !chain.members.is_empty()));
    }

    fn recover(&mut self) {
        let active: Vec<Id> = self.members.keys().copied().filter(|id| self.is_active(*id)).collect();
        for partition in 0..self.chains.len() {
            let chain = &self.chains[partition];
            let spread = || active.get(partition % active.len().max(1)).copied();
            let heir = (!self.is_up(chain)).then(|| self.heir(chain).or_else(spread)).flatten();
            let chain = &mut self.chains[partition];
            if let Some(heir) = heir {
                chain.replace(Ids::from_slice(&[heir]), self.epoch);
            }
            if chain.needs_two && active.len() < 2 {
                (chain.needs_two, chain.epoch) = (false, self.epoch);
            }
        }
    }

    fn prune(&mut self, id: Id) {
        if self.is_unused(id) {
            self.members.remove(&id);
            self.chains.iter_mut().for_each(|chain| chain.former.retain(|former| *former != id));
        }
    }

    /// Whether a member is inactive, does not vote, is in no chain, and is not a former member of a chain that is down.
    #[must_use]
    pub fn is_unused(&self, id: Id) -> bool {
        let needs =
            |chain: &Chain| chain.members.contains(&id) || (chain.former.contains(&id) && !self.is_up(chain));
        !self.is_active(id) && !self.voters.contains_key(&id) && !self.chains.iter().any(needs)
    }

    /// The active member with the latest earlier copy of a partition.
    #[must_use]
    pub fn heir(&self, chain: &Chain) -> Option<Id> {
        chain.former.iter().copied().find(|id| self.is_active(*id))
    }

    /// Whether a chain has active members.
    #[must_use]
    pub fn is_up(&self, chain: &Chain) -> bool {
        chain.members.first().is_some_and(|head| self.is_active(*head))
    }

    /// Whether a member is active.
    #[must_use]
    pub fn is_active(&self, id: Id) -> bool {
        self.members.get(&id).is_some_and(|member| member.is_active)
    }

    /// Whether this is the listed process of a member.
    #[must_use]
    pub fn lists(&self, id: Id, process: &Process) -> bool {
        self.members.get(&id).is_some_and(|member| member.process.incarnation == process.incarnation)
    }

    /// Whether a process runs on other data than the listed one, such as an empty directory.
    #[must_use]
    pub fn has_other_data(&self, id: Id, process: &Process) -> bool {
        self.members.get(&id).is_some_and(|member| member.process.origin != process.origin)
    }

    /// Whether the member is a voter and `process` runs on the directory that holds its votes.
    #[must_use]
    pub fn votes(&self, id: Id, process: &Process) -> bool {
        self.voters.get(&id) == Some(&process.directory)
    }

    /// How many voters are a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Encodes the value, in about 7 bytes per partition.
    ///
    /// # Panics
    /// Never: chains refer only to listed members.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let ids: Vec<Id> = self.members.keys().copied().collect();
        let indexes =
            |some: &Ids| some.iter().map(|id| ids.binary_search(id).expect("it is listed")).collect();
        let pack = |chain: &Chain| {
            (self.epoch - chain.epoch, indexes(&chain.members), indexes(&chain.former), chain.needs_two)
        };
        let chains: Vec<PackedChain> = self.chains.iter().map(pack).collect();
        let head = (self.register, self.epoch, &self.members, &self.voters, chains);
        postcard::to_extend(&head, Vec::new())
            .and_then(|bytes| {
                self.logs.iter().try_fold(bytes, |bytes, logs| postcard::to_extend(logs, bytes))
            })
            .expect("a vector takes any length")
    }

    /// The inverse of [`Chains::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let ((register, epoch, members, voters, packed), rest): (Packed, _) =
            postcard::take_from_bytes(bytes).ok()?;
        let logs: Option<Logs> = (!rest.is_empty()).then(|| postcard::from_bytes(rest)).transpose().ok()?;
        let listed: Vec<Id> = members.keys().copied().collect();
        let ids = |indexes: Vec<usize>| {
            let ids = indexes.iter().map(|index| listed.get(*index).copied()).collect::<Option<Ids>>();
            ids.filter(|ids| ids.len() <= CHAIN_MAX)
        };
        let unpack = |(age, members, former, needs_two): PackedChain| {
            Some(Chain {
                epoch: epoch.checked_sub(age)?,
                members: ids(members)?,
                former: ids(former)?,
                needs_two,
            })
        };
        let chains: Vec<Chain> = packed.into_iter().map(unpack).collect::<Option<_>>()?;
        let is_valid = logs.as_ref().is_none_or(|logs| logs.fits(&members, chains.len()));
        is_valid.then_some(Self { register, epoch, members, voters, chains, logs })
    }
}

impl Chain {
    /// The members, and then the former members.
    pub fn holders(&self) -> impl Iterator<Item = Id> {
        self.members.iter().chain(&self.former).copied()
    }

    /// Shrinks the chain to its active members that kept running. Without any, one restarted member with intact data takes
    /// over: it has every acknowledged write, but restarted members may differ in the others. Failing that, the chain
    /// waits for its inactive members. A [`Choice`] overrides the takeover.
    fn follow_members(&mut self, before: &VecMap<Id, Member>, now: &VecMap<Id, Member>, epoch: Epoch) {
        let processes = |id: &Id| (before[id].process, now[id].process);
        let has_restarted = |id: &Id| before[id].process.incarnation != now[id].process.incarnation;
        let running = self.members.iter().copied().filter(|id| !has_restarted(id));
        let mut members: Ids = running.clone().filter(|id| now[id].is_active).collect();
        if members.is_empty() {
            let is_intact = |id: &Id| has_restarted(id) && now[id].process.continues(&before[id].process);
            members = self
                .members
                .iter()
                .copied()
                .find(is_intact)
                .map_or_else(|| running.collect(), |id| Ids::from_slice(&[id]));
        }
        if members != self.members || self.members.iter().any(has_restarted) {
            self.replace(members, epoch);
        }
        self.former.retain(|id| {
            let (before, now) = processes(id);
            before.origin == now.origin
        });
    }

    fn replace(&mut self, members: Ids, epoch: Epoch) {
        debug_assert!(members.len() <= CHAIN_MAX, "no node would decode a longer chain");
        self.former = self
            .holders()
            .filter(|id| !members.contains(id))
            .take(FORMER_MAX + usize::from(members.is_empty()))
            .collect();
        (self.members, self.epoch) = (members, epoch);
    }
}
