//! A certificate chain with its key, and whether it may replace the one in use.

use super::identity::provider;
use super::pem;
use super::validity::{Certificate, Validity};
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::sync::Arc;

/// A chain whose first certificate matches the key.
#[derive(Debug)]
pub struct KeyPair {
    key: Arc<CertifiedKey>,
    validities: Vec<Validity>,
    is_unlinked: bool,
}

/// The file at fault, and why.
#[derive(Debug, PartialEq, Eq)]
pub enum PairError {
    /// The certificate file.
    Chain(String),
    /// The key file.
    Key(String),
}

impl KeyPair {
    /// Parses the two PEM files, and checks that they belong together.
    pub fn parse(chain: &[u8], key: &[u8]) -> Result<Self, PairError> {
        let (chain, validities): (Vec<_>, _) =
            pem::chain(chain).map_err(PairError::Chain)?.into_iter().unzip();
        let key = pem::private_key(key).map_err(PairError::Key)?;
        let is_unlinked =
            1 < chain.len() && !chain.iter().any(|it| names_of(it).subject == names_of(&chain[0]).issuer);
        let key = CertifiedKey::from_der(chain, key, &provider());
        Ok(Self { key: Arc::new(key.map_err(describe)?), validities, is_unlinked })
    }

    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(Arc::clone(&self.key).into())
    }

    /// The validity periods of all certificates in the chain.
    pub fn validities(&self) -> impl Iterator<Item = Validity> {
        self.validities.iter().copied()
    }

    /// Why clients that accept the old pair would reject this one.
    pub fn regression_from(&self, old: &Self, now: u64) -> Option<String> {
        let lacks_issuer = || {
            let leaf = names_of(&self.key.cert[0]);
            let earlier = || old.key.cert[1..].iter().map(names_of);
            let intermediates = || earlier().filter(|it| it.subject != it.issuer);
            let is_under_root = earlier().any(|it| it.issuer == leaf.issuer)
                && intermediates().all(|it| it.subject != leaf.issuer);
            // A longer chain may end at another root, but a leaf alone has most likely lost its intermediate.
            let is_alone = self.key.cert.len() == 1 && leaf.subject != leaf.issuer && !is_under_root;
            (is_alone && intermediates().next().is_some()).then(|| "it lacks an intermediate certificate, unlike the previous chain; append the certificate of its issuer".to_owned())
        };
        self.fault(now).or_else(lacks_issuer).filter(|_| old.fault(now).is_none())
    }

    fn fault(&self, now: u64) -> Option<String> {
        if let Some((index, validity)) = self.validities().enumerate().find(|(_, it)| !it.contains(now)) {
            return validity.problem_at(index, now);
        }
        self.broken_link()
    }

    /// A message if the chain has several certificates, but none of them has issued the first.
    pub fn broken_link(&self) -> Option<String> {
        self.is_unlinked.then(|| "none of the other certificates has issued the first".to_owned())
    }
}

fn names_of<'a>(der: &'a CertificateDer<'_>) -> Certificate<'a> {
    Certificate::from_der(der).expect("its validity was read")
}

fn describe(error: rustls::Error) -> PairError {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            PairError::Key("this key does not match the first certificate in tls-cert-file".to_owned())
        }
        rustls::Error::InvalidCertificate(_) => PairError::Chain(
            "the first certificate is unusable; it must be X.509 version 3, with a subjectAltName".to_owned(),
        ),
        _ => PairError::Key(
            "unsupported key; allowed: RSA of 2,048 to 4,096 bits, ECDSA P-256 or P-384, and Ed25519. \
             An ECDSA key must include its public key, which Java's keytool omits"
                .to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use rcgen::{CertificateParams, CertifiedIssuer, DnType};

    #[test]
    fn files_are_read_or_refused_with_the_cause() {
        let pair = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (own, other) = (pair(), pair());
        let (chain, key, der) =
            (own.cert.pem(), own.signing_key.serialize_pem(), own.signing_key.serialize_der());
        let both = format!("subject=a\n\n{key}{chain}").replace('\n', " \n  ");
        // The version, the algorithm and the scalar, with new lengths.
        let bare = [&[0x30, 0x41], &der[3..27], &[0x04, 0x27, 0x30, 0x25], &der[31..68]].concat();
        let lines = Vec::from_iter(key.lines());
        let without_point = [lines[0], &BASE64_STANDARD.encode(bare), lines[lines.len() - 1]].join("\n");
        let show = |chain: &[u8], key: &[u8]| format!("{:?}\n", KeyPair::parse(chain, key).err());
        let results = [
            (&chain[..], &key[..]),
            (&both, &both),
            (&chain, &without_point),
            (&chain, &other.signing_key.serialize_pem()),
            (&key, &chain),
            (&chain, &chain),
            (&chain[..chain.len() / 2], &key),
            (&key.replace("PRIVATE KEY", "CERTIFICATE"), &key),
            (&chain, &key.replace("PRIVATE", "ENCRYPTED PRIVATE")),
        ]
        .map(|(chain, key)| show(chain.as_bytes(), key.as_bytes()));
        expect_test::expect![[r#"
            None
            Some(Chain("a PEM section is indented or shares a line; put each BEGIN and END line at the start of a line of its own"))
            Some(Key("unsupported key; allowed: RSA of 2,048 to 4,096 bits, ECDSA P-256 or P-384, and Ed25519. An ECDSA key must include its public key, which Java's keytool omits"))
            Some(Key("this key does not match the first certificate in tls-cert-file"))
            Some(Chain("has no PEM certificate (BEGIN CERTIFICATE)"))
            Some(Key("has no PEM private key (BEGIN PRIVATE KEY)"))
            Some(Chain("a PEM section has no END line; the file may be truncated"))
            Some(Chain("certificate 1 is malformed"))
            Some(Key("the key is encrypted; decrypt it with openssl pkey"))
            Some(Chain("is DER or PKCS#12, not PEM; convert it with openssl x509 -inform der, or openssl pkcs12 -nodes"))
            Some(Key("is DER or PKCS#12, not PEM; convert it with openssl pkey -inform der, or openssl pkcs12 -nodes"))
        "#]]
            .assert_eq(&(results.concat() + &show(own.cert.der(), &der) + &show(chain.as_bytes(), &der)));
    }

    #[test]
    fn a_broken_chain_does_not_replace_a_working_one() {
        let params = |name: &str, until| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_after = rcgen::date_time_ymd(until, 1, 1);
            params
        };
        let new_key = || rcgen::KeyPair::generate().unwrap();
        let (root, key) = (CertifiedIssuer::self_signed(params("root", 2100), new_key()).unwrap(), new_key());
        let middle = |name, until| CertifiedIssuer::signed_by(params(name, until), new_key(), &root).unwrap();
        let issuer = middle("middle", 2100);
        let pair = |issuer: &CertifiedIssuer<'_, rcgen::KeyPair>, rest: &str| {
            let leaf = params("node", 2100).signed_by(&key, issuer).unwrap().pem();
            KeyPair::parse((leaf + rest).as_bytes(), key.serialize_pem().as_bytes()).unwrap()
        };
        let (old, other) = (pair(&issuer, &issuer.pem()), middle("other", 2100));
        for (new, expected) in [
            (pair(&issuer, &(issuer.pem() + &root.pem())), "None"),
            (pair(&other, &other.pem()), "None"),
            (pair(&root, ""), "None"),
            (pair(&issuer, &middle("middle", 2001).pem()), "section 2: the certificate expired"),
            (pair(&issuer, &other.pem()), "has issued the first"),
            (pair(&issuer, ""), "lacks an intermediate"),
            (pair(&other, ""), "lacks an intermediate"),
        ] {
            let verdict = format!("{:?}", new.regression_from(&old, 1 << 30));
            assert!(verdict.contains(expected), "{verdict} lacks {expected}");
        }
    }
}
