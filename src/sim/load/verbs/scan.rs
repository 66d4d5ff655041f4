//! A scan for one key of the [verb load](super).

use super::history::Answer;
use violet_base::time::{Duration, Instant};
use violet_client::wire;
use violet_wire::scan::{COMMAND, Page, Query};
use violet_wire::{Format, MessageId, Status};

const RETRY_EVERY: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(3);

/// Lists the names that begin with that of the key.
#[derive(Debug)]
pub(super) struct Scan {
    name: Vec<u8>,
    id: MessageId,
    cursor: Vec<u8>,
    began: Instant,
    send_at: Instant,
    answer: Option<Answer>,
}

impl Scan {
    pub(super) fn new(name: &str, id: MessageId, now: Instant) -> Self {
        Self { name: name.into(), id, cursor: Vec::new(), began: now, send_at: now, answer: None }
    }

    /// [`Answer::Executed`] if the key was listed; `None` while the scan runs.
    pub(super) fn answer(&mut self, now: Instant) -> Option<Answer> {
        self.answer.take().or((TIMEOUT < now.since(self.began)).then_some(Answer::Unknown))
    }

    /// The request that is due.
    pub(super) fn request(&mut self, now: Instant) -> Option<Vec<u8>> {
        (self.send_at <= now).then(|| {
            self.send_at = now + RETRY_EVERY;
            let mut datagram = Vec::new();
            Query { cursor: &self.cursor, prefix: &self.name, page_bytes: u16::MAX }.encode(
                Format::Protobuf,
                self.id,
                &mut datagram,
            );
            datagram
        })
    }

    pub(super) fn on_datagram(&mut self, bytes: &[u8]) {
        let Some(response) =
            wire::decode_response(Format::Protobuf, COMMAND, bytes).ok().filter(|it| it.id == self.id)
        else {
            return;
        };
        self.id.0[4] = self.id.0[4].wrapping_add(1);
        match response
            .value
            .filter(|_| response.status == Status::Success)
            .and_then(|value| Page::decode(value.bytes))
        {
            None => self.answer = Some(Answer::Unknown),
            Some(page) if page.names.iter().any(|name| **name == self.name[..]) => {
                self.answer = Some(Answer::Executed)
            }
            Some(page) if page.cursor.is_empty() => self.answer = Some(Answer::Missing),
            Some(page) => (self.cursor, self.send_at) = (page.cursor.to_vec(), Instant::ZERO),
        }
    }
}
