//! Tests at startup what the node relies on, since sandboxes and emulators accept options that they do not implement.
//!
//! The node sends datagrams between scratch sockets on its own address, so the service port sees none of them.
//!
//! Invariant: a test fails only on evidence: a refused option, a datagram in the wrong place, or one that stays lost while plain
//! ones arrive. Delay, random loss and a firewall change no setting.

use crate::net::sockets::{OpenError, Plan, Sharing, Sockets};
use crate::net::transport::{Means, Sender};
use rustix::io::Errno;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use violet_base::config::{Config, CutFrames, Lanes, Switch};
use violet_base::metrics::Metrics;
use violet_base::peer::{DATAGRAM_FRAME_BYTES_MAX, GOSSIP_MAGIC, JOINED_BYTES_MAX, PEER_MAGIC};
use violet_core::outbox::{Lane, Outbox};

/// The retry interval of a test. On a working system, the first attempt arrives at once.
const ATTEMPT_EVERY: Duration = Duration::from_millis(10);
/// A test fails once this many plain datagrams have arrived and its own have not.
const CONTROLS_MIN: usize = 12;
/// After this many attempts, a test ends without a result.
const ATTEMPTS_MAX: usize = 50;
/// The source ports that the steering test tries, because a kernel that does not steer picks the socket by the source port.
const SOURCE_PORTS: usize = 4;
/// The segments of the test burst.
const SEGMENTS: usize = 3;
/// The most datagrams that one attempt reads from a socket, whatever strangers send to it.
const READS_MAX: usize = 64;

/// A setting that the node has changed, because this system cannot run the configured one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fallback {
    /// As `name=value`.
    pub(crate) setting: &'static str,
    pub(crate) warning: String,
}

/// The result of a test, or of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Works,
    Broken,
    Unknown,
}

/// Runs the tests, and changes the settings that do not work.
pub(crate) fn adapt(config: &mut Config) -> Vec<Fallback> {
    let mut address = config.listen;
    address.set_port(0);
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    let plan = Plan { address, threads: 1, sharing: Sharing::OWN, ..crate::plan(config, 1) };
    let mut fallbacks = Vec::new();
    let Ok(plain) = test_length(plan, 1) else { return fallbacks };
    // If no plain datagram arrives, only a refused option is evidence.
    let can_test = plain == Verdict::Works;
    let is_broken =
        |test: &dyn Fn() -> io::Result<Verdict>| can_test && matches!(test(), Ok(Verdict::Broken));
    if cfg!(target_os = "linux") && config.lanes == Lanes::Steered {
        match Sockets::open(plan) {
            Err(error) if is_unsupported(&error) => fallbacks.push(share_lanes(config, &error.to_string())),
            Ok(group) if is_broken(&|| test_steering(&group, address)) => {
                fallbacks.push(share_lanes(config, "the kernel ignores the steering program"));
            }
            Ok(group) if config.send_segments == Switch::On && is_broken(&|| test_burst(&group, address)) => {
                config.send_segments = Switch::Off;
                let warning = "UDP GSO bursts do not arrive on this host; using send-segments=off".into();
                fallbacks.push(Fallback { setting: "send-segments=off", warning });
            }
            // Opening the node's own sockets reports any other error.
            Ok(_) | Err(_) => {}
        }
    }
    let sends_long_frames = config.cut_frames == CutFrames::Auto && address.ip().is_loopback();
    if sends_long_frames && is_broken(&|| test_length(plan, DATAGRAM_FRAME_BYTES_MAX)) {
        config.cut_frames = CutFrames::Always;
        let warning = "loopback drops large datagrams; using cut-frames=always".into();
        fallbacks.push(Fallback { setting: "cut-frames=always", warning });
    }
    fallbacks
}

fn share_lanes(config: &mut Config, cause: &str) -> Fallback {
    config.lanes = Lanes::Shared;
    let warning = format!(
        "socket steering does not work ({cause}); using lanes=shared, which is slower, and under overload can \
         neither measure the socket's queue nor isolate flooding clients"
    );
    Fallback { setting: "lanes=shared", warning }
}

/// Whether the system lacks an option, and not just a port or descriptors.
fn is_unsupported(error: &OpenError) -> bool {
    let OpenError::Refused { source, .. } = error else { return false };
    !matches!(Errno::from_io_error(source), Some(Errno::MFILE | Errno::NFILE))
}

/// Each kind of datagram must reach its own socket of the group, and no other.
fn test_steering(group: &Sockets, address: SocketAddr) -> io::Result<Verdict> {
    let (Some(members), Some(flooders)) = (&group.members, &group.flooders) else {
        return Ok(Verdict::Unknown);
    };
    let (sockets, kinds) =
        ([&group.clients, &members.peers, &members.gossip, flooders], [*b"test", PEER_MAGIC, GOSSIP_MAGIC]);
    let sources: Vec<_> = (0..SOURCE_PORTS).map(|_| bind(address)).collect::<io::Result<_>>()?;
    let mut has_arrived = kinds.map(|_| false);
    repeat(address, || {
        for source in &sources {
            kinds.iter().for_each(|kind| _ = source.send_to(kind, group.address));
        }
        for (lane, socket) in sockets.iter().enumerate() {
            for datagram in drain(|buffer| socket.recv(buffer)) {
                match kinds.iter().position(|kind| datagram == kind) {
                    Some(kind) if kind == lane => has_arrived[kind] = true,
                    Some(_) => return Verdict::Broken,
                    None => {}
                }
            }
        }
        if has_arrived.contains(&false) { Verdict::Unknown } else { Verdict::Works }
    })
}

/// The last segment of a burst must arrive as a datagram of its own.
fn test_burst(group: &Sockets, address: SocketAddr) -> io::Result<Verdict> {
    let (receiver, mut outbox) = (bind(address)?, Outbox::new(Metrics::default().sheet()));
    let (to, mut sender) = (receiver.local_addr()?, Sender::new(group.senders[0].clone(), Means::Segmented));
    let segment = |number: usize| [number as u8; JOINED_BYTES_MAX];
    repeat(address, || {
        (1..=SEGMENTS).for_each(|number| outbox.send(Lane::Client, to, |out| out.extend(segment(number))));
        sender.flush(&mut outbox);
        look_for(&segment(SEGMENTS), |buffer| receiver.recv(buffer))
    })
}

/// A datagram of this length must arrive. Some systems limit it by the socket's buffers.
fn test_length(plan: Plan, bytes: usize) -> io::Result<Verdict> {
    let Sockets { clients: socket, address, .. } =
        Sockets::open(Plan { lanes: Lanes::Shared, ..plan }).map_err(io::Error::other)?;
    let datagram = vec![0; bytes];
    repeat(plan.address, || {
        let _ = socket.send_to(&datagram, address);
        look_for(&datagram, |buffer| socket.recv(buffer))
    })
}

/// Makes attempts until one has a result. A plain datagram follows each, as the control.
fn repeat(address: SocketAddr, mut attempt: impl FnMut() -> Verdict) -> io::Result<Verdict> {
    let (control, mut arrived) = (bind(address)?, 0);
    for _ in 0..ATTEMPTS_MAX {
        match attempt() {
            Verdict::Unknown if CONTROLS_MIN <= arrived => return Ok(Verdict::Broken),
            Verdict::Unknown => {}
            verdict @ (Verdict::Works | Verdict::Broken) => return Ok(verdict),
        }
        let _ = control.send_to(b"control", control.local_addr()?);
        std::thread::sleep(ATTEMPT_EVERY);
        arrived += drain(|buffer| control.recv(buffer)).filter(|it| it == b"control").count();
    }
    Ok(Verdict::Unknown)
}

fn look_for(datagram: &[u8], receive: impl Fn(&mut [u8]) -> io::Result<usize>) -> Verdict {
    if drain(receive).any(|it| it == datagram) { Verdict::Works } else { Verdict::Unknown }
}

/// The datagrams that wait in a socket.
fn drain(receive: impl Fn(&mut [u8]) -> io::Result<usize>) -> impl Iterator<Item = Vec<u8>> {
    let mut buffer = vec![0; DATAGRAM_FRAME_BYTES_MAX];
    (0..READS_MAX).map_while(move |_| receive(&mut buffer).ok().map(|bytes| buffer[..bytes].to_vec()))
}

fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> Plan {
        crate::plan(&Config { listen: (Ipv4Addr::LOCALHOST, 0).into(), ..Config::default() }, 1)
    }

    #[test]
    fn a_working_system_keeps_its_settings() {
        for ip in [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED] {
            assert_eq!(adapt(&mut Config { listen: (ip, 0).into(), ..Config::default() }), []);
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_datagram_in_the_wrong_socket_fails_steering() {
        let group = Sockets::open(plan()).unwrap();
        assert_eq!(test_steering(&group, plan().address).unwrap(), Verdict::Works);
        assert_eq!(test_burst(&group, plan().address).unwrap(), Verdict::Works);
        crate::net::udp::attach_steering(&group.clients, GOSSIP_MAGIC, PEER_MAGIC, &[]).unwrap();
        assert_eq!(test_steering(&group, plan().address).unwrap(), Verdict::Broken);
    }

    #[test]
    fn only_a_datagram_that_stays_lost_fails_a_test() {
        assert_eq!(test_length(plan(), 1 << 16).unwrap(), Verdict::Broken);
        let mut attempts = [Verdict::Unknown, Verdict::Unknown, Verdict::Works].into_iter();
        assert_eq!(repeat(plan().address, || attempts.next().unwrap()).unwrap(), Verdict::Works);
    }
}
