//! Reads PEM files as people produce them: joined by `cat`, indented, or with text in any encoding between the sections.
//!
//! Invariant: every `BEGIN CERTIFICATE` line yields a certificate or an error, and no error quotes the file, which may hold a key.

use super::der;
use super::validity::Validity;
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use violet_cli_support::text;

const BEGIN: &str = "\n-----BEGIN CERTIFICATE-----";

pub(super) type Certificate = (CertificateDer<'static>, Validity);

/// The text of a file, with a replacement character for each undecodable byte.
pub(crate) fn text_of(bytes: &[u8]) -> String {
    text::decode(bytes.to_vec()).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned())
}

/// A file's lines without comments and indentation, each after a newline.
fn lines_of(bytes: &[u8]) -> String {
    let text = text_of(bytes).replace('\u{feff}', "");
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let text: String = lines.flat_map(|line| ["\n", line]).collect();
    // Without a final newline, the next file starts on an END line.
    ["CERTIFICATE-----", "KEY-----", "PARAMETERS-----"]
        .iter()
        .fold(text, |text, end| text.replace(end, &format!("{end}\n")))
}

/// Each certificate, or why it is unusable. Only a file of blank lines and comments has neither.
pub(super) fn certificates(bytes: &[u8]) -> Vec<Result<Certificate, String>> {
    let text = lines_of(bytes);
    if !text.is_empty() && !text.contains(BEGIN) {
        return vec![Err(none_in(bytes))];
    }
    let parse = |(number, rest): (usize, &str)| {
        let der = CertificateDer::from_pem_slice(format!("{BEGIN}{rest}\n").as_bytes())
            .map_err(|error| describe(&error))?;
        let validity = Validity::of(&der).ok_or_else(|| format!("certificate {number} is malformed"))?;
        Ok((der, validity))
    };
    text.split(BEGIN).enumerate().skip(1).map(parse).collect()
}

/// Parses all certificates of a file. Fails if there is none or any is unusable.
pub(super) fn chain(bytes: &[u8]) -> Result<Vec<Certificate>, String> {
    let chain: Vec<_> = certificates(bytes).into_iter().collect::<Result<_, _>>()?;
    if chain.is_empty() { Err(none_in(bytes)) } else { Ok(chain) }
}

fn none_in(bytes: &[u8]) -> String {
    if der::is_binary(bytes) {
        not_pem("x509")
    } else {
        "has no PEM certificate (BEGIN CERTIFICATE)".to_owned()
    }
}

fn not_pem(command: &str) -> String {
    format!(
        "is DER or PKCS#12, not PEM; convert it with openssl {command} -inform der, or openssl pkcs12 -nodes"
    )
}

pub(super) fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = lines_of(bytes);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") => {
            "the key is encrypted; decrypt it with openssl pkey".to_owned()
        }
        _ if der::is_binary(bytes) => not_pem("pkey"),
        Error::NoItemsFound => "has no PEM private key (BEGIN PRIVATE KEY)".to_owned(),
        error => describe(&error),
    })
}

fn describe(error: &Error) -> String {
    match error {
        Error::MissingSectionEnd { .. } => "a PEM section has no END line; the file may be truncated",
        _ => "a PEM section is malformed",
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
        for between in [
            &b""[..],
            b"\r\n",
            b"\xef\xbb\xbf",
            b"\n\xef\xbb\xbf",
            b"Bag Attributes\n  friendlyName: M\xfcller\n",
        ] {
            assert_eq!(
                parsed(&[one.trim().as_bytes(), between, one.as_bytes()].concat()),
                [true; 2],
                "{between:?}"
            );
        }
        assert_eq!(parsed(format!("{}\n{one}", &one[..99]).as_bytes()), [false, true]);
        assert!(parsed(format!("#{}", one.replace('\n', "\n#")).as_bytes()).is_empty());
    }
}
