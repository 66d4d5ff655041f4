//! Packets between probe agents: a header of 48 bytes, then zeros up to the size that is probed.
//!
//! ```text
//! 0   4  "VPRB"           8   8  number of the probe       16  2  index of the sender
//! 18  1  kind             19  1  state of the sender       20  4  sequence number
//! 24  8  clock of the asker when it asked (ns of 1970)
//! 32  8  clock of the answerer when the ask came           40  8  when the answer left
//! ```
//!
//! Numbers are little-endian. A reply repeats the ping's sequence number. It also has the ping's size, so an agent
//! cannot amplify traffic.

/// Bytes of a small packet.
pub const SMALL_BYTES: usize = 64;
/// The size of a large packet: the largest value of the course protocol.
pub const LARGE_BYTES: usize = 10_000;

const MAGIC: [u8; 4] = *b"VPRB";
const HEADER_BYTES: usize = 48;
const _: () = assert!(HEADER_BYTES <= SMALL_BYTES);

/// What a packet is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Announces the sender and its phase.
    Hello,
    /// A ping.
    Ask,
    /// The reply to a ping.
    Answer,
}

/// The phase that an agent is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// Waiting for peers to start.
    Gathering,
    /// Sending pings.
    Measuring,
    /// Finished measuring, but still replying.
    Done,
}

/// A packet's header, without the padding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The probe's random id.
    pub run: u64,
    /// Index of the sender.
    pub from: u16,
    /// The message type.
    pub kind: Kind,
    /// The sender's phase.
    pub state: State,
    /// The ping's number, counted per peer and packet size.
    pub sequence: u32,
    /// When the ping was sent, in Unix nanoseconds by its sender's clock.
    pub asked: u64,
    /// When the ping arrived, by the replier's clock.
    pub came: u64,
    /// When the reply was sent, by the replier's clock.
    pub left: u64,
}

impl Packet {
    /// Writes the header at the start of `buffer`, and leaves the padding unchanged.
    pub fn write(&self, buffer: &mut [u8]) {
        buffer[..4].copy_from_slice(&MAGIC);
        buffer[4..8].fill(0);
        buffer[8..16].copy_from_slice(&self.run.to_le_bytes());
        buffer[16..18].copy_from_slice(&self.from.to_le_bytes());
        buffer[18] = match self.kind {
            Kind::Hello => 0,
            Kind::Ask => 1,
            Kind::Answer => 2,
        };
        buffer[19] = match self.state {
            State::Gathering => 0,
            State::Measuring => 1,
            State::Done => 2,
        };
        buffer[20..24].copy_from_slice(&self.sequence.to_le_bytes());
        buffer[24..32].copy_from_slice(&self.asked.to_le_bytes());
        buffer[32..40].copy_from_slice(&self.came.to_le_bytes());
        buffer[40..48].copy_from_slice(&self.left.to_le_bytes());
    }

    /// Parses a header. Returns `None` if the bytes are not a probe packet.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        if bytes.len() < HEADER_BYTES || bytes[..4] != MAGIC {
            return None;
        }
        let number = |at: usize| {
            let eight = bytes[at..at + 8].try_into();
            u64::from_le_bytes(eight.expect("a range of eight bytes is eight bytes long"))
        };
        Some(Self {
            run: number(8),
            from: u16::from_le_bytes([bytes[16], bytes[17]]),
            kind: match bytes[18] {
                0 => Kind::Hello,
                1 => Kind::Ask,
                2 => Kind::Answer,
                _ => return None,
            },
            state: match bytes[19] {
                0 => State::Gathering,
                1 => State::Measuring,
                2 => State::Done,
                _ => return None,
            },
            sequence: u32::from_le_bytes([bytes[20], bytes[21], bytes[22], bytes[23]]),
            asked: number(24),
            came: number(32),
            left: number(40),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_come_back_and_others_do_not() {
        let packet = Packet {
            run: 7,
            from: 3,
            kind: Kind::Answer,
            state: State::Done,
            sequence: 90_000,
            asked: 1,
            came: u64::MAX,
            left: 2,
        };
        let mut buffer = [0; SMALL_BYTES];
        packet.write(&mut buffer);
        assert_eq!(Packet::parse(&buffer), Some(packet));
        assert_eq!(Packet::parse(&buffer[..47]), None);
        for (at, byte) in [(0, b'X'), (18, 3), (19, 3)] {
            let mut other = buffer;
            other[at] = byte;
            assert_eq!(Packet::parse(&other), None, "byte {at}");
        }
    }
}
