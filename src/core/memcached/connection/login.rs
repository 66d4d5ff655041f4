//! Runs the [login](crate::memcached::login) of a connection. The driver limits how long it may take.

use super::Connection;
use crate::memcached::login::{Login, Verdict};
use crate::memcached::{Role, State, Users};
use crate::metrics::Metric;
use crate::outbox::Outbox;
use std::sync::Arc;

impl Connection {
    /// The same new connection, which executes nothing until its client has logged in as one of these users.
    #[must_use]
    pub fn with_login(self, users: Arc<Users>) -> Self {
        Self { login: Some(Box::new(Login::new(users))), ..self }
    }

    /// Whether its client has yet to log in.
    #[must_use]
    pub fn awaits_login(&self) -> bool {
        self.login.is_some()
    }

    /// Why a login or a command before it was last refused, if one was since the previous call.
    pub fn take_login_failure(&mut self) -> Option<&'static str> {
        self.login_failure.take()
    }

    /// Answers the input up to the end of the login. Returns whether that has succeeded.
    #[inline(never)]
    pub(super) fn log_in(&mut self, outbox: &Outbox) -> bool {
        let mut consumed = 0;
        while let Some(login) = &mut self.login
            && self.state != State::Closed
            && self.needed <= self.input.len() - consumed
        {
            let first_byte = self.first_byte.unwrap_or(0);
            let attempt = match login.step(first_byte, &self.input[consumed..], self.pipeline.output.tail()) {
                Ok(attempt) => attempt,
                Err(needed) => {
                    self.needed = needed;
                    break;
                }
            };
            (consumed, self.needed) = (consumed + attempt.consumed, 1);
            match attempt.verdict {
                Verdict::Undecided => {}
                Verdict::Refused(cause) => {
                    outbox.count(Metric::MemcachedAuthFailed);
                    self.login_failure = Some(cause);
                }
                Verdict::Accepted(role) => (self.login, self.is_read_only) = (None, role == Role::ReadOnly),
            }
            if attempt.is_last {
                (self.state, consumed) = (State::Closed, self.input.len());
            }
        }
        self.input = self.input[consumed..].to_vec();
        self.login.is_none()
    }
}
