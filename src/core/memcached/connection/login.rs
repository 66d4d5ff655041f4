//! Runs the [login](crate::memcached::login) of a connection. The driver limits how long it may take.

use super::Connection;
use crate::memcached::login::{Login, Verdict};
use crate::memcached::{Action, Role, State, Step, Users, binary, read_only};
use crate::node::Node;
use crate::outbox::Outbox;
use crate::requests::access::Credential;
use std::sync::Arc;
use violet_base::metrics::Metric;
use violet_wire::Status;
use violet_wire::item::Verb;

impl Connection {
    /// Makes a new connection execute nothing until its client has logged in as one of these users.
    #[must_use]
    pub fn with_login(self, users: Arc<Users>) -> Self {
        Self { login: Some(Box::new(Login::new(Arc::clone(&users)))), users: Some(users), ..self }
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

    /// Answers the input up to the end of the login, if there is one. Returns whether the client is admitted.
    #[inline(never)]
    pub(super) fn log_in(&mut self, node: &Node, outbox: &Outbox) -> bool {
        let (mut consumed, mut credential) = (0, Credential::NoLogin);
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
                Verdict::Accepted(Role::ReadWrite) => (self.login, credential) = (None, Credential::Login),
                Verdict::Accepted(Role::ReadOnly) => {
                    (self.login, credential) = (None, Credential::ReadOnlyLogin)
                }
            }
            if attempt.is_last {
                (self.state, consumed) = (State::Closed, self.input.len());
            }
        }
        self.input.drain(..consumed);
        if self.login.is_none() {
            match node.access().admission().admit(self.source().ip(), credential) {
                Ok(permission) => self.pipeline.permission = permission,
                Err(_) => self.state = State::Closed,
            }
        }
        self.is_admitted()
    }

    /// Applies the role of the user, and answers a repeated text login without storing its password.
    #[inline(never)]
    pub(super) fn restrict(&self, step: &mut Step<'_>) {
        if let Action::Item(command) = &step.action
            && command.verb == Verb::Set
            && self.first_byte != Some(binary::REQUEST)
            && self.users.as_ref().is_some_and(|users| users.is_login(command.value.bytes))
        {
            step.action = Action::Answer(Status::Success);
        }
        if !self.pipeline.permission.may_write() {
            read_only::restrict(step);
        }
    }
}
