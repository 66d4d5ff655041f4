//! Multi-key operations and streams, which run on a [`Pipeline`].
//!
//! These operations are not atomic: some requests may succeed while others fail.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use crate::blocking::{Client, Error, Stored};
use crate::command::Entry;
use crate::pipeline::{Command, Completion, Engine, Options, OptionsError, Output, Pipeline, Ticket};
use crate::prepared::Prepared;
use crate::results::ItemError;

impl Client {
    /// Sets [`Options::datagram_bytes`].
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

    /// Stores `(key, value)` entries with one TTL in batches, not atomically, and returns their tokens.
    ///
    /// # Errors
    /// As for [`Client::batch`].
    pub fn set_many(
        &mut self,
        entries: &[(&[u8], &[u8])],
        ttl: Option<Duration>,
    ) -> Result<Vec<Result<u64, ItemError>>, ItemError> {
        let commands = entries.iter().map(|&(key, value)| Command::Set(Entry { key, value, flags: 0, ttl }));
        Ok(self.batch(&Vec::from_iter(commands))?.into_iter().map(|result| result?.into_token()).collect())
    }

    /// Runs any commands in batches, not atomically. Those for one key run in order. Results are in the order of `commands`.
    ///
    /// # Errors
    /// If any argument is invalid, the call fails and sends nothing. Other errors are per command.
    pub fn batch(&mut self, commands: &[Command<'_>]) -> Result<Vec<Result<Output, ItemError>>, ItemError> {
        commands.iter().try_for_each(|command| command.check())?;
        let results = self.run_many(commands.iter().copied(), |output| output);
        Ok(results.into_iter().map(|result| Ok(result?)).collect())
    }

    /// Runs the command that `submit` queues, within the deadline of the current call.
    pub(crate) fn run_on_pipeline(
        &mut self,
        submit: impl FnOnce(&mut Engine) -> Ticket,
    ) -> Result<Output, Error> {
        let mut pipeline = self.take_pipeline();
        submit(&mut pipeline.engine);
        let result = pipeline.wait().expect("one operation is pending").result;
        self.asked.clear();
        self.keep_pipeline(pipeline);
        result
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
        let (started, first) = (pipeline.now(), pipeline.engine.next_ticket());
        let mut results = Vec::with_capacity(commands.len());
        // The position in `results` of each ticket from `first` on.
        let mut positions = Vec::with_capacity(commands.len());
        let record = |results: &mut [_], positions: &[usize], Completion { ticket, result }| {
            results[positions[(ticket.0 - first.0) as usize]] = Some(result.map(&convert));
        };
        for command in commands {
            while pipeline.is_full()
                && let Some(completion) = pipeline.wait()
            {
                record(&mut results, &positions, completion);
            }
            let error = match (Prepared::new(command, self.options.format), pipeline.engine.outage) {
                (Err(error), _) => Some(error),
                (Ok(_), Some(outage)) => Some(outage.error(0)),
                (Ok(_), None) if self.time_left().is_zero() => {
                    Some(Error::TimedOut { server: self.servers()[0], attempts: 1 })
                }
                (Ok(prepared), None) => {
                    pipeline.engine.submit_prepared(prepared);
                    pipeline.engine.start_deadlines(|| started);
                    pipeline.send_burst();
                    positions.push(results.len());
                    None
                }
            };
            results.push(error.map(Err));
        }
        pipeline.flush();
        while let Some(completion) = pipeline.wait() {
            record(&mut results, &positions, completion);
        }
        self.keep_pipeline(pipeline);
        results.into_iter().map(|result| result.expect("nothing is pending")).collect()
    }

    fn keep_pipeline(&mut self, mut pipeline: Box<Pipeline>) {
        pipeline.engine.outage = None;
        pipeline.engine.distances().hand_over(self.distances());
        if self.zero_hop.is_none() {
            self.learned = pipeline.engine.learned_members().collect();
        }
        self.adopt_list(pipeline.list.as_ref());
        self.pipeline = Some(AssertUnwindSafe(pipeline));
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
        self.lend_distances(&mut pipeline);
        if let Some(placement) = self.placement() {
            pipeline.engine.seed_placement(pipeline.now(), placement);
        }
        for server in self.suspects() {
            pipeline.engine.seed_suspect(pipeline.now(), server);
        }
        pipeline.engine.set_deadline(self.call_limit.map(|_| self.time_left()));
        pipeline
    }
}
