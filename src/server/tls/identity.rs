//! Builds the TLS configurations of both ports from the texts of PEM files.
//!
//! Sessions are not resumed, so a node keeps nothing about past clients, and a changed CA applies to every new connection.

use super::validity::Validity;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;

/// This node's certificate and key, and the CAs of its clients.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) memcached: Arc<ServerConfig>,
    /// It admits clients without a certificate, which may then ask for health checks.
    pub(crate) admin: Arc<ServerConfig>,
    /// That of the first certificate in the chain.
    pub(crate) validity: Validity,
}

/// The file at fault, and why.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum IdentityError {
    Chain(String),
    Key(String),
    ClientCas(String),
}

impl Identity {
    pub(crate) fn parse(chain: &str, key: &str, client_cas: Option<&str>) -> Result<Self, IdentityError> {
        let chain = certificates(chain).map_err(IdentityError::Chain)?;
        let validity = Validity::of(&chain[0]).expect("`certificates` has checked each");
        let key = private_key(key).map_err(IdentityError::Key)?;
        let roots = client_cas.map(roots).transpose().map_err(IdentityError::ClientCas)?;
        let provider = provider();
        let config = |requires_certificate: bool| {
            let verifier: Arc<dyn ClientCertVerifier> = match &roots {
                None => WebPkiClientVerifier::no_client_auth(),
                Some(roots) => {
                    let builder =
                        WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(&provider));
                    let builder =
                        if requires_certificate { builder } else { builder.allow_unauthenticated() };
                    builder.build().map_err(|error| IdentityError::ClientCas(error.to_string()))?
                }
            };
            let mut config = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_safe_default_protocol_versions()
                .expect("ring supports the default versions")
                .with_client_cert_verifier(verifier)
                .with_single_cert(chain.clone(), key.clone_key())
                .map_err(pair_error)?;
            (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
            Ok(Arc::new(config))
        };
        Ok(Self { memcached: config(true)?, admin: config(false)?, validity })
    }
}

/// The configuration of a client of the admin port, with its own chain and key if it has them.
pub(crate) fn client_config(
    cas: &str,
    identity: Option<(String, String)>,
) -> Result<ClientConfig, IdentityError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(roots(cas).map_err(IdentityError::ClientCas)?);
    let Some((chain, key)) = identity else { return Ok(builder.with_no_client_auth()) };
    let chain = certificates(&chain).map_err(IdentityError::Chain)?;
    builder.with_client_auth_cert(chain, private_key(&key).map_err(IdentityError::Key)?).map_err(pair_error)
}

#[allow(deprecated, reason = "ring lacks post-quantum key exchange, but builds with a C compiler alone")]
pub(super) fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn pair_error(error: rustls::Error) -> IdentityError {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            IdentityError::Key("this key does not match the first certificate in tls-cert-file".to_owned())
        }
        rustls::Error::InvalidCertificate(why) => IdentityError::Chain(format!(
            "the first certificate is unusable ({why}); it must be X.509 version 3, with a subjectAltName"
        )),
        _ => IdentityError::Key(
            "unsupported key; allowed: RSA of 2,048 to 4,096 bits, ECDSA P-256 or P-384, and Ed25519"
                .to_owned(),
        ),
    }
}

/// The PEM parser rejects indented lines, as a file has that was pasted from YAML.
fn trimmed(text: &str) -> String {
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

/// At least one certificate.
fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(trimmed(text).as_bytes()).collect();
    let found = found.map_err(|error| describe(&error))?;
    match found.iter().position(|certificate| Validity::of(certificate).is_none()) {
        _ if found.is_empty() => Err("has no PEM certificate (BEGIN CERTIFICATE)".to_owned()),
        Some(index) => Err(format!("certificate {} is malformed", index + 1)),
        None => Ok(found),
    }
}

fn private_key(text: &str) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(trimmed(text).as_bytes()).map_err(|error| match error {
        _ if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") => {
            "the key is encrypted; decrypt it with openssl pkey".to_owned()
        }
        pem::Error::NoItemsFound => "has no PEM private key (BEGIN PRIVATE KEY)".to_owned(),
        error => describe(&error),
    })
}

fn roots(text: &str) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for (number, certificate) in (1..).zip(certificates(text)?) {
        roots.add(certificate).map_err(|error| format!("certificate {number} is unusable: {error}"))?;
    }
    Ok(Arc::new(roots))
}

/// The parser's own messages may quote the file, which may hold a key.
fn describe(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => "a PEM section has no END line; the file may be truncated",
        _ => "a PEM section is malformed",
    }
    .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_files_are_read_or_refused_with_the_cause() {
        let pair = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (own, other) = (pair(), pair());
        let (chain, key) = (own.cert.pem(), own.signing_key.serialize_pem());
        let both = format!("subject=a\n\n{key}{chain}").replace('\n', " \n  ");
        let results = [
            (&chain[..], &key[..], None),
            (&both, &both, Some(&both[..])),
            (&chain, &other.signing_key.serialize_pem(), None),
            (&key, &chain, None),
            (&chain, &chain, None),
            (&chain[..chain.len() / 2], &key, None),
            (&key.replace("PRIVATE KEY", "CERTIFICATE"), &key, None),
            (&chain, &key.replace("PRIVATE", "ENCRYPTED PRIVATE"), None),
            (&chain, &key, Some("")),
        ]
        .map(|(chain, key, cas)| format!("{:?}\n", Identity::parse(chain, key, cas).err()));
        expect_test::expect![[r#"
            None
            None
            Some(Key("this key does not match the first certificate in tls-cert-file"))
            Some(Chain("has no PEM certificate (BEGIN CERTIFICATE)"))
            Some(Key("has no PEM private key (BEGIN PRIVATE KEY)"))
            Some(Chain("a PEM section has no END line; the file may be truncated"))
            Some(Chain("certificate 1 is malformed"))
            Some(Key("the key is encrypted; decrypt it with openssl pkey"))
            Some(ClientCas("has no PEM certificate (BEGIN CERTIFICATE)"))
        "#]]
        .assert_eq(&results.concat());
    }
}
