//! A certificate chain with its key, and whether it may replace the one in use.

use super::der::Fields;
use super::identity::provider;
use super::pem;
use super::validity::Validity;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::sync::Arc;

/// A chain whose first certificate matches the key.
#[derive(Debug)]
pub(crate) struct KeyPair {
    key: Arc<CertifiedKey>,
    validities: Vec<Validity>,
}

/// The file at fault, and why.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PairError {
    Chain(String),
    Key(String),
}

impl KeyPair {
    pub(crate) fn parse(chain: &[u8], key: &[u8]) -> Result<Self, PairError> {
        let (chain, validities): (Vec<_>, _) =
            pem::chain(chain).map_err(PairError::Chain)?.into_iter().unzip();
        let key = pem::private_key(key).map_err(PairError::Key)?;
        let completed = fields_of(&chain[0]).complete_key(key.secret_der());
        let certify = |key| CertifiedKey::from_der(chain.clone(), key, &provider());
        let key = certify(key).or_else(|error| {
            completed.and_then(|it| certify(PrivateKeyDer::Sec1(it.into())).ok()).ok_or(error)
        });
        Ok(Self { key: Arc::new(key.map_err(describe)?), validities })
    }

    pub(super) fn resolver(&self) -> Arc<SingleCertAndKey> {
        Arc::new(Arc::clone(&self.key).into())
    }

    /// Those of all certificates in the chain.
    pub(crate) fn validities(&self) -> impl Iterator<Item = Validity> {
        self.validities.iter().copied()
    }

    /// Why clients that accept the old pair would reject this one.
    pub(crate) fn regression_from(&self, old: &Self, now: u64) -> Option<String> {
        let lacks_issuer = || {
            let leaf = fields_of(&self.key.cert[0]);
            let is_issuer = |it: Fields<'_>| it.subject == leaf.issuer && it.subject != it.issuer;
            // A longer chain may end at another root, but a leaf alone has lost its intermediate.
            let was_sent = self.key.cert.len() == 1 && old.key.cert[1..].iter().map(fields_of).any(is_issuer);
            was_sent.then(|| "it lacks the intermediate certificate that the previous chain had".to_owned())
        };
        self.fault(now).or_else(lacks_issuer).filter(|_| old.fault(now).is_none())
    }

    fn fault(&self, now: u64) -> Option<String> {
        if let Some((index, validity)) = self.validities().enumerate().find(|(_, it)| !it.contains(now)) {
            return validity.problem_at(index, now);
        }
        let (chain, issuer) = (&self.key.cert, fields_of(&self.key.cert[0]).issuer);
        (1 < chain.len() && chain.iter().all(|it| fields_of(it).subject != issuer))
            .then(|| "none of the other certificates has issued the first".to_owned())
    }
}

fn fields_of<'a>(certificate: &'a CertificateDer<'_>) -> Fields<'a> {
    Fields::of(certificate).expect("its validity was read")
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
            "unsupported key; allowed: RSA of 2,048 to 4,096 bits, ECDSA P-256 or P-384, and Ed25519"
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
        expect_test::expect![[r#""#]]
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
        let leaf = params("node", 2100).signed_by(&key, &issuer).unwrap().pem();
        let with = |rest: &str| {
            KeyPair::parse((leaf.clone() + rest).as_bytes(), key.serialize_pem().as_bytes()).unwrap()
        };
        let verdicts = [
            issuer.pem() + &root.pem(),
            middle("middle", 2001).pem(),
            middle("other", 2100).pem(),
            String::new(),
        ]
        .map(|rest| format!("{:?}\n", with(&rest).regression_from(&with(&issuer.pem()), 1 << 30)));
        expect_test::expect![[r#""#]].assert_eq(&verdicts.concat());
    }
}
