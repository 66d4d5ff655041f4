//! `offer`: course requests at a fixed rate, whatever the cluster answers.

use super::{Output, Script, key_named, time_of, value_of};
use crate::checks::history::Action;
use crate::world::client::ClientProfile;
use std::collections::VecDeque;
use violet_base::time::Duration;
use violet_client::RetryPolicy;
use violet_wire::Format;

/// The first timeout of the 2016 graders.
const TIMELY: Duration = Duration::from_millis(600);
const KEYS: usize = 251;

impl Script {
    pub(super) fn offer(&mut self, rest: &str) -> Output {
        const USAGE: &str = "expected 'offer gets|puts RATE/s for TIME via NODES', with a rate of 1 to 10000";
        let [verb @ ("gets" | "puts"), rate, "for", time, "via", nodes] =
            rest.splitn(6, ' ').collect::<Vec<_>>()[..]
        else {
            return Err(USAGE.into());
        };
        let rate = rate.strip_suffix("/s").and_then(|rate| rate.parse().ok());
        let every = Duration::from_secs(1) / rate.filter(|rate| (1..=10_000).contains(rate)).ok_or(USAGE)?;
        let (until, nodes) = (self.world()?.now + time_of(time)?, self.nodes(nodes)?);
        let (mut clients, mut ops) = (VecDeque::new(), Vec::new());
        while self.world()?.now < until {
            let (world, name) = (self.world()?, format!("p{}", ops.len() % KEYS));
            let profile = ClientProfile {
                format: Format::Raw,
                needs_front_end: false,
                policy: RetryPolicy::once(TIMELY),
            };
            let idle = clients.pop_front_if(|client: &mut usize| world.clients[*client].is_idle());
            let client = idle.map_or_else(|| self.add_client(profile), Ok)?;
            let action = if verb == "gets" {
                Action::Get
            } else {
                Action::Put { value: value_of("p=offered")?, version: 0 }
            };
            let world = self.world()?;
            let (key, node) = (world.history.key(key_named(&name)?), nodes[ops.len() % nodes.len()]);
            ops.push(world.clients[client].begin(world.now, key, action, node, &mut world.history));
            world.poke(client);
            clients.push_back(client);
            world.run_for(every);
        }
        let world = self.world()?;
        world.run_for(TIMELY);
        let answered = ops.iter().filter(|op| super::answer(world, **op) != "no answer").count();
        Ok(vec![format!("{answered} of {} within 600 ms", ops.len())])
    }
}
