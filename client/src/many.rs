//! Multi-key operations, which run on a [`crate::Pipeline`].
//!
//! These operations are not atomic: some requests may succeed while others fail.

use std::time::Duration;

use crate::blocking::{Client, Error, Stored};
use crate::command::Entry;
use crate::pipeline::{Command, Completion, OptionsError, Output};
use crate::prepared::Prepared;
use crate::results::ItemError;

impl Client {
    /// Sets [`Options::datagram_bytes`](crate::pipeline::Options::datagram_bytes).
    ///
    /// # Errors
    /// [`OptionsError`] if the size is out of range.
    pub fn with_datagram_bytes(mut self, bytes: usize) -> Result<Self, OptionsError> {
        self.reconfigure().datagram_bytes = Some(bytes);
        self.options.check().map(|()| self)
    }

    /// Makes all calls contact only the listed servers, unless [`Self::with_zero_hop`] is set.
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
        let mut pipeline = match self.take_pipeline(None) {
            Ok(pipeline) => pipeline,
            Err(error) => return commands.map(|_| Err(error.duplicate())).collect(),
        };
        let (started, first) = (self.called_at(), pipeline.engine.next_ticket());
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
}
