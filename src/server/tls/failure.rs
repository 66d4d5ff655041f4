//! Why a TLS connection has failed, in words that tell an operator what to change.

use rustls::{AlertDescription, CertificateError, Error};
use std::fmt;
use violet_startup::tls::validity::date;

/// The end of a TLS connection.
#[derive(Debug)]
pub(crate) enum Failure {
    Protocol(Error),
    /// The client has exceeded the limit on input that is not application data.
    TooLarge,
}

impl Failure {
    /// Whether either side has refused the other's certificate.
    pub(crate) fn concerns_certificate(&self) -> bool {
        match self {
            Self::Protocol(Error::InvalidCertificate(_) | Error::NoCertificatesPresented) => true,
            Self::Protocol(Error::AlertReceived(alert)) => rejection(*alert).is_some(),
            Self::Protocol(_) | Self::TooLarge => false,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Protocol(error) = self else { return f.write_str("its handshake is too large") };
        match error {
            Error::NoCertificatesPresented => {
                f.write_str("it sent no certificate, but tls-client-ca-file requires one")
            }
            Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
                write!(f, "its certificate expired at {}", date(not_after.as_secs()))
            }
            Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
                write!(f, "its certificate is not valid before {}", date(not_before.as_secs()))
            }
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                f.write_str("its certificate was not issued by a CA in tls-client-ca-file")
            }
            Error::InvalidCertificate(CertificateError::BadSignature) => f.write_str(
                "its key does not match its certificate, or another CA of the same name issued that",
            ),
            // `rustls` passes on these errors of its verifier without a type of its own.
Error::InvalidCertificate(CertificateError::Other(why)) => match why.to_string().as_str() {
"UnsupportedCertVersion" => f.write_str("its certificate is X.509 version 1; issue it with an extension, such as basicConstraints=CA:FALSE"),
"CaUsedAsEndEntity" => f.write_str("its certificate is a CA's, as self-signed ones often are; issue one with basicConstraints=CA:FALSE"),
why => write!(f, "its certificate is invalid: {why}"),
},
Error::InvalidCertificate(why) => write!(f, "its certificate is invalid: {why}"),
            Error::AlertReceived(alert) => match rejection(*alert) {
                Some(why) => write!(f, "it rejected this node's certificate: {why}"),
                None => write!(f, "it sent the alert {alert:?}"),
            },
            Error::DecryptError => f.write_str("a record cannot be decrypted: it was altered or replayed"),
            Error::PeerIncompatible(why) => {
                write!(f, "it shares no TLS version or algorithm with this node ({why:?})")
            }
            error => error.fmt(f),
        }
    }
}

/// What a client's alert says about this node's certificate.
fn rejection(alert: AlertDescription) -> Option<&'static str> {
    match alert {
        AlertDescription::CertificateExpired => Some("expired or not yet valid"),
        AlertDescription::UnknownCA => Some("unknown CA"),
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => Some("check the host name, the CA and the expiry"),
        _ => None,
    }
}
