//! Pool requests to individual agents: running `check` stages on one, and querying the machine load of each.

use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use super::message::{FromAgent, ToAgent, receive, send};
use super::pool::{AgentPool, HANDSHAKE_TIMEOUT, LOOK, hear};
use crate::plan::orders::{CheckOrder, Checked};
use anyhow::{Context, Result, anyhow};
use violet_measure::interrupt::Stop;
use violet_results::result::Machine;

/// An agent that runs stages counts as lost after this long without a message. Filling a cluster takes minutes.
const STAGE_MAX: Duration = Duration::from_secs(900);

impl AgentPool {
    /// Runs `check` stages on the first agent that is not lost.
    pub(super) fn check_on_first_agent(
        &mut self,
        order: &CheckOrder,
        stop: &Stop,
        tell: &mut dyn FnMut(Checked),
    ) -> Result<()> {
        let place = *self.present().first().context("all agents were lost")?;
        let who = format!("agent {}", self.members[place].name);
        let lost = |pool: &mut Self, why: &str| {
            pool.lose(place, why);
            Err(anyhow!("{who} was lost: {why}"))
        };
        tell(Checked::By { who: who.clone() });
        self.tell(&[place], &ToAgent::Check { order: Box::new(order.clone()) });
        let stream = self.members[place].stream.try_clone().with_context(|| who.to_string())?;
        let (sender, news) = mpsc::channel();
        thread::spawn(move || hear(place, stream, &sender));
        let (mut heard, mut is_stopping) = (Instant::now(), false);
        loop {
            if stop.is_set() && !std::mem::replace(&mut is_stopping, true) {
                self.tell(&[place], &ToAgent::Stop);
            }
            match news.recv_timeout(LOOK) {
                Ok((_, Ok(FromAgent::Stage { checked }))) => {
                    heard = Instant::now();
                    tell(checked);
                }
                Ok((_, Ok(FromAgent::StagesDone { why }))) => {
                    return why.map_or(Ok(()), |why| Err(anyhow!("{who}: {why}")));
                }
                Ok((_, Ok(other))) => {
                    return lost(self, &format!("unexpected message during a check: {other:?}"));
                }
                Ok((_, Err(error))) => return lost(self, &error.to_string()),
                Err(RecvTimeoutError::Timeout) if heard.elapsed() < STAGE_MAX => {}
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    // The shutdown ends both our reader thread and the agent's check.
                    let _ = self.members[place].stream.shutdown(std::net::Shutdown::Both);
                    return lost(self, "timed out waiting for the stage result");
                }
            }
        }
    }

    /// Fills in each agent's final load average and CPU steal. Lost agents are skipped.
    pub fn ask_machines(&mut self, machines: &mut [Machine]) {
        for place in self.present() {
            let (member, machine) = (&self.members[place], &mut machines[place]);
            if let Some((load_average, steal_share)) = ask_machine(&member.stream) {
                (machine.load_average_after, machine.steal_share) = (load_average, steal_share);
            }
        }
    }
}

fn ask_machine(mut stream: &TcpStream) -> Option<(Option<f64>, Option<f64>)> {
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT)).ok()?;
    send(&mut stream, &ToAgent::Machine).ok()?;
    match receive(&mut stream).ok()? {
        FromAgent::Machine { load_average, steal_share } => Some((load_average, steal_share)),
        _ => None,
    }
}
