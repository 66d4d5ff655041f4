//! Builds the TLS configurations of both ports.
//!
//! Sessions are not resumed, so a node keeps nothing about past clients, and a changed CA applies to every new connection.

use super::validity::Validity;
use super::{KeyPair, pem};
use rustls::pki_types::TrustAnchor;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;

/// This node's certificate and key, and the CAs of its clients.
#[derive(Debug)]
pub struct Identity {
    /// With CAs, it requires a client certificate.
    pub memcached: Arc<ServerConfig>,
    /// It admits clients without a certificate, which may then ask for health checks.
    pub admin: Arc<ServerConfig>,
    /// The Unix time at which one of the CAs has expired. `rustls` ignores their dates.
    pub outdated_at: u64,
}

/// The usable CAs of a file. Without any, no certificate is accepted.
#[derive(Debug)]
pub struct ClientCas(Vec<(TrustAnchor<'static>, Validity)>);

impl Identity {
    /// The configurations for this key pair and these CAs, at this Unix time.
    pub fn new(pair: &KeyPair, cas: Option<&ClientCas>, now: u64) -> Self {
        let config = |requires_certificate: bool| {
            let verifier = cas.map_or_else(WebPkiClientVerifier::no_client_auth, |cas| {
                cas.verifier(requires_certificate, now)
            });
            let mut config = ServerConfig::builder_with_provider(provider())
                .with_safe_default_protocol_versions()
                .expect("ring supports the default versions")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(pair.resolver());
            (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
            Arc::new(config)
        };
        let ends = cas.into_iter().flat_map(ClientCas::validities).map(|it| it.not_after + 1);
        Self {
            memcached: config(true),
            admin: config(false),
            outdated_at: ends.filter(|end| now < *end).min().unwrap_or(u64::MAX),
        }
    }
}

impl ClientCas {
    /// Parses a PEM file of CA certificates. Returns the usable ones, and the first error if there is one.
    pub fn parse(bytes: &[u8]) -> (Self, Option<String>) {
        let (mut store, mut validities, mut fault) = (RootCertStore::empty(), Vec::new(), None);
        for (number, parsed) in (1..).zip(pem::certificates(bytes)) {
            let add = |(der, validity)| {
                store
                    .add(der)
                    .map(|()| validities.push(validity))
                    .map_err(|error| format!("certificate {number} is unusable: {error}"))
            };
            fault = fault.or(parsed.and_then(add).err());
        }
        (Self(store.roots.into_iter().zip(validities).collect()), fault)
    }

    /// The validity period of each CA.
    pub fn validities(&self) -> impl Iterator<Item = Validity> {
        self.0.iter().map(|(_, validity)| *validity)
    }

    fn verifier(&self, requires_certificate: bool, now: u64) -> Arc<dyn ClientCertVerifier> {
        let mut store: RootCertStore =
            self.0.iter().filter(|(_, it)| now <= it.not_after).map(|(ca, _)| ca.clone()).collect();
        let hints = store.subjects();
        // `rustls` needs at least one CA. This one has no key, so it verifies nothing.
        store.roots.push(TrustAnchor {
            subject: Vec::new().into(),
            subject_public_key_info: Vec::new().into(),
            name_constraints: None,
        });
        let builder = WebPkiClientVerifier::builder_with_provider(store.into(), provider())
            .clear_root_hint_subjects()
            .add_root_hint_subjects(hints);
        if requires_certificate { builder } else { builder.allow_unauthenticated() }
            .build()
            .expect("there is a CA")
    }
}

/// The configuration of a client of the admin port, or what is wrong with its CAs.
pub fn client_config(cas: &[u8], pair: Option<KeyPair>) -> Result<ClientConfig, String> {
    let mut store = RootCertStore::empty();
    pem::chain(cas)?
        .into_iter()
        .try_for_each(|(der, _)| store.add(der))
        .map_err(|error| error.to_string())?;
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .with_root_certificates(store);
    Ok(match pair {
        Some(pair) => builder.with_client_cert_resolver(pair.resolver()),
        None => builder.with_no_client_auth(),
    })
}

#[allow(deprecated, reason = "ring lacks post-quantum key exchange, but builds with a C compiler alone")]
/// The one crypto provider.
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
