//! Conflicts between the settings that protect the memcached and admin ports. See docs/tls.md.
//!
//! Invariant: a node does not start if one of these settings would have no effect, or if the memcached port would bypass
//! the client key. Every other way around a port's authentication is a warning.

use super::{ClientEncryption, Config, TlsMode};

/// An unsupported combination of settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum PortConflict {
    #[error("{0} needs {1}")]
    Needs(&'static str, &'static str),
    #[error(
        "memcached: the port would bypass client-key-file; set memcached-auth-file, or memcached-tls=require with \
         tls-client-ca-file"
    )]
    ClientKey,
    #[error("memcached: the port would bypass client-encryption=require; set memcached-tls=require")]
    ClientEncryption,
    #[error(
        "{port}-tls: with accept, plaintext clients would bypass tls-client-ca-file; use require, or set {login}"
    )]
    ClientCa { port: &'static str, login: &'static str },
}

impl Config {
    /// Checks the settings of TLS, the memcached login and the metrics token.
    ///
    /// # Errors
    /// The first conflict.
    pub fn check_ports(&self) -> Result<(), PortConflict> {
        use PortConflict::{ClientCa, Needs};
        let (memcached_tls, admin_tls) = (self.memcached_tls != TlsMode::Off, self.admin_tls != TlsMode::Off);
        let (has_cert, has_key) = (self.tls_cert_file.is_some(), self.tls_key_file.is_some());
        let (has_ca, has_port) = (self.tls_client_ca_file.is_some(), self.memcached.is_some());
        let (has_login, has_token) = (self.memcached_auth_file.is_some(), self.admin_token_file.is_some());
        let requires_encryption = self.client_encryption == ClientEncryption::Require;
        let conflicts = [
            (has_cert && !has_key, Needs("tls-cert-file", "tls-key-file")),
            (has_key && !has_cert, Needs("tls-key-file", "tls-cert-file")),
            (memcached_tls && !has_cert, Needs("memcached-tls", "tls-cert-file and tls-key-file")),
            (admin_tls && !has_cert, Needs("admin-tls", "tls-cert-file and tls-key-file")),
            (has_ca && !has_cert, Needs("tls-client-ca-file", "tls-cert-file and tls-key-file")),
            (has_cert && !memcached_tls && !admin_tls, Needs("tls-cert-file", "memcached-tls or admin-tls")),
            (memcached_tls && !has_port, Needs("memcached-tls", "memcached")),
            (admin_tls && self.admin.is_none(), Needs("admin-tls", "admin")),
            (has_login && !has_port, Needs("memcached-auth-file", "memcached")),
            (
                self.memcached_read_only_auth_file.is_some() && !has_login,
                Needs("memcached-read-only-auth-file", "memcached-auth-file"),
            ),
            (
                self.metrics_token_file.is_some() && !has_token,
                Needs("metrics-token-file", "admin-token-file"),
            ),
            (
                has_ca && self.memcached_tls == TlsMode::Accept && !has_login,
                ClientCa { port: "memcached", login: "memcached-auth-file" },
            ),
            (
                has_ca && self.admin_tls == TlsMode::Accept && !has_token,
                ClientCa { port: "admin", login: "admin-token-file" },
            ),
            (
                has_port && self.client_key_file.is_some() && !self.authenticates_memcached(),
                PortConflict::ClientKey,
            ),
            (
                has_port && requires_encryption && self.memcached_tls != TlsMode::Require,
                PortConflict::ClientEncryption,
            ),
        ];
        conflicts.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, conflict)| Err(conflict))
    }

    /// Warnings about ports through which a client could bypass another port's authentication.
    pub fn port_warnings(&self) -> impl Iterator<Item = &'static str> {
        let (has_key, has_login) = (self.client_key_file.is_some(), self.memcached_auth_file.is_some());
        let has_admin_ca = self.admin_tls != TlsMode::Off && self.tls_client_ca_file.is_some();
        let is_admin_open = self.admin.is_some() && self.admin_token_file.is_none() && !has_admin_ca;
        let warnings = [
            (
                self.authenticates_memcached() && !has_key,
                "memcached clients authenticate, but native clients can read and change the same items without a credential; set client-key-file",
            ),
            (
                self.authenticates_memcached() && !has_login && has_admin_ca,
                "a certificate for the admin port also opens the memcached port; set memcached-auth-file",
            ),
            (
                (has_key || self.authenticates_memcached()) && is_admin_open,
                "clients authenticate, but any local user can read statistics and profiles from the admin port; set admin-token-file",
            ),
        ];
        warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning))
    }

    /// Whether every memcached client needs a password or a certificate.
    #[must_use]
    pub fn authenticates_memcached(&self) -> bool {
        self.memcached_auth_file.is_some()
            || (self.memcached_tls == TlsMode::Require && self.tls_client_ca_file.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A setting without a value is a file or an address. `pair` stands for the certificate and its key.
    fn check(settings: &str) -> String {
        let settings = settings.replace("pair", "tls-cert-file tls-key-file");
        let flag = |name: &str| {
            let mut given = settings.split(' ').map(|it| it.split_once('=').unwrap_or((it, "127.0.0.1:1")));
            given.find(|(known, _)| *known == name).map(|(_, value)| value.to_owned())
        };
        let config = Config::load(None, |_| None, flag).unwrap();
        config.check_ports().map_or_else(
            |conflict| conflict.to_string(),
            |()| {
                config
                    .port_warnings()
                    .fold("ok".to_owned(), |all, it| all + " " + it.rsplit(' ').next().unwrap())
            },
        )
    }

    #[test]
    fn an_open_port_beside_a_locked_one_names_the_missing_setting() {
        let certificates = "memcached pair tls-client-ca-file memcached-tls=require";
        for (settings, expected) in [
            ("memcached admin admin-token-file", "ok"),
            ("memcached memcached-auth-file", "ok client-key-file"),
            (certificates, "ok client-key-file"),
            (&format!("{certificates} client-key-file admin admin-tls=require"), "ok memcached-auth-file"),
            ("client-key-file admin", "ok admin-token-file"),
            ("memcached memcached-auth-file client-key-file admin admin-token-file", "ok"),
        ] {
            assert_eq!(check(settings), expected, "{settings}");
        }
    }

    #[test]
    fn settings_without_effect_and_bypasses_are_refused() {
        for (settings, expected) in [
            ("memcached admin", "ok"),
            ("tls-cert-file", "tls-cert-file needs tls-key-file"),
            ("tls-key-file", "tls-key-file needs tls-cert-file"),
            ("memcached memcached-tls=accept", "memcached-tls needs tls-cert-file"),
            ("admin admin-tls=require", "admin-tls needs tls-cert-file"),
            ("tls-client-ca-file", "tls-client-ca-file needs tls-cert-file"),
            ("memcached pair", "tls-cert-file needs memcached-tls or admin-tls"),
            ("pair memcached-tls=require", "memcached-tls needs memcached"),
            ("pair admin-tls=require", "admin-tls needs admin"),
            ("memcached-auth-file", "memcached-auth-file needs memcached"),
            ("memcached memcached-read-only-auth-file", "memcached-read-only-auth-file needs"),
            ("admin metrics-token-file", "metrics-token-file needs admin-token-file"),
            ("memcached pair tls-client-ca-file memcached-tls=accept", "memcached-tls: with accept"),
            ("memcached pair tls-client-ca-file memcached-tls=accept memcached-auth-file", "ok"),
            ("admin pair tls-client-ca-file admin-tls=accept", "admin-tls: with accept"),
            ("admin pair tls-client-ca-file admin-tls=accept admin-token-file", "ok"),
            ("memcached client-key-file", "memcached: the port would bypass client-key-file"),
            ("memcached client-key-file pair memcached-tls=require", "memcached: the port would bypass"),
            (
                "memcached client-key-file admin pair tls-client-ca-file admin-tls=require",
                "memcached: the port",
            ),
            ("memcached client-key-file pair memcached-tls=require tls-client-ca-file", "ok"),
            ("memcached client-key-file memcached-auth-file", "ok"),
            ("memcached client-encryption=require pair memcached-tls=accept", "memcached: the port would"),
            ("memcached client-encryption=require pair memcached-tls=require", "ok"),
        ] {
            assert!(check(settings).starts_with(expected), "{settings}: {}", check(settings));
        }
    }
}
