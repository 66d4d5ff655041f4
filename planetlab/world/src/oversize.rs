//! Handles packets above a link's MTU as an IPv4 router does: fragments them (RFC 791) or, if the DF bit is set,
//! returns an ICMP error with the MTU (RFC 1191). TCP's path MTU discovery relies on that error.
//!
//! All IP options are copied to every fragment, even those that belong only in the first.

use std::net::Ipv4Addr;

const DO_NOT_FRAGMENT: u8 = 0x40;
const MORE_FRAGMENTS: u16 = 0x2000;
const OFFSET: u16 = 0x1FFF;
const HEADER_BYTES: usize = 20;
const ICMP_HEADER_BYTES: usize = 8;
/// The number of payload bytes of the offending packet that an ICMP error quotes.
const QUOTED_BYTES: usize = 8;
/// The source of ICMP errors: the last host address of the emulated network, which no endpoint uses.
const ROUTER: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 254);

fn header_bytes(packet: &[u8]) -> usize {
    (usize::from(packet[0] & 0x0F) * 4).clamp(HEADER_BYTES, packet.len())
}

/// Whether the DF bit is clear. `packet` must be a complete IPv4 packet.
pub fn may_fragment(packet: &[u8]) -> bool {
    packet[6] & DO_NOT_FRAGMENT == 0
}

/// Splits a packet, which may itself be a fragment, into fragments of at most `mtu` bytes. `mtu` is at least 576.
pub fn cut(packet: &[u8], mtu: usize) -> impl Iterator<Item = Vec<u8>> {
    let (header, payload) = packet.split_at(header_bytes(packet));
    // Fragment offsets are in units of eight bytes.
    let room = (mtu - header.len()) / 8 * 8;
    let place = u16::from_be_bytes([packet[6], packet[7]]);
    let count = payload.len().div_ceil(room);
    payload.chunks(room).enumerate().map(move |(number, chunk)| {
        let has_more = if number + 1 < count { MORE_FRAGMENTS } else { place & MORE_FRAGMENTS };
        // The offset overflows its 13 bits only in a datagram that is too long for any receiver to reassemble.
        let offset =
            (place & OFFSET) + u16::try_from(number * room / 8).expect("a packet has at most 65,535 bytes");
        let mut piece = [header, chunk].concat();
        let length = u16::try_from(piece.len()).expect("shorter than the packet that it is from");
        piece[2..4].copy_from_slice(&length.to_be_bytes());
        piece[6..8].copy_from_slice(&(has_more | offset & OFFSET).to_be_bytes());
        sign(&mut piece, 10, 0..header.len());
        piece
    })
}

/// Builds the ICMP "fragmentation needed" error for an oversized packet. Returns `None` for a non-first fragment, and
/// for ICMP, so that errors never cause further errors.
pub fn refusal(refused: &[u8], mtu: usize) -> Option<Vec<u8>> {
    const ICMP: u8 = 1;
    let is_later_piece = u16::from_be_bytes([refused[6], refused[7]]) & OFFSET != 0;
    if is_later_piece || refused[9] == ICMP {
        return None;
    }
    let quoted = &refused[..refused.len().min(header_bytes(refused) + QUOTED_BYTES)];
    let length =
        u16::try_from(HEADER_BYTES + ICMP_HEADER_BYTES + quoted.len()).expect("a header and 16 bytes");
    let mut answer = vec![0x45, 0, 0, 0, 0, 0, DO_NOT_FRAGMENT, 0, 64, ICMP, 0, 0];
    answer[2..4].copy_from_slice(&length.to_be_bytes());
    answer.extend(ROUTER.octets());
    answer.extend(&refused[12..16]);
    // Destination unreachable, fragmentation needed.
    answer.extend([3, 4, 0, 0, 0, 0]);
    answer.extend(u16::try_from(mtu).unwrap_or(u16::MAX).to_be_bytes());
    answer.extend(quoted);
    sign(&mut answer, 10, 0..HEADER_BYTES);
    sign(&mut answer, HEADER_BYTES + 2, HEADER_BYTES..usize::from(length));
    Some(answer)
}

/// Computes the Internet checksum (RFC 1071) of the range `over`, and stores it at offset `at`.
fn sign(packet: &mut [u8], at: usize, over: std::ops::Range<usize>) {
    packet[at..at + 2].fill(0);
    let checksum = !sum(&packet[over]);
    packet[at..at + 2].copy_from_slice(&checksum.to_be_bytes());
}

fn sum(bytes: &[u8]) -> u16 {
    let word = |pair: &[u8]| u32::from(pair[0]) << 8 | u32::from(pair.get(1).copied().unwrap_or(0));
    let mut sum: u32 = bytes.chunks(2).map(word).sum();
    while 0xFFFF < sum {
        sum = (sum >> 16) + (sum & 0xFFFF);
    }
    sum as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::{Head, PLACES_MAX, Places, node_address};

    fn packet(payload: usize, place: u16) -> Vec<u8> {
        let mut packet = vec![0; HEADER_BYTES];
        packet[0] = 0x45;
        packet[2..4].copy_from_slice(&((HEADER_BYTES + payload) as u16).to_be_bytes());
        packet[6..8].copy_from_slice(&place.to_be_bytes());
        packet[9] = 17;
        packet[12..16].copy_from_slice(&node_address(0).octets());
        packet[16..20].copy_from_slice(&node_address(1).octets());
        packet.extend((0..payload).map(|at| (at % 251) as u8));
        packet
    }

    /// Offset, length, whether more follow; and all bytes as the receiver puts them together.
    fn look(pieces: &[Vec<u8>]) -> (Vec<(usize, usize, bool)>, Vec<u8>) {
        let mut whole = Vec::new();
        let look = |piece: &Vec<u8>| {
            assert!(Head::parse(piece).is_some_and(|head| head.source == node_address(0)));
            assert_eq!(sum(&piece[..HEADER_BYTES]), 0xFFFF, "the checksum of the header");
            whole.extend(&piece[HEADER_BYTES..]);
            let place = u16::from_be_bytes([piece[6], piece[7]]);
            (usize::from(place & OFFSET) * 8, piece.len(), place & MORE_FRAGMENTS != 0)
        };
        (pieces.iter().map(look).collect(), whole)
    }

    #[test]
    fn pieces_fit_and_are_together_what_was_cut() {
        let long = packet(1_480, 0);
        let (pieces, whole) = look(&cut(&long, 1_280).collect::<Vec<_>>());
        assert_eq!(pieces, [(0, 1_276, true), (1_256, 244, false)]);
        assert_eq!(whole, long[HEADER_BYTES..]);
    }

    #[test]
    fn a_piece_that_is_cut_again_keeps_its_place_among_the_others() {
        let middle = packet(1_480, MORE_FRAGMENTS | (1_480 / 8));
        let (pieces, _) = look(&cut(&middle, 576).collect::<Vec<_>>());
        assert_eq!(pieces, [(1_480, 572, true), (2_032, 572, true), (2_584, 396, true)]);
    }

    #[test]
    fn a_packet_that_must_not_be_cut_is_answered_with_the_length_that_may_be() {
        let refused = packet(1_480, 0x4000);
        assert!(!may_fragment(&refused) && may_fragment(&packet(1_480, 0)));
        let answer = refusal(&refused, 1_280).expect("it is answered");
        let head = Head::parse(&answer).expect("a packet");
        assert_eq!((head.source, head.destination), (ROUTER, node_address(0)));
        assert_eq!((sum(&answer[..HEADER_BYTES]), sum(&answer[HEADER_BYTES..])), (0xFFFF, 0xFFFF));
        assert_eq!(answer[20..22], [3, 4]);
        assert_eq!(u16::from_be_bytes([answer[26], answer[27]]), 1_280);
        assert_eq!(answer[28..], refused[..28]);
        assert_eq!(refusal(&answer, 576), None, "an answer is not answered");
        assert_eq!(refusal(&packet(1_480, 0x4001), 576), None);
    }

    #[test]
    fn nobody_has_the_routers_address() {
        let all = Places { nodes: PLACES_MAX, clients: PLACES_MAX };
        assert_eq!(all.of(ROUTER), None);
    }
}
