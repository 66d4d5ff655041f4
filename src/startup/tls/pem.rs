//! Reads PEM files, and explains why one is unusable.
//!
//! Invariant: no certificate outside a comment is skipped without an error, and no error quotes the file, which may hold a key.

use super::validity::Validity;
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use violet_cli_support::text;

const MISPLACED: &str = "a PEM section is indented or shares a line; put each BEGIN and END line at the start of a line of its own";

pub(super) type Certificate = (CertificateDer<'static>, Validity);

/// Each certificate, or why it is unusable. Only a file of blank lines and comments has neither.
pub(super) fn certificates(bytes: &[u8]) -> Vec<Result<Certificate, String>> {
    let text = text::decode_lossy(bytes);
    let parse = |(number, der): (usize, Result<CertificateDer<'static>, Error>)| {
        let der = der.map_err(|error| describe(&error))?;
        let validity = Validity::of(&der).ok_or_else(|| format!("certificate {number} is malformed"))?;
        Ok((der, validity))
    };
    let mut all = Vec::from_iter((1..).zip(CertificateDer::pem_slice_iter(text.as_bytes())).map(parse));
    let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    if all.len() < lines().filter(|line| line.contains("BEGIN CERTIFICATE-")).count() {
        all.push(Err(MISPLACED.to_owned()));
    } else if all.is_empty() && lines().next().is_some() {
        all.push(Err(none_in(bytes)));
    }
    all
}

/// Parses all certificates of a file. Fails if there is none or any is unusable.
pub(super) fn chain(bytes: &[u8]) -> Result<Vec<Certificate>, String> {
    let chain: Vec<_> = certificates(bytes).into_iter().collect::<Result<_, _>>()?;
    if chain.is_empty() { Err(none_in(bytes)) } else { Ok(chain) }
}

fn none_in(bytes: &[u8]) -> String {
    if is_binary(bytes) { not_pem("x509") } else { "has no PEM certificate (BEGIN CERTIFICATE)".to_owned() }
}

/// Whether a file starts with an ASN.1 sequence, as a certificate, a key or a PKCS#12 bundle does.
fn is_binary(bytes: &[u8]) -> bool {
    bytes.starts_with(b"0") && !bytes.is_ascii()
}

fn not_pem(command: &str) -> String {
    format!(
        "is DER or PKCS#12, not PEM; convert it with openssl {command} -inform der, or openssl pkcs12 -nodes"
    )
}

pub(super) fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = text::decode_lossy(bytes);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") => {
            "the key is encrypted; decrypt it with openssl pkey".to_owned()
        }
        _ if is_binary(bytes) => not_pem("pkey"),
        Error::NoItemsFound if text.contains("PRIVATE KEY-") && !text.contains("OPENSSH") => {
            MISPLACED.to_owned()
        }
        Error::NoItemsFound => "has no PEM private key (BEGIN PRIVATE KEY)".to_owned(),
        error => describe(&error),
    })
}

fn describe(error: &Error) -> String {
    match error {
        Error::MissingSectionEnd { .. } => "a PEM section has no END line; the file may be truncated",
        _ => "a PEM section is malformed, or shares a line with another",
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_section_of_joined_files_is_lost() {
        let one = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap().cert.pem();
        let parsed = |bytes: &[u8]| Vec::from_iter(certificates(bytes).iter().map(Result::is_ok));
        for between in [&b"\n"[..], b"\r\n", b"\nBag Attributes\n  friendlyName: M\xfcller\n"] {
            assert_eq!(
                parsed(&[one.trim().as_bytes(), between, one.as_bytes()].concat()),
                [true; 2],
                "{between:?}"
            );
        }
        let indented = format!("\n  {}", one.replace('\n', "\n  "));
        for rest in [one.clone(), format!("\n\u{feff}{one}"), indented, format!("\n{}", &one[..99])] {
            assert!(parsed(format!("{}{rest}", one.trim()).as_bytes()).contains(&false), "{rest}");
        }
        assert!(parsed(format!("#{}", one.replace('\n', "\n#")).as_bytes()).is_empty());
    }
}
