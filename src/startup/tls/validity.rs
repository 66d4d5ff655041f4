//! Reads the validity period of an X.509 certificate (RFC 5280, 4.1), which `rustls` checks only for the other side.
//!
//! The result serves warnings and reloads, and takes an expired CA out of use.

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode as _, Tag, Tagged as _};
use std::time::{Duration, UNIX_EPOCH};

/// A certificate that expires within this time is reported, unless more than a quarter of its lifetime remains.
const WARNING_SECONDS: u64 = 14 * 24 * 3_600;
/// The end of the year 9999.
const UNIX_SECONDS_MAX: u64 = 253_402_300_799;

/// The fields of a certificate that the node reads. It decodes no others, because legal certificates exceed the limits of parsers.
pub(super) struct Certificate<'a> {
    pub(super) issuer: &'a [u8],
    validity: AnyRef<'a>,
    pub(super) subject: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// `None` if it is malformed.
    pub(super) fn from_der(certificate: &'a [u8]) -> Option<Self> {
        let [signed, _algorithm, _signature] =
            Vec::<AnyRef<'_>>::from_der(certificate).ok()?.try_into().ok()?;
        let fields: Vec<AnyRef<'_>> = signed.decode_as().ok()?;
        let has_version = fields.first()?.tag().is_context_specific();
        let [_serial, _algorithm, issuer, validity, subject, _key, ..] = fields[usize::from(has_version)..]
        else {
            return None;
        };
        Some(Self { issuer: issuer.value(), validity, subject: subject.value() })
    }
}

/// The Unix time of a date, or 0 for one before 1970, which `der` cannot represent.
fn unix_seconds(time: AnyRef<'_>) -> Option<u64> {
    let since_epoch = match (time.tag(), time.value()) {
        (Tag::UtcTime, [b'5' | b'6', .., b'Z']) => Duration::ZERO,
        (Tag::GeneralizedTime, text @ [b'0' | b'1', .., b'Z']) if text < b"1970".as_slice() => Duration::ZERO,
        (Tag::UtcTime, _) => time.decode_as::<UtcTime>().ok()?.to_unix_duration(),
        _ => time.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    Some(since_epoch.as_secs())
}

/// The first and the last second of a certificate, in Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    not_before: u64,
    /// The last second.
    pub not_after: u64,
}

impl Validity {
    /// The validity period of a DER certificate; `None` if it is malformed.
    #[must_use]
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let times: Vec<AnyRef<'_>> = Certificate::from_der(certificate)?.validity.decode_as().ok()?;
        let [not_before, not_after] = times.try_into().ok()?;
        Some(Self { not_before: unix_seconds(not_before)?, not_after: unix_seconds(not_after)? })
    }

    /// Whether clients accept the certificate at this Unix time.
    #[must_use]
    pub fn contains(&self, now: u64) -> bool {
        self.not_before <= now && now <= self.not_after
    }

    /// The [problem](Self::problem) of the certificate at this position in its file.
    pub fn problem_at(&self, index: usize, now: u64) -> Option<String> {
        self.problem(now)
            .map(|problem| if index == 0 { problem } else { format!("section {}: {problem}", index + 1) })
    }

    /// A message if, at this Unix time, the certificate has expired, expires soon or is not yet valid.
    #[must_use]
    pub fn problem(&self, now: u64) -> Option<String> {
        let lead = WARNING_SECONDS.min(self.not_after.saturating_sub(self.not_before) / 4);
        if self.not_after < now {
            Some(format!("the certificate expired at {}", date(self.not_after)))
        } else if now < self.not_before {
            Some(format!("the certificate is not valid before {}", date(self.not_before)))
        } else {
            (self.not_after - now < lead)
                .then(|| format!("the certificate expires soon, at {}", date(self.not_after)))
        }
    }
}

/// A Unix time as in RFC 3339.
pub fn date(seconds: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds.min(UNIX_SECONDS_MAX)))
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_before_1970_is_the_epoch() {
        let key = rcgen::KeyPair::generate().unwrap();
        for (year, expected) in [(1900, 0), (1969, 0), (1971, 365 * 86_400)] {
            let mut certificate = rcgen::CertificateParams::default();
            certificate.not_before = rcgen::date_time_ymd(year, 1, 1);
            let validity = Validity::of(certificate.self_signed(&key).unwrap().der()).unwrap();
            assert_eq!(validity.not_before, expected);
        }
    }

    #[test]
    fn the_warning_comes_two_weeks_or_a_quarter_of_the_lifetime_ahead() {
        let problem = |last_day: u64, day: u64| {
            let validity = Validity { not_before: 86_400, not_after: last_day * 86_400 };
            validity.problem(day * 86_400).unwrap_or_default()
        };
        assert_eq!([problem(91, 1), problem(91, 77), problem(9, 7)], [""; 3]);
        assert_eq!(problem(91, 78), "the certificate expires soon, at 1970-04-02T00:00:00Z");
        assert_eq!(problem(9, 8), "the certificate expires soon, at 1970-01-10T00:00:00Z");
        assert_eq!(problem(9, 10), "the certificate expired at 1970-01-10T00:00:00Z");
        assert_eq!(problem(9, 0), "the certificate is not valid before 1970-01-02T00:00:00Z");
    }
}
