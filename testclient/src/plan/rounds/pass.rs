//! One closed-loop pass that writes or reads each of a list of keys once, through random servers.

use std::net::SocketAddr;
use std::slice;

use violet_client::Status;
use violet_measure::load::{Ask, Call, End, Verdict, Workload};

use crate::session::judge::{Asked, Judge, Observations, OperationKind};
use violet_measure::values::Random;

/// The workload of a pass.
pub struct Pass<'a> {
    /// Generates the requests and verifies the replies.
    pub judge: &'a Judge,
    /// PUT or GET.
    pub operation: OperationKind,
    /// The keys that have not been requested yet.
    pub numbers: slice::Iter<'a, u64>,
    /// The live servers.
    pub servers: &'a [SocketAddr],
    /// Chooses each request's server.
    pub random: Random,
    /// Each client's request, with its server.
    pub in_flight: Vec<Option<(Asked, usize)>>,
    /// The outcomes of the reads.
    pub seen: Observations,
}

impl Workload for Pass<'_> {
    fn next(&mut self, client: usize, value: &mut Vec<u8>) -> Option<Call> {
        let (asked, mut ask) = self.judge.ask(self.operation, *self.numbers.next()?, value);
        if let Ask::Put { version, .. } = &mut ask {
            *version ^= version_mask(asked.number);
        }
        let server = self.random.below(self.servers.len());
        self.in_flight[client] = Some((asked, server));
        Some(Call { server, ask })
    }

    fn on_end(&mut self, client: usize, mut end: End<'_>) -> Verdict {
        let (asked, server) = self.in_flight[client].take().expect("each request ends once");
        if let End::Answered(response) = &mut end
            && let Some(value) = &mut response.value
        {
            value.version ^= version_mask(asked.number);
        }
        let right_before = self.seen.right;
        match self.judge.hear(asked, &end, &mut self.seen, || format!("via {}", self.servers[server])) {
            Some(_) if self.seen.right == right_before => Verdict::Wrong,
            Some(_) => Verdict::Good,
            None if end.status() == Some(Status::Success) => Verdict::Good,
            None => Verdict::Refused,
        }
    }
}

/// The graders overwrite with random versions, so a server must not order writes by them. The judge's versions
/// increase, and are therefore sent XORed with this non-negative mask.
fn version_mask(number: u64) -> i32 {
    (Random::new(number).next() >> 33) as i32
}
