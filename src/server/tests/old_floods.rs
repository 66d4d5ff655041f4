//! What happens to the backlog of a flood, on real sockets and without threads.

use super::*;
use crate::data_plane::ingress::{Ingress, Intended};
use crate::net::sockets::MemberLanes;
use violet_core::requests::shared::queue_delay::FLOODERS_AGE_MAX;

/// These fit into the smallest receive buffer that Linux grants by default.
const BACKLOG: usize = 440;
const SLOTS: usize = 8;

struct Lanes {
    ingress: Ingress,
    plane: StandIn,
    clock: Clock,
    metrics: Metrics,
    outbox: Outbox,
    heavy: UdpSocket,
    light: UdpSocket,
    /// The datagrams that were not shed.
    served: Vec<Vec<u8>>,
    /// Steering counts on every socket of the port staying open.
    _open: (Poll, Option<MemberLanes>),
}

impl Lanes {
    /// A heavy sender's old backlog, and then one light request, wait in the common buffer. The sender has just been isolated.
    fn flooded() -> Self {
        let Sockets { address, members, clients, flooders, senders, .. } =
            open("127.0.0.1:0", violet_base::config::Lanes::Steered);
        let (poll, metrics) = (Poll::new().expect("a poll"), Metrics::default());
        let (inlet, _) =
            GossipInlet::new(Arc::new(Waker::new(poll.registry(), controller::WAKER).expect("a waker")));
        let config = Config { batch_datagrams: SLOTS, receive_buffer_kib: 1_024, ..Config::default() };
        let mut lanes = Self {
            ingress: data_plane::ingress(
                [None, flooders, Some(clients)],
                inlet,
                senders[0].own_addresses(),
                &config,
            ),
            plane: StandIn { handle: Box::new(|_, _, _| {}), deadline: 0.into(), looks: 0.into() },
            clock: Clock::start(),
            outbox: Outbox::new(metrics.sheet()),
            metrics,
            heavy: client(address),
            light: client(address),
            served: Vec::new(),
            _open: (poll, members),
        };
        // Linux turns its timestamps on in the background.
        age();
        lanes.flood(BACKLOG);
        lanes.light.send(b"light").expect("sent");
        age();
        lanes.receive();
        // The detector decides only after an interval.
        age();
        while lanes.shed() == 0 {
            assert!(lanes.served.len() < BACKLOG, "nothing was shed");
            lanes.receive();
        }
        lanes
    }

    fn flood(&mut self, count: usize) {
        (0..count).for_each(|_| _ = self.heavy.send(b"flood").expect("sent"));
        self.ingress.assume_ready();
    }

    fn receive(&mut self) -> Intended {
        let (lane, mut batch) = (self.ingress.next_clients(), Batch::new(SLOTS, 100).expect("memory"));
        self.ingress.receive(lane, &mut batch, (&self.clock, &self.outbox), &self.plane);
        self.served.extend(batch.datagrams().map(|datagram| datagram.bytes.to_vec()));
        lane
    }

    /// Empties both buffers, and returns how many datagrams they held.
    fn drain(&mut self) -> usize {
        let before = self.served.len() + self.shed();
        while self.ingress.is_any_ready() {
            self.receive();
        }
        self.served.len() + self.shed() - before
    }

    fn shed(&self) -> usize {
        self.metrics.total(Metric::ShedDelay) as usize
    }
}

fn age() {
    std::thread::sleep(FLOODERS_AGE_MAX + Duration::from_millis(10));
}

#[test]
fn an_old_backlog_isolates_its_sender_without_an_overflow_and_only_the_light_request_survives() {
    let mut lanes = Lanes::flooded();
    let served = lanes.served.len();
    lanes.drain();
    assert!(served <= 256, "{served}");
    assert_eq!(lanes.served[served..], [b"light"]);
    assert_eq!((served + lanes.shed(), lanes.metrics.total(Metric::KernelDrops)), (BACKLOG, 0));
}

#[test]
fn shedding_does_not_use_up_the_turn_of_the_common_buffer() {
    let mut lanes = Lanes::flooded();
    lanes.flood(100);
    assert_eq!([(); 10].map(|()| lanes.receive()), [Intended::Clients; 10]);
}

#[test]
fn the_flooders_buffer_shrinks_once_it_has_held_an_old_request() {
    let mut lanes = Lanes::flooded();
    lanes.drain();
    let served = lanes.served.len();
    lanes.flood(200);
    age();
    assert_eq!((lanes.drain(), lanes.served.len()), (200, served));
    lanes.flood(200);
    let held = lanes.drain();
    assert!((1..100).contains(&held), "{held}");
}
