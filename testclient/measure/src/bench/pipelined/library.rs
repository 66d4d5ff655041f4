//! The operations of a [`Pipelined`] load of items, sent by the Rust client library.
//!
//! One [`Pipeline`] keeps as many operations in flight as all clients of that load. It routes, orders and retries them with its
//! defaults for a server that is not on loopback.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use violet_client::pipeline::{Command, Entry, NETWORK_DATAGRAM_BYTES, Options, Output, Pipeline, Ticket};

use super::{Contents, Kind, Operation, Pipelined, Stream, Tally};

/// A running load.
pub struct ThroughLibrary {
    load: Pipelined,
    pipeline: Pipeline,
    pending: HashMap<Ticket, Operation>,
}

impl ThroughLibrary {
    /// Takes over a load that has sent nothing.
    ///
    /// # Errors
    /// If it has more operations in flight than the library allows.
    pub fn new(load: Pipelined, servers: &[SocketAddr]) -> io::Result<Self> {
        let mut options = Options::default();
        options.window = load.workload.clients * load.workload.depth;
        options.datagram_bytes = Some(NETWORK_DATAGRAM_BYTES);
        Ok(Self {
            pipeline: Pipeline::new(servers, options).map_err(io::Error::other)?,
            load,
            pending: HashMap::new(),
        })
    }

    fn submit(&mut self) -> io::Result<()> {
        let Pipelined { source, random, contents, send_buffer, tally, .. } = &mut self.load;
        let operation = source.draw(random);
        send_buffer.clear();
        contents.write_name(operation.key, send_buffer);
        let name_bytes = send_buffer.len();
        let command = if operation.kind == Kind::Put {
            contents.write_value(operation.key, tally.sent as u32, send_buffer);
            let (key, value) = send_buffer.split_at(name_bytes);
            let ttl = contents.ttl_seconds().map(|seconds| Duration::from_secs(seconds.into()));
            Command::Set(Entry { key, value, flags: 0, ttl })
        } else {
            Command::GetItem(send_buffer)
        };
        self.pending.insert(self.pipeline.submit(command).map_err(io::Error::other)?, operation);
        tally.sent += 1;
        Ok(())
    }

    /// Waits for one operation, if any is pending.
    fn complete(&mut self) -> Option<()> {
        let (completion, Pipelined { contents, tally, .. }) = (self.pipeline.wait()?, &mut self.load);
        let Operation { kind, key, .. } = self.pending.remove(&completion.ticket)?;
        match completion.result {
            Ok(Output::Stored(_)) if kind == Kind::Put => tally.answered += 1,
            Ok(Output::Item(item)) if contents.is_value(key, &item.value) => tally.answered += 1,
            Ok(Output::NoSuchKey) if Contents::is_absent(key) => tally.answered += 1,
            Ok(_) => tally.wrong += 1,
            Err(_) => tally.lost += 1,
        }
        Some(())
    }
}

impl Stream for ThroughLibrary {
    fn run(&mut self, duration: Duration) -> io::Result<()> {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            for _ in 0..self.load.workload.depth {
                while !self.pipeline.is_full() {
                    self.submit()?;
                }
                self.complete();
            }
        }
        Ok(())
    }

    fn drain(&mut self) -> io::Result<()> {
        while self.complete().is_some() {}
        Ok(())
    }

    fn tally(&mut self) -> &mut Tally {
        &mut self.load.tally
    }
}
