//! The sockets of one generator thread: UDP [ports](super::ports), or [connections](super::memcached) to memcached ports.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use super::EngineConfig;
use super::memcached::Connections;
use super::ports::{Leaving, Ports};

/// The methods are those of [`Ports`]. All connections together count as one port.
pub enum Transport {
    Udp(Box<Ports>),
    Memcached(Connections),
}

impl Transport {
    pub fn open(sockets: usize, config: &EngineConfig) -> io::Result<Self> {
        if let Some(connections) = config.memcached_connections {
            return Ok(Self::Memcached(Connections::open(&config.servers, connections)));
        }
        let mut ports = Ports::open(sockets, &config.servers, config.reply_bytes_max)?;
        if config.plain_sockets.is_some() {
            ports.disable_gso();
        }
        Ok(Self::Udp(Box::new(ports)))
    }

    pub fn count(&self) -> usize {
        match self {
            Self::Udp(ports) => ports.count(),
            Self::Memcached(_) => 1,
        }
    }

    /// `None` for connections, which lose no reply to a full buffer.
    pub fn receive_buffer_bytes(&self) -> Option<usize> {
        match self {
            Self::Udp(ports) => Some(ports.receive_buffer_bytes()),
            Self::Memcached(_) => None,
        }
    }

    pub fn receive(&mut self, port: usize) -> io::Result<usize> {
        match self {
            Self::Udp(ports) => ports.receive(port),
            Self::Memcached(connections) => connections.receive(),
        }
    }

    #[inline]
    pub fn for_each_datagram(&self, mut handle: impl FnMut(&[u8], Option<SocketAddr>)) {
        match self {
            Self::Udp(ports) => ports.datagrams().for_each(|(datagram, from)| handle(datagram, from)),
            Self::Memcached(connections) => connections.replies().for_each(|reply| handle(reply, None)),
        }
    }

    pub fn send(&mut self, port: usize, batch: &mut [Leaving<'_>]) -> usize {
        match self {
            Self::Udp(ports) => ports.send(port, batch),
            Self::Memcached(connections) => connections.send(batch),
        }
    }

    pub fn wait(&mut self, limit: Duration) -> io::Result<()> {
        match self {
            Self::Udp(ports) => ports.wait(limit),
            Self::Memcached(connections) => connections.poll(limit).map(drop),
        }
    }
}
