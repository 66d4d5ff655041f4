//! The controller thread, with preemption between the steps of a tick while the workers keep running.
//!
//! Invariant: as in the server, a preempted controller handles nothing else, and sends nothing until its tick ends.

use super::thread::Queued;
use super::{HANDLE_MAX, HANDLE_MIN, Host, Stepped, TICK_INTERVAL_MIN};
use std::sync::Arc;
use violet_base::ids::OwnAddress;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_core::control::Tick;
use violet_core::outbox::Datagram;
use violet_link::Rng;

/// Preemptions per million steps that published a view, where races with the workers are most likely.
const AFTER_PUBLISHING: u32 = 700_000;
/// Preemptions per million other steps.
const AFTER_OTHER_STEPS: u32 = 3_000;

/// When a controller is descheduled inside a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preemption {
    /// Ticks are atomic.
    Never,
    /// Once for this long, after it next publishes a view.
    AfterNextView(Duration),
    /// After random steps, for up to this long.
    Random(Duration),
}

impl Preemption {
    fn after_step(&mut self, has_published: bool, rng: &mut Rng) -> Option<Duration> {
        match *self {
            Self::AfterNextView(time) if has_published => {
                *self = Self::Never;
                Some(time)
            }
            Self::Never | Self::AfterNextView(_) => None,
            Self::Random(longest) => {
                let chance = if has_published { AFTER_PUBLISHING } else { AFTER_OTHER_STEPS };
                rng.chance(chance).then(|| rng.time(Duration::ZERO, longest))
            }
        }
    }
}

impl Host {
    /// Whether its controller is in the middle of a tick.
    #[must_use]
    pub fn is_preempted(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.preempted.is_some())
    }

    /// Continues a preempted tick. Otherwise handles all queued gossip and then ticks, so that a refutation precedes
    /// the timeout of the suspicion.
    pub(super) fn step_control(&mut self, now: Instant) -> Option<Stepped> {
        let local = self.local(now);
        let (mut done_at, mut handled) = (now, None);
        let process = self.process.as_mut()?;
        let mut news = process.outbox.take_news();
        let mut rest = process.preempted.take();
        if rest.is_some() {
            std::mem::swap(&mut process.outbox, &mut process.unflushed);
        } else {
            while let Some(Queued { from, received_at, bytes }) = self.gossip.pop() {
                process.outbox.count(Metric::GossipDatagrams);
                let datagram = Datagram { from, to: OwnAddress::default(), received_at, bytes: &bytes };
                process.control.handle(local, &datagram, &mut process.outbox);
                done_at = done_at + self.rng.time(HANDLE_MIN, HANDLE_MAX);
                *handled.get_or_insert(0) += bytes.len() as u64;
            }
            if process.control.next_deadline().max(process.controller.ticked_at + TICK_INTERVAL_MIN) <= local
            {
                process.controller.ticked_at = local;
                let system = local.as_nanos().saturating_add_signed(self.system_step_nanos);
                process.node.clock().note_system_time(Instant::from_nanos(system), local);
                rest = Some(Tick::new(local));
                done_at = done_at + HANDLE_MAX;
            }
        }
        while let Some(tick) = rest.take() {
            let before = (self.preemption != Preemption::Never).then(|| process.node.view());
            rest = process.control.step(tick, &mut process.outbox);
            let has_published = before.is_some_and(|view| !Arc::ptr_eq(&view, &process.node.view()));
            if let Some(time) = self.preemption.after_step(has_published, &mut self.rng) {
                done_at = done_at + time;
                process.preempted = rest.take();
            }
        }
        news.extend(process.outbox.take_news());
        for event in news {
            match event.name {
                "refused" | "data" => self.news.push(event.text),
                _ => self.events.push(format!("{}: {}", event.level.name(), event.text)),
            }
        }
        process.controller.busy_until = done_at;
        if process.preempted.is_some() {
            std::mem::swap(&mut process.outbox, &mut process.unflushed);
            return Some(Stepped { leaves_at: now, next_at: done_at, handled });
        }
        let tick_at = process.control.next_deadline().max(process.controller.ticked_at + TICK_INTERVAL_MIN);
        let next_at = if self.gossip.is_empty() { self.global(tick_at).max(done_at) } else { done_at };
        Some(Stepped { leaves_at: done_at, next_at, handled })
    }
}
