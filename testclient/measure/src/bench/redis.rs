//! The subset of RESP and of the cluster specification of Redis and Valkey that the benchmarks use.

/// One reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// `+text`.
    Simple(&'a [u8]),
    /// `-text`.
    Error(&'a [u8]),
    /// `:number`.
    Integer(&'a [u8]),
    /// `$length` and the bytes; none for `$-1`.
    Bulk(Option<&'a [u8]>),
    /// `*count`. The elements follow as replies of their own.
    Array(usize),
}

/// The input is not a supported RESP reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Reads one reply from the start of `bytes`, and says how long it is; `None` while it is not all there.
///
/// # Errors
/// [`Malformed`], when more bytes would not help.
pub fn parse(bytes: &[u8]) -> Result<Option<(Reply<'_>, usize)>, Malformed> {
    let Some(end) = bytes.iter().position(|&byte| byte == b'\r') else { return Ok(None) };
    let (&kind, line) = bytes[..end].split_first().ok_or(Malformed)?;
    let body_at = end + 2;
    match kind {
        _ if bytes.len() < body_at => Ok(None),
        b'+' => Ok(Some((Reply::Simple(line), body_at))),
        b'-' => Ok(Some((Reply::Error(line), body_at))),
        b':' => Ok(Some((Reply::Integer(line), body_at))),
        b'*' => Ok(Some((Reply::Array(length_in(line)?), body_at))),
        b'$' if line == b"-1" => Ok(Some((Reply::Bulk(None), body_at))),
        b'$' => {
            let length = length_in(line)?;
            let all = body_at.checked_add(length).and_then(|end| end.checked_add(2)).ok_or(Malformed)?;
            Ok((all <= bytes.len()).then(|| (Reply::Bulk(Some(&bytes[body_at..][..length])), all)))
        }
        _ => Err(Malformed),
    }
}

fn length_in(line: &[u8]) -> Result<usize, Malformed> {
    std::str::from_utf8(line).ok().and_then(|text| text.parse().ok()).ok_or(Malformed)
}

/// Appends `GET key` or `SET key value`. The reference for the faster encoder of pipelines.
#[cfg(test)]
pub fn write_request(key: &[u8], value: Option<&[u8]>, out: &mut Vec<u8>) {
    let parts = [Some(&b"GET"[..]), Some(key)];
    let parts = match value {
        None => parts.to_vec(),
        Some(_) => vec![Some(&b"SET"[..]), Some(key), value],
    };
    out.extend_from_slice(format!("*{}\r\n", parts.len()).as_bytes());
    for part in parts.into_iter().flatten() {
        out.extend_from_slice(format!("${}\r\n", part.len()).as_bytes());
        out.extend_from_slice(part);
        out.extend_from_slice(b"\r\n");
    }
}

/// The number of slots in Redis Cluster.
const SLOTS: usize = 16_384;

/// The first slot of a master, and the one after its last.
pub fn slots_of(master: usize, masters: usize) -> (usize, usize) {
    (master * SLOTS / masters, (master + 1) * SLOTS / masters)
}

/// The master that owns a key.
pub(super) fn master_of(key: &[u8], masters: usize) -> usize {
    let slot = slot_of(key);
    (0..masters).find(|&master| slot < slots_of(master, masters).1).unwrap_or(0)
}

/// The slot of a key: its CRC-16/XMODEM.
fn slot_of(key: &[u8]) -> usize {
    let step = |sum: u16, byte: &u8| {
        (0..8)
            .fold(sum ^ u16::from(*byte) << 8, |sum, _| sum << 1 ^ if sum & 0x8000 == 0 { 0 } else { 0x1021 })
    };
    usize::from(key.iter().fold(0, step)) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_and_each_has_a_master() {
        // From the specification of Redis Cluster, and by `CLUSTER KEYSLOT`.
        assert_eq!(slot_of(b"123456789"), 0x31c3);
        assert_eq!(slot_of(b"foo"), 12_182);
        assert_eq!(slots_of(0, 5).0, 0);
        assert!((0..4).all(|master| slots_of(master, 5).1 == slots_of(master + 1, 5).0));
        assert_eq!(slots_of(4, 5).1, SLOTS);
    }

    #[test]
    fn replies_are_read_whole_and_never_in_part() {
        let stream = b"+OK\r\n$5\r\na\r\nbc\r\n$-1\r\n-ERR no\r\n$0\r\n\r\n";
        let mut rest = &stream[..];
        let mut replies = Vec::new();
        while let Some((reply, bytes)) = parse(rest).unwrap() {
            replies.push(reply);
            rest = &rest[bytes..];
        }
        assert!(rest.is_empty());
        assert_eq!(
            replies,
            [
                Reply::Simple(b"OK"),
                Reply::Bulk(Some(b"a\r\nbc")),
                Reply::Bulk(None),
                Reply::Error(b"ERR no"),
                Reply::Bulk(Some(b""))
            ]
        );
        for whole in [&b"+OK\r\n"[..], b"$5\r\na\r\nbc\r\n", b"$-1\r\n", b"-ERR no\r\n"] {
            for cut in 0..whole.len() {
                assert_eq!(parse(&whole[..cut]), Ok(None), "{:?}", whole[..cut].escape_ascii().to_string());
            }
        }
    }

    #[test]
    fn nonsense_is_refused() {
        for text in ["?\r\n", "$x\r\n", "$-2\r\n", "$99999999999999999999\r\n", "\r\n", "*-1\r\n"] {
            assert_eq!(parse(text.as_bytes()), Err(Malformed), "{text:?}");
        }
    }

    #[test]
    fn requests_are_arrays_of_strings() {
        let mut out = Vec::new();
        write_request(b"k", None, &mut out);
        write_request(b"k", Some(b"v\r\n"), &mut out);
        assert_eq!(out, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$3\r\nv\r\n\r\n");
    }
}
