//! One partition's chain over an atomic register: [`ChainState`] and [`Chains`] under the glue of the server's drivers.
//!
//! The register may deactivate and activate any members at any time, and grant any proposal that was ever made. Nodes learn
//! its values late and may skip some. Every timeout may fire at any time.
//!
//! The partition's data is the list of the requests that were applied to it, and every reply shows such a list. The history
//! is linearizable if all these lists are prefixes of one list, and no read shows less than was shown before it began.
//!
//! Not modelled: the expiry of completion records, the log's format, and a recovery that replaces the voters.

pub mod goals;
mod growth;
mod members;
mod read_groups;
mod requests;
mod restarts;

pub use restarts::Found;

use crate::common::{Network, Shared, first_process, founding};
use crate::strict::chain_state::{ChainState, FreezeId, Sequence};
use crate::strict::chains::{Chain, Chains, Epoch, Id, Process, Proposal, Update};
use crate::strict::compare::{Label, LogHistory, Trust};
use growth::Batch;
use read_groups::GroupedRead;
use requests::Read;
use smallvec::SmallVec;
use stateright::{Model, Property};

/// The limits of one search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Their IDs begin at 1.
    pub nodes: u64,
    /// The first chain has this many of the first nodes.
    pub replicas: usize,
    /// The chains that the gossip layout may suggest. Each node may believe in any of them at any time.
    pub targets: &'static [&'static [Id]],
    /// Distinct requests. Each is retried any number of times, at any node.
    pub writes: u8,
    /// Any number of reads, one after another.
    pub has_reads: bool,
    /// The same for the reads of batches.
    pub has_grouped_reads: bool,
    /// Changes of the register in all.
    pub changes: u64,
    /// How many of them may deactivate or activate members.
    pub detections: u8,
    /// Nodes that are never deactivated.
    pub trusted: &'static [Id],
    pub freezes: u8,
    pub restarts: u8,
    /// What a restart may find. If empty, copies are not compared, and a restart keeps all data or none.
    pub logs: &'static [Found],
    /// An operator may recover a chain that is down, once.
    pub has_operator: bool,
    /// Members that ask for their own removal.
    pub stalls: u8,
}

/// A rule that the glue breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    SealedHeadValidates,
    ReadSkipsMembers,
    ReadKeepsValidationsOfEarlierEpoch,
    UndrainedMemberAnswers,
    GroupedReadSeesUnconfirmedWrite,
    CheckSkipsMembers,
    CheckIgnoresEpoch,
    CheckIgnoresSeal,
    WriteIgnoresEpoch,
    WriteAppliesOutOfOrder,
    ConfirmationIgnoresEpoch,
    UnconfirmedWritesAreDropped,
    RetryIsExecuted,
    RetryIsAnsweredBeforeCommit,
    FrozenHeadOrders,
    ProposalIgnoresEpoch,
    ProposalIgnoresIncarnation,
    DigestIsNotCompared,
    EndedFreezeIsSealed,
    CopyIsDroppedAfterMatch,
    CopyIsDroppedAfterOffer,
    OfferIsWithdrawnUnasked,
    CompletionsAreNotCopied,
    CompletionsAreNotReset,
    CrashCountsAsIntact,
    RestartedProcessKeepsPlace,
    UnlistedProcessDropsCopy,
    EarlierProcessIsActivated,
    CopiesAreNotCompared,
    TornLogIsTrusted,
    DamageIsForgotten,
    SalvagedCopyIsNotVerified,
}

/// One search.
#[derive(Clone)]
pub struct ChainModel {
    pub bounds: Bounds,
    /// States that it must reach.
    pub goals: &'static [goals::Goal],
    pub mutation: Option<Mutation>,
}

/// Names a client's write, from 1.
type Request = u8;
/// Requests in the order of their execution.
type History = SmallVec<[Request; 8]>;

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    nodes: SmallVec<[Shared<Node>; 4]>,
    /// The register's values, oldest first.
    values: SmallVec<[Shared<Chains>; 4]>,
    network: Network<Message>,
    read: Option<Read>,
    grouped_read: Option<GroupedRead>,
    /// The longest history that a reply has shown.
    shown: History,
    /// A reply has contradicted an earlier one.
    has_anomaly: bool,
    has_corruption: bool,
    has_recovered: bool,
    /// A recovery has passed over a copy with all shown writes.
    has_needless_loss: bool,
    /// A recovery has given up the guarantees.
    has_ended: bool,
    /// The highest request that was executed. Requests are interchangeable, so they begin in order.
    requests: Request,
    detections_left: u8,
    freezes_left: u8,
    restarts_left: u8,
    stalls_left: u8,
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
struct Node {
    process: Process,
    /// The epoch of the last value that made a difference here.
    known: Epoch,
    /// That value lists this process.
    is_listed: bool,
    chain_state: ChainState<Request>,
    data: History,
    /// A bit for each request with a completion record.
    completions: u8,
    /// `Slot::freezes` and `Slot::frozen_for`.
    freezes: FreezeId,
    frozen_for: Id,
    batch: Batch,
    label: Label,
    /// Set while a write is the last thing in the log.
    label_before_write: Option<Label>,
    /// By request, the epoch in which it was ordered.
    ordered_in: [Epoch; 3],
    history: LogHistory,
    is_down: bool,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Message {
    Write { to: Id, epoch: Epoch, sequence: Sequence, request: Request, ordered_in: Epoch },
    Confirm { to: Id, epoch: Epoch, sequence: Sequence },
    Offer { to: Id, newcomer: (Id, u64), epoch: Epoch, freeze: FreezeId },
    Abandoned { to: Id, epoch: Epoch, freeze: FreezeId },
    Propose(Proposal),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// A client's write or its retry reaches a node.
    Order(Id, Request),
    /// A read reaches its first member.
    BeginRead(Id),
    ForwardRead,
    /// A member executes a read of a batch.
    BeginGroupedRead(Id),
    Validated(Id),
    EndCheck,
    /// A message arrives. The receiver of an offer believes in this target.
    Deliver(Message, Option<&'static [Id]>),
    /// The leader changes the members.
    Detect(Box<Update>),
    Learn(Id, Epoch),
    Restart {
        id: Id,
        is_intact: bool,
    },
    Replay(Id, Found),
    Recover,
    Stall(Id),
    /// A newcomer copies its head's data.
    Mirror(Id),
    DropCopy(Id),
    /// A newcomer asks its head for a freeze and compares the digests.
    Freeze(Id),
    CopyCompletions(Id),
    Offer(Id),
    EndBatch(Id),
    Thaw(Id),
    BeginReorder(Id),
    SealReorder(Id, &'static [Id]),
}

impl Model for ChainModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let ids: Vec<Id> = (1..=self.bounds.nodes).collect();
        let chains =
            Chains::after(None, &founding(&ids, self.bounds.replicas)).expect("the founding is valid");
        let node = |&id: &Id| {
            let mut node = Node { process: first_process(id), ..Node::default() };
            self.install(id, &mut node, &chains);
            Shared::new(node)
        };
        vec![State {
            nodes: ids.iter().map(node).collect(),
            values: [Shared::new(chains)].into_iter().collect(),
            network: Network::new(),
            read: None,
            grouped_read: None,
            shown: History::new(),
            has_anomaly: false,
            has_corruption: false,
            has_recovered: false,
            has_needless_loss: false,
            has_ended: false,
            requests: 0,
            detections_left: self.bounds.detections,
            freezes_left: self.bounds.freezes,
            restarts_left: self.bounds.restarts,
            stalls_left: self.bounds.stalls,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.has_ended {
            return;
        }
        for message in state.network.messages() {
            actions.push(Action::Deliver(message.clone(), None));
            if matches!(message, Message::Offer { .. }) {
                actions
                    .extend(self.bounds.targets.iter().map(|it| Action::Deliver(message.clone(), Some(it))));
            }
        }
        self.request_actions(state, actions);
        self.group_actions(state, actions);
        self.member_actions(state, actions);
        self.growth_actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = match action {
            Action::Order(id, request) => self.order(state, id, request),
            Action::BeginRead(id) => self.read(state, Read::begin(state, id)),
            Action::ForwardRead => self.read(state, state.read?),
            Action::BeginGroupedRead(id) => self.begin_grouped_read(state, id),
            Action::Validated(id) => self.validate(state, id),
            Action::EndCheck => state.end_check(),
            Action::Deliver(Message::Write { to, epoch, sequence, request, ordered_in }, _) => {
                self.on_write(state, to, (epoch, sequence), request, ordered_in)
            }
            Action::Deliver(Message::Confirm { to, epoch, sequence }, _) => {
                self.on_confirm(state, to, epoch, sequence)
            }
            Action::Deliver(Message::Offer { to, newcomer, epoch, freeze }, target) => {
                self.on_offer(state, to, newcomer, (epoch, freeze), target)
            }
            Action::Deliver(Message::Abandoned { to, epoch, freeze }, _) => {
                state.on_abandoned(to, epoch, freeze)
            }
            Action::Deliver(Message::Propose(proposal), _) => self.on_propose(state, proposal),
            Action::Detect(update) => self.detect(state, *update),
            Action::Learn(id, epoch) => self.learn(state, id, epoch),
            Action::Restart { id, is_intact } => Some(self.restart(state, id, is_intact)),
            Action::Replay(id, found) => self.replay(state, id, found),
            Action::Recover => self.recover(state),
            Action::Stall(id) => Some(state.stall(id)),
            Action::Mirror(id) => self.overwrite(state.mirror(id, self.compares())?, id),
            Action::DropCopy(id) => self.overwrite(state.change(id, |node| node.data.clear()), id),
            Action::Freeze(id) => self.ask_freeze(state, id),
            Action::CopyCompletions(id) => self.copy_completions(state, id),
            Action::Offer(id) => state.offer(id),
            Action::EndBatch(id) => Some(state.change(id, Node::end_batch)),
            Action::Thaw(id) => Some(state.change(id, Node::thaw)),
            Action::BeginReorder(id) => state.freeze(id, id, state.node(id).chain_state.epoch()),
            Action::SealReorder(id, target) => state.seal_reorder(id, target),
        }?;
        next.forget_dead_messages();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("replies are linearizable", |_, state: &State| !state.has_anomaly),
            Property::always("a request executes at most once", |_, state: &State| {
                (0..state.shown.len()).all(|index| !state.shown[..index].contains(&state.shown[index]))
            }),
            Property::always("every member has all writes that a reply has shown", |_, state: &State| {
                state.has_ended || state.holders().all(|node| node.data.starts_with(&state.shown))
            }),
            Property::always("a recovery takes a complete copy if it reaches one", |_, state: &State| {
                !state.has_needless_loss
            }),
        ];
        properties.extend(self.goals.iter().map(|(name, is_reached)| Property::sometimes(name, *is_reached)));
        properties
    }
}

impl ChainModel {
    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }
}

impl State {
    fn node(&self, id: Id) -> &Node {
        &self.nodes[id as usize - 1]
    }

    fn all_nodes(&self) -> impl Iterator<Item = (Id, &Node)> {
        (1..).zip(self.nodes.iter().map(|node| &**node))
    }

    fn register(&self) -> &Chains {
        self.values.last().expect("it begins with a value")
    }

    fn chain(&self) -> &Chain {
        &self.register().chains[0]
    }

    /// The members of the register's chain that run, or may take over after their restart.
    fn holders(&self) -> impl Iterator<Item = &Node> {
        self.chain().members.iter().filter_map(|&id| {
            let (node, listed) = (self.node(id), &self.register().members[&id].process);
            let is_whole =
                node.process.continues(listed) && node.history.trust(&node.process, listed) == Trust::Whole;
            (node.process == *listed || is_whole).then_some(node)
        })
    }

    /// The state with another version of one node.
    fn with(&self, id: Id, node: Node) -> Self {
        let mut next = self.clone();
        next.nodes[id as usize - 1] = Shared::new(node);
        next
    }

    fn change(&self, id: Id, change: impl FnOnce(&mut Node)) -> Self {
        let mut node = self.node(id).clone();
        change(&mut node);
        self.with(id, node)
    }

    /// Drops messages that only tell states apart. A write or confirmation of an earlier epoch stays while its sequence
    /// number is new to the receiver, so that it is [`ChainState`] that must reject it.
    fn forget_dead_messages(&mut self) {
        let chain_state = |id: Id| &self.nodes[id as usize - 1].chain_state;
        self.network.retain(|message| match *message {
            Message::Confirm { to, epoch, sequence } => {
                chain_state(to).epoch() < epoch || chain_state(to).confirmed() < sequence
            }
            Message::Abandoned { to, epoch, .. } => chain_state(to).epoch() <= epoch,
            Message::Write { to, epoch, sequence, .. } => {
                chain_state(to).epoch() <= epoch || chain_state(to).applied() < sequence
            }
            Message::Offer { .. } | Message::Propose(_) => true,
        });
    }
}
