//! The few fields of certificates (RFC 5280, 4.1) and keys that `rustls` does not expose.

use super::identity::provider;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const PUBLIC_KEY: u8 = 0xa1;

/// The contents of a certificate's fields.
pub(super) struct Fields<'a> {
    pub(super) issuer: &'a [u8],
    pub(super) times: &'a [u8],
    pub(super) subject: &'a [u8],
    key_info: &'a [u8],
}

impl<'a> Fields<'a> {
    pub(super) fn of(mut certificate: &'a [u8]) -> Option<Self> {
        let fields = &mut take(&mut take(&mut certificate, SEQUENCE)?, SEQUENCE)?;
        // Version 1 has no such field.
        let _ = take(fields, VERSION);
        // The serial number and the signature algorithm.
        take(fields, INTEGER)?;
        take(fields, SEQUENCE)?;
        let mut next = || take(fields, SEQUENCE);
        Some(Self { issuer: next()?, times: next()?, subject: next()?, key_info: next()? })
    }

    /// Whether its subject has issued that certificate. A signature of an unsupported kind is taken to be valid.
    pub(super) fn has_issued(&self, certificate: &[u8]) -> bool {
        Fields::of(certificate).is_some_and(|it| it.issuer == self.subject)
            && self.has_signed(certificate) != Some(false)
    }

    fn has_signed(&self, mut certificate: &[u8]) -> Option<bool> {
        let whole = take(&mut certificate, SEQUENCE)?;
        let (mut rest, mut key_info) = (whole, self.key_info);
        take(&mut rest, SEQUENCE)?;
        let signed = &whole[..whole.len() - rest.len()];
        let kinds = (take(&mut rest, SEQUENCE)?, take(&mut key_info, SEQUENCE)?);
        // A bit string starts with its number of unused bits.
        let (signature, key) =
            (take(&mut rest, BIT_STRING)?.get(1..)?, take(&mut key_info, BIT_STRING)?.get(1..)?);
        let mut algorithms = provider().signature_verification_algorithms.all.iter();
        let algorithm = algorithms.find(|it| (&*it.signature_alg_id(), &*it.public_key_alg_id()) == kinds)?;
        Some(algorithm.verify_signature(key, signed, signature).is_ok())
    }

    /// The SEC1 form of an elliptic-curve key, with this certificate's public point. `ring` needs that point, and Java's `keytool` omits it.
    pub(super) fn complete_key(mut self, mut key: &[u8]) -> Option<Vec<u8>> {
        let mut fields = take(&mut key, SEQUENCE)?;
        take(&mut fields, INTEGER)?;
        // PKCS#8 has its algorithm here, and then the SEC1 form.
        if take(&mut fields, SEQUENCE).is_some() {
            fields = take(&mut take(&mut fields, OCTET_STRING)?, SEQUENCE)?;
            take(&mut fields, INTEGER)?;
        }
        take(&mut self.key_info, SEQUENCE)?;
        let point = element(BIT_STRING, take(&mut self.key_info, BIT_STRING)?)?;
        let scalar = element(OCTET_STRING, take(&mut fields, OCTET_STRING)?)?;
        element(SEQUENCE, &[element(INTEGER, &[1])?, scalar, element(PUBLIC_KEY, &point)?].concat())
    }
}

/// Whether a file starts like a certificate, a key or a PKCS#12 bundle in binary form.
pub(super) fn is_binary(mut bytes: &[u8]) -> bool {
    !bytes.is_ascii() && take(&mut bytes, SEQUENCE).is_some()
}

/// An element of up to 255 bytes.
fn element(tag: u8, contents: &[u8]) -> Option<Vec<u8>> {
    let length = u8::try_from(contents.len()).ok()?;
    Some([&[tag, 0x81][..1 + usize::from(0x80 <= length)], &[length], contents].concat())
}

/// Takes the next element if it has this tag, and returns its contents.
pub(super) fn take<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (&[found, first], rest) = input.split_first_chunk()?;
    let (length, rest) = match first {
        _ if found != tag => return None,
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let (contents, rest) = rest.split_at_checked(length)?;
    *input = rest;
    Some(contents)
}
