//! Packs what one handler sends to a member into few frames, so that a batch pays for a MAC and a datagram per member and
//! not per request. The receiver of a bundle bundles its own output, which carries a batch along its chains.
//!
//! Invariant: a body means the same in a bundle as alone, and waits for the same fsync.

use super::Strict;
use super::chains::Id;
use super::message::{Body, Bundled, Write};
use super::read_groups::ReadGroup;
use crate::cluster::Turn;
use crate::ids::MemberId;
use crate::metrics::Metric;
use crate::peer::{BATCHES_SINCE, Message};
use crate::requests::op::Client;
use crate::requests::shared::Shared;
use crate::requests::shared::cold::Sender;
use crate::requests::shared::entries::Entries;
use crate::requests::shared::replies::Replies;
use smallvec::SmallVec;
use std::mem::ManuallyDrop;
use violet_client::{Key, Response};

/// The most keys that are prefetched together. More would evict each other from the L1 cache before they are used.
pub(super) const STAGE_KEYS: usize = 16;

/// One item per key of a prefetch stage, on the stack.
type Stage<T> = SmallVec<[T; STAGE_KEYS]>;

/// Collects a handler's messages and replies, to send them when it ends. With the default value, each is sent at once.
#[derive(Debug, Default)]
pub(super) struct Output {
    bundles: Option<Vec<Bundle>>,
    pub(super) replies: Option<Replies>,
    /// Set if reads may share an epoch check.
    pub(super) reads: Option<Box<ReadGroup>>,
}

/// The bodies for one member.
#[derive(Debug)]
struct Bundle {
    to: Id,
    /// The receiver's index in the view.
    index: u16,
    /// The log offset that must be fsynced before the bundle is sent, or 0. Bodies that need no fsync have their own
    /// bundle.
    after_offset: u64,
    bodies: Entries,
}

impl Output {
    /// The unbuffered output for a single request. It never owns anything, and dropping it would cost 1% of a GET.
    #[inline]
    pub(super) fn immediate() -> ManuallyDrop<Self> {
        ManuallyDrop::new(Self::default())
    }

    pub(super) fn is_bundled(&self) -> bool {
        self.bundles.is_some()
    }
}

impl Strict {
    /// Runs a handler, and sends its output in bundles.
    pub(super) fn bundling(&self, turn: &mut Turn<'_>, handler: impl FnOnce(&mut Turn<'_>, &mut Output)) {
        let mut output = Output { bundles: Some(Vec::new()), replies: Some(Replies::default()), reads: None };
        handler(turn, &mut output);
        for bundle in output.bundles.iter().flatten() {
            self.send_bundle(turn, bundle);
        }
        if let Some(replies) = output.replies {
            self.shared.send_replies(turn, replies);
        }
    }

    /// Runs the handler of a batch with bundled output. Its reads share an epoch check, or with `backups` a replication
    /// round.
    pub(super) fn batching(&self, turn: &mut Turn<'_>, handler: impl FnOnce(&mut Turn<'_>, &mut Output)) {
        self.bundling(turn, |turn, output| {
            output.reads = Some(Box::default());
            handler(turn, output);
            if let Some(group) = output.reads.take() {
                self.begin_check(turn, output, group);
            }
        });
        self.ramcloud.iter().for_each(|cloud| self.pump_replies(turn, cloud));
    }

    /// Like [`Strict::send`], but in a bundle if the handler and the member allow that.
    #[inline]
    pub(super) fn emit(
        &self,
        turn: &mut Turn<'_>,
        output: &mut Output,
        to: Id,
        body: &Body<'_>,
        after_offset: u64,
    ) {
        let bundles = output.bundles.as_mut().filter(|_| !Self::is_costly(turn, to, body.value_bytes()));
        match bundles.and_then(|bundles| self.bundle_for(turn, bundles, to, after_offset)) {
            Some(bundle) => {
                bundle.bodies.push(|out| Bundled::push(out, body));
                bundle.after_offset = bundle.after_offset.max(after_offset);
            }
            None => self.send(turn, to, body, after_offset),
        }
    }

    /// Sends a reply that needs no commit, together with the handler's others if it collects them.
    #[inline]
    pub(super) fn reply(
        &self,
        turn: &mut Turn<'_>,
        output: &mut Output,
        client: &Client,
        response: &Response<'_>,
    ) {
        match &mut output.replies {
            Some(replies) => self.shared.reply_into(turn, replies, client, response),
            None => self.shared.reply(turn, client, response),
        }
    }

    /// The index of another member, if it understands bundles and epoch checks.
    pub(super) fn index_if_bundling(&self, turn: &Turn<'_>, id: Id) -> Option<u16> {
        let index = turn.view.index_of(MemberId(id)).filter(|index| *index != turn.view.me())?;
        self.shared.link.speaks(&turn.view.member(index).peer, BATCHES_SINCE).then_some(index)
    }

    fn bundle_for<'a>(
        &self,
        turn: &Turn<'_>,
        bundles: &'a mut Vec<Bundle>,
        to: Id,
        after_offset: u64,
    ) -> Option<&'a mut Bundle> {
        let fits = |bundle: &Bundle| bundle.to == to && (bundle.after_offset == 0) == (after_offset == 0);
        if let Some(found) = bundles.iter().position(fits) {
            return bundles.get_mut(found);
        }
        let index = self.index_if_bundling(turn, to)?;
        bundles.push(Bundle { to, index, after_offset, bodies: Entries::default() });
        bundles.last_mut()
    }

    fn send_bundle(&self, turn: &mut Turn<'_>, bundle: &Bundle) {
        let (link, first) = (&self.shared.link, turn.outbox.sends().len());
        if bundle.bodies.len() == 1
            && let Some(body) = Bundled(bundle.bodies.as_bytes()).next()
        {
            link.send(turn.now, turn.view, bundle.index, &Message::Strict(body), turn.outbox);
        } else {
            turn.outbox.count(Metric::StrictBundles);
            link.send_list(turn, bundle.index, Message::Strict, bundle.bodies.iter());
            if inject!(self, bundles_skip_fsync) {
                return;
            }
        }
        Self::delay_frames(turn, first, bundle.after_offset);
    }

    #[inline(never)]
    pub(super) fn on_bundle(&self, turn: &mut Turn<'_>, from: Sender, mut bodies: Bundled<'_>) {
        let _reservation = self.shared.replica.reserve_log(|| bodies.clone().count());
        self.batching(turn, |turn, output| {
            while self.prefetch_bodies(turn, bodies.clone().take(STAGE_KEYS)) {
                for bytes in bodies.by_ref().take(STAGE_KEYS) {
                    self.on_body(turn, output, from, bytes);
                }
            }
        });
    }

    /// Prefetches the keys in `bodies`. Returns `false` if `bodies` is empty.
    fn prefetch_bodies<'a>(&self, turn: &Turn<'_>, bodies: impl Iterator<Item = &'a [u8]>) -> bool {
        let (mut keys, mut is_any) = (Stage::<(u16, Key)>::new(), false);
        for bytes in bodies {
            is_any = true;
            match Body::decode(bytes) {
                Some(Body::Request(request)) => {
                    keys.push((Shared::partition_of(turn, &request.key), request.key))
                }
                Some(Body::Write { partition, write, .. }) if partition < self.slots.count() => {
                    if let Some(Write { effect: Some(effect), .. }) = Write::decode(write) {
                        keys.push((partition, effect.key));
                    }
                }
                _ => {}
            }
        }
        self.prefetch(keys.iter().map(|(partition, key)| (*partition, key)));
        is_any
    }

    /// Prefetches into the CPU cache the memory that requests for these keys will touch.
    pub(super) fn prefetch<'a>(&self, keys: impl Iterator<Item = (u16, &'a Key)>) {
        let keys = keys.inspect(|(partition, _)| self.slots.prefetch(*partition));
        self.shared.replica.prefetch(&keys.collect::<Stage<_>>());
    }
}
