//! The poll with which tools ask nodes about themselves. Invariant: it tells packet loss from failure.
//!
//! All servers are asked at once, and those without a complete reply are asked again. Statistics take several datagrams, which
//! must come from one attempt, so a server gets [further attempts](Exchange::completing_text) once any of them has arrived.

use std::net::SocketAddr;
use std::time::Duration;

use super::calls::Call;
use super::{Client, Error};
use crate::exchange::{Exchange, Reply, RetryPolicy};
use crate::wire::{Operation, Request};

/// One server's reply to [`Client::poll`], and how long it took.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Polled {
    /// The reply, with any status.
    pub reply: Reply,
    /// The time from the first attempt to the reply.
    pub after: Duration,
}

impl Client {
    /// Sends a read-only request to several servers concurrently, under [`RetryPolicy::polling`] instead of the client's policy.
    ///
    /// Results are in the order of `servers`. A silent server has [`Error::TimedOut`] after 1 s. One whose replies arrive only in
    /// part is alive, and has [`Error::Incomplete`] after 3 s.
    pub fn poll(&mut self, servers: &[SocketAddr], operation: Operation<'_>) -> Vec<Result<Polled, Error>> {
        self.poll_with(servers, operation, &RetryPolicy::polling())
    }

    pub(super) fn poll_with(
        &mut self,
        servers: &[SocketAddr],
        operation: Operation<'_>,
        policy: &RetryPolicy,
    ) -> Vec<Result<Polled, Error>> {
        let call = |&server| {
            let request =
                Request { format: self.options.format, id: self.draw_plain_id(&operation), operation };
            Call::new(server, Exchange::new(&request, policy).completing_text())
        };
        let mut calls: Vec<Call> = servers.iter().map(call).collect();
        self.run(&mut calls);
        let result = |call: Call| {
            let (after, has_part) = (call.took.unwrap_or_default(), call.exchange.has_part());
            match call.into_result() {
                Err(Error::TimedOut { server, .. }) if has_part => Err(Error::Incomplete(server)),
                result => result.map(|reply| Polled { reply, after }),
            }
        };
        calls.into_iter().map(result).collect()
    }
}
