//! Runs one [`Command`] by the cheapest means that can carry its value: a plain request, an item command, pieces or a stream.

use super::{Client, Error, Query};
use crate::command::{Command, Output};
use crate::prepared::{Kind, Prepared};
use crate::results::ItemError;
use crate::wire::Value;

impl Client {
    /// Runs any command. An unmet condition is an [`Output`].
    ///
    /// # Errors
    /// Any other [`ItemError`].
    pub fn execute(&mut self, command: Command<'_>) -> Result<Output, ItemError> {
        Ok(self.run_command(command)?)
    }

    pub(super) fn run_command(&mut self, command: Command<'_>) -> Result<Output, Error> {
        let prepared = Prepared::new(command, self.options.format)?.for_long_values(self.has_long_values);
        self.within_deadline(|client| client.run_prepared(prepared))
    }

    fn run_prepared(&mut self, prepared: Prepared<'_>) -> Result<Output, Error> {
        if prepared.exceeds_datagram(self.options.single_bytes_max(&self.servers), &self.options.keys) {
            return self.run_on_pipeline(|engine| engine.submit_prepared(prepared));
        }
        let operation = prepared.operation(self.options.format);
        let (server, reply) = self.route(Query { operation, prepared: Some(prepared) })?;
        if !prepared.kind.is_outgrown(reply.status) {
            // Some servers omit an empty value.
            let value = Value { bytes: reply.value.as_deref().unwrap_or_default(), version: reply.version };
            prepared.kind.output(server, reply.status, value)
        } else if prepared.kind == Kind::Get {
            self.has_long_values = true;
            self.run_prepared(Prepared::long_get(prepared.arguments.name))
        } else {
            self.run_on_pipeline(|engine| engine.submit_to_stream(prepared))
        }
    }
}
