//! Multi-key operations, which run on a [`Pipeline`].
//!
//! These operations are not atomic: some requests may succeed while others fail.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use crate::blocking::{Client, Error, Stored};
use crate::pipeline::{Command, Completion, Options, OptionsError, Output, Pipeline, SubmitError};

impl Client {
    /// Sets [`Options::datagram_bytes`] for the multi-key calls.
    ///
    /// # Errors
    /// [`OptionsError`] if the size is out of range.
    pub fn with_datagram_bytes(mut self, bytes: usize) -> Result<Self, OptionsError> {
        self.reconfigure().datagram_bytes = Some(bytes);
        self.options.check().map(|()| self)
    }

    /// Makes the multi-key calls contact only the listed servers, unless [`Self::with_zero_hop`] is set.
    #[must_use]
    pub fn without_routing(mut self) -> Self {
        self.reconfigure().routing = false;
        self
    }

    /// Reads many keys in batches. Results are in the order of `keys`, with `None` for a missing key.
    ///
    /// # Errors
    /// Per key, as for [`Client::get`].
    pub fn get_many(&mut self, keys: &[&[u8]]) -> Vec<Result<Option<Stored>, Error>> {
        self.run_many(keys.iter().map(|key| Command::Get(key)), Output::into_value)
    }

    /// Stores `(key, value, version)` entries in batches, not atomically. If a key is repeated, the last
    /// entry wins.
    ///
    /// # Errors
    /// Per key, as for [`Client::put`].
    pub fn put_many(&mut self, values: &[(&[u8], &[u8], i32)]) -> Vec<Result<(), Error>> {
        self.run_many(values.iter().map(|&(key, value, version)| Command::Put { key, value, version }), drop)
    }

    /// Removes many keys in batches, not atomically, and returns whether each existed.
    ///
    /// # Errors
    /// Per key, as for [`Client::remove`].
    pub fn remove_many(&mut self, keys: &[&[u8]]) -> Vec<Result<bool, Error>> {
        self.run_many(keys.iter().map(|key| Command::Remove(key)), |output| output == Output::Done)
    }

    fn run_many<'a, T>(
        &mut self,
        commands: impl ExactSizeIterator<Item = Command<'a>>,
        convert: impl Fn(Output) -> T,
    ) -> Vec<Result<T, Error>> {
        self.within_deadline(|client| client.run_pipeline(commands, convert))
    }

    fn run_pipeline<'a, T>(
        &mut self,
        commands: impl ExactSizeIterator<Item = Command<'a>>,
        convert: impl Fn(Output) -> T,
    ) -> Vec<Result<T, Error>> {
        let mut pipeline = self.take_pipeline();
        let deadline = pipeline.now().saturating_add(self.time_left());
        let first = pipeline.engine.next_ticket();
        let mut results = Vec::with_capacity(commands.len());
        // The position in `results` of each ticket from `first` on.
        let mut positions = Vec::with_capacity(commands.len());
        let record = |results: &mut [_], positions: &[usize], Completion { ticket, result }| {
            results[positions[(ticket.0 - first.0) as usize]] = Some(result.map(&convert));
        };
        let is_late = |pipeline: &Pipeline| deadline < Duration::MAX && deadline <= pipeline.now();
        for command in commands {
            while pipeline.is_full()
                && let Some(completion) = pipeline.wait_until(deadline)
            {
                record(&mut results, &positions, completion);
            }
            if let Some(outage) = pipeline.engine.outage {
                results.push(Some(command.check(self.options.format).and(Err(outage.error(0)))));
                continue;
            }
            if is_late(&pipeline) {
                results.push(command.check(self.options.format).err().map(Err));
                continue;
            }
            match pipeline.submit(command) {
                Ok(_) => {
                    positions.push(results.len());
                    results.push(None);
                }
                Err(SubmitError::Invalid(error)) => results.push(Some(Err(error))),
                // `wait_until` gives up only at the deadline.
                Err(SubmitError::Full) => results.push(None),
            }
        }
        if !is_late(&pipeline) {
            pipeline.flush();
        }
        while let Some(completion) = pipeline.wait_until(deadline) {
            record(&mut results, &positions, completion);
        }
        pipeline.engine.outage = None;
        self.adopt_list(pipeline.list.as_ref());
        // Operations that missed the deadline must not be resent during the next call.
        self.pipeline = (pipeline.pending() == 0).then_some(AssertUnwindSafe(pipeline));
        let timed_out = || Err(Error::TimedOut { server: self.servers()[0], attempts: 1 });
        results.into_iter().map(|result| result.unwrap_or_else(timed_out)).collect()
    }

    fn take_pipeline(&mut self) -> Box<Pipeline> {
        self.detect_fork();
        self.refresh_placement();
        let mut pipeline = self.pipeline.take().map(|kept| kept.0).unwrap_or_else(|| {
            // Without failover, an unreachable coordinator would fail keys that a listed server can serve.
            let routing = self.zero_hop.is_some() || (self.options.routing && self.options.failover);
            let pipeline = Pipeline::new(self.servers(), Options { routing, ..self.options.clone() });
            let mut pipeline = pipeline.expect("the client has checked its servers and options");
            pipeline.list = self.list().cloned();
            Box::new(pipeline)
        });
        if let Some(placement) = self.placement() {
            pipeline.engine.seed_placement(pipeline.now(), placement);
        }
        pipeline
    }
}
