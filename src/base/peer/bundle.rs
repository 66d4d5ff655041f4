//! A frame body that carries the bodies of several messages, so that they share an envelope, a tag and their fragments.
//!
//! ```text
//! 0xff { length(2) body }
//! ```
//!
//! No other body begins with that byte, which would count its piggybacked acknowledgements. Bundles do not nest.

/// The first byte of a bundle.
pub const MARK: u8 = 0xff;
/// What a bundle adds to each body.
pub const LENGTH_BYTES: usize = 2;

/// Appends a body of less than 64 KiB to a bundle.
#[inline]
pub fn push(out: &mut Vec<u8>, body: &[u8]) {
    out.extend_from_slice(&(body.len() as u16).to_le_bytes());
    out.extend_from_slice(body);
}

/// Whether the body of a frame is a bundle.
#[must_use]
#[inline]
pub fn is_bundle(body: &[u8]) -> bool {
    body.first() == Some(&MARK)
}

/// The bodies in a bundle, or else the body itself. A truncated one is empty, which is no valid body.
#[inline]
pub fn bodies(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (alone, mut rest) = if is_bundle(body) { (None, &body[1..]) } else { (Some(body), &[][..]) };
    alone.into_iter().chain(std::iter::from_fn(move || {
        let (length, after) = rest.split_first_chunk()?;
        let body;
        (body, rest) = after.split_at_checked(u16::from_le_bytes(*length).into()).unwrap_or_default();
        Some(body)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_a_truncated_body_is_empty() {
        let mut bundle = vec![MARK];
        [&b"one"[..], b"three"].iter().for_each(|body| push(&mut bundle, body));
        assert_eq!(bundle, b"\xff\x03\x00one\x05\x00three");
        assert!(bodies(&bundle).eq([&b"one"[..], b"three"]));
        assert!(bodies(&bundle[..10]).eq([&b"one"[..], b""]));
        assert!(bodies(b"alone").eq([b"alone"]));
    }
}
