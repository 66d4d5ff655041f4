//! Generates load in this process. Converts each order to a plan for the load engine, and keeps the keys' expected
//! values across phases.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use violet_client::Format;

use super::{CheckOrder, Checked, Loader, Order, Work, stages};
use violet_measure::batch;
use violet_measure::grid::{self, GridPlan};
use violet_measure::interrupt::Stop;
use violet_measure::load::{self, Observer, PhasePlan, PhaseProgress};
use violet_measure::names::KeyNames;
use violet_measure::values::{Contents, Random};
use violet_measure::workload::{KeyOrder, Keys, Route, Target};
use violet_results::cell::{Asked, Cell};
use violet_results::result::{Loop, Phase};

/// How many times a bulk load or scan reissues a request after an "overloaded" reply.
const OVERLOAD_RESTARTS: u32 = 1_000;

/// The in-process load generator.
#[derive(Default)]
pub struct OwnLoader {
    /// Disjoint key sets, indexed by a string of the parameters that define them.
    sets: BTreeMap<String, Keys>,
    /// Counts the calls of `forget`. It is part of the key seed, so that leftover or lost old keys cannot affect new ones.
    generation: u32,
    faults: Vec<String>,
    /// The key sets to remove from `servers` at the end: format, names and key count.
    written: Vec<(Format, KeyNames, u64)>,
    servers: Vec<SocketAddr>,
}

impl OwnLoader {
    /// The key set of an order, which is created on first use.
    fn keys(&mut self, order: &Order) -> Result<&mut Keys> {
        let settings = &order.settings;
        let count =
            usize::try_from(settings.keys).map_err(|_| anyhow!("keys {}: too many", settings.keys))?;
        let threads = settings.threads.min(count);
        let name = format!(
            "{} {} {count} {} {} {} {threads}",
            order.keys_seed,
            self.generation,
            settings.key_bytes,
            settings.value_bytes,
            settings.format.word()
        );
        let target = Target {
            servers: order.servers.clone(),
            others: order.others.clone(),
            format: settings.format.format(),
        };
        if !self.sets.contains_key(&name) {
            let own_seed =
                name.bytes().fold(order.keys_seed, |seed, byte| Random::new(seed ^ u64::from(byte)).next());
            let contents = Contents::new(own_seed, settings.value_bytes.load()?);
            let names = KeyNames::new(order.mark, own_seed, settings.key_bytes);
            let keys = Keys::new(target.clone(), count, contents, names, own_seed, threads)?;
            self.sets.insert(name.clone(), keys);
            if order.removes_keys {
                self.written.push((target.format, names, settings.keys));
            }
        }
        if order.removes_keys {
            self.servers.clone_from(&order.servers);
        }
        let keys = self.sets.get_mut(&name).expect("it was put in above if it was not there");
        // Servers come and go while a plan runs.
        keys.target = target;
        Ok(keys)
    }

    /// The graders' loop, or this process's share of it.
    fn put_get(&mut self, order: &Order, same_key: bool, observer: Observer<'_>) -> Result<Phase> {
        let Loop::Closed { clients } = order.timing else {
            bail!("{}: the graders' workload requires a closed loop", order.name);
        };
        let settings = &order.settings;
        let plan = GridPlan {
            servers: order.servers.clone(),
            format: settings.format.format(),
            waits: settings.waits_ms.iter().map(|&ms| Duration::from_millis(ms)).collect(),
            window: Duration::from_secs_f64(settings.seconds),
            sizes: settings.value_bytes.load()?,
            threads: settings.threads,
            // Each cell has keys of its own, should the servers not have been emptied before it.
            names: KeyNames::new(order.mark, order.keys_seed ^ order.seed, settings.key_bytes),
            same_key,
            removes_keys: order.removes_keys,
            seed: order.seed,
        };
        let asked = match settings.route {
            Route::First => Asked::First,
            Route::Random => Asked::Random,
            Route::ZeroHop => Asked::Holder,
        };
        let result = grid::run_cell(&plan, Cell { asked, clients }, observer)?;
        self.faults = result.faults();
        Ok(result.phase(&order.name, &order.group, &plan.servers))
    }
}

impl Loader for OwnLoader {
    fn load(&mut self, order: &Order, stop: &Stop, watch: &mut dyn FnMut(&PhaseProgress)) -> Result<Phase> {
        let mut observer = |progress: &PhaseProgress| {
            watch(progress);
            if stop.is_set() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        if let Work::PutGet { same_key } = order.work {
            return self.put_get(order, same_key, &mut observer);
        }
        let keys = self.keys(order)?;
        let phase = load::run_phase(&phase_plan(order), keys, &mut observer)?;
        let faults = keys.take_faults();
        self.faults = faults.first.into_values().collect();
        Ok(phase)
    }

    fn check(&mut self, order: &CheckOrder, stop: &Stop, tell: &mut dyn FnMut(Checked)) -> Result<()> {
        stages::carry_out(order, stop, tell)
    }

    fn forget(&mut self) {
        self.sets.clear();
        self.generation += 1;
    }

    fn remove_written(&mut self) -> Result<usize> {
        let written = std::mem::take(&mut self.written);
        let keys_of = |&(format, names, count): &(Format, KeyNames, u64)| {
            (0..count).map(move |number| (format, names.key(number)))
        };
        batch::remove_written(&self.servers, written.iter().flat_map(keys_of))
    }

    fn faults(&mut self) -> Vec<String> {
        std::mem::take(&mut self.faults)
    }
}

fn phase_plan(order: &Order) -> PhasePlan {
    let settings = &order.settings;
    let (rate, clients) = match order.timing {
        Loop::Open { rate, .. } => (Some(rate), None),
        Loop::Closed { clients } => (None, Some(clients)),
    };
    let mixed = PhasePlan {
        name: order.name.clone(),
        group: order.group.clone(),
        rate,
        arrivals: settings.arrivals,
        clients,
        seconds: settings.seconds,
        warm_up: settings.warm_up,
        work: load::Work::Mix,
        mix: settings.mix,
        key_order: settings.key_order,
        route: settings.route,
        waits_ms: settings.waits_ms.clone(),
        failover: settings.failover,
        in_flight_max: settings.in_flight_max,
        overload_restarts: 0,
        batch: settings.batch,
        ids: load::IdKind::Course,
    };
    match order.work {
        // `PutGet` does not use this plan; `put_get` builds its own.
        Work::Mixed | Work::PutGet { .. } => mixed,
        // A fill has no warm-up or time limit. It ends when each key has been written once.
        Work::Fill => PhasePlan {
            seconds: 0.0,
            warm_up: 0.0,
            work: load::Work::Fill,
            key_order: KeyOrder::Sequential,
            overload_restarts: OVERLOAD_RESTARTS,
            // Fill without batching, as the `load` command does.
            batch: 1,
            ..mixed
        },
        Work::Scan => PhasePlan {
            seconds: 0.0,
            work: load::Work::ReadAll,
            key_order: KeyOrder::Sequential,
            overload_restarts: OVERLOAD_RESTARTS,
            ..mixed
        },
    }
}
