//! Who can reach a node, and what must protect it.
//!
//! Invariant: a client port that is not on loopback serves only whom the operator has named. Each port is judged alone, because
//! a client key does not guard the memcached port, and a login does not guard the service port.

use super::{AdminCommands, Config, TlsMode};
use std::net::SocketAddr;
use violet_cli_support::machine::is_loopback;

/// A client port that would serve every host that reaches it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{address} is not loopback, so any host that reaches this {port} port could read and change all keys; add \
     {prefix}allow-clients=ADDRESS,... to name the clients, {prefix}{credential}=FILE to authenticate them, or \
     {prefix}allow-clients=any to serve everyone"
)]
pub struct OpenPort {
    port: &'static str,
    address: SocketAddr,
    credential: &'static str,
    /// What precedes the name of a setting on the user's command line.
    prefix: &'static str,
}

impl OpenPort {
    /// The same refusal for a command that takes settings with `--set`.
    #[must_use]
    pub fn with_set_flags(self) -> Self {
        Self { prefix: "--set ", ..self }
    }
}

impl Config {
    /// The address at which other machines may reach the service port. A proxy can forward an advertised one to loopback.
    #[must_use]
    pub fn exposed_address(&self) -> Option<SocketAddr> {
        [self.listen, self.address()].into_iter().find(|address| !is_loopback(*address))
    }

    /// Checks that each client port is on loopback, or that `allow-clients` or a credential covers it.
    ///
    /// # Errors
    /// The first port that is open.
    pub fn check_exposure(&self) -> Result<(), OpenPort> {
        let service = self.exposed_address().filter(|_| self.client_key_file.is_none());
        let memcached = self.memcached.filter(|it| !is_loopback(*it) && !self.authenticates_memcached());
        let (port, address, credential) = match (service, memcached) {
            _ if self.allow_clients.is_set() => return Ok(()),
            (Some(address), _) => ("service", address, "client-key-file"),
            (None, Some(address)) => ("memcached", address, "memcached-auth-file"),
            (None, None) => return Ok(()),
        };
        Err(OpenPort { port, address, credential, prefix: "--" })
    }

    /// A setting that makes clients prove a secret. The cluster key overrides all of these, so it must be a secret too.
    #[must_use]
    pub fn client_credential(&self) -> Option<&'static str> {
        // The read-only and the accepted credentials are refused without one of these.
        let settings = [
            ("client-key-file", self.client_key_file.is_some()),
            ("backup-key-file", self.backup_key_file.is_some()),
            ("memcached-auth-file", self.memcached_auth_file.is_some()),
            ("tls-client-ca-file", self.tls_client_ca_file.is_some() && self.memcached_tls != TlsMode::Off),
            ("admin-commands=key", self.admin_commands == AdminCommands::Key),
        ];
        settings.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A setting without a value is a file.
    fn load(settings: &str) -> Config {
        let flag = |name: &str| {
            let mut given = settings.split(' ').map(|it| it.split_once('=').unwrap_or((it, "file")));
            given.find(|(known, _)| *known == name).map(|(_, value)| value.to_owned())
        };
        Config::load(None, |_| None, flag).expect(settings)
    }

    #[test]
    fn each_port_off_loopback_needs_its_own_cover() {
        let (service, memcached) = (Some("service"), Some("memcached"));
        for (settings, expected) in [
            ("memcached=127.0.0.1:2", None),
            ("listen=[::1]:1 memcached=[::ffff:127.0.0.1]:2", None),
            ("listen=10.0.0.1:1", service),
            ("listen=[::ffff:10.0.0.1]:1", service),
            ("listen=0.0.0.0:1 advertise=127.0.0.1:1", service),
            ("listen=[::]:1 advertise=[::1]:1", service),
            ("advertise=10.0.0.1:1", service),
            ("listen=10.0.0.1:1 allow-clients=", service),
            ("listen=10.0.0.1:1 admin-commands=key verify-source=on backup-key-file", service),
            ("listen=10.0.0.1:1 memcached=10.0.0.1:2 memcached-auth-file", service),
            ("listen=10.0.0.1:1 memcached=10.0.0.1:2 allow-clients=10.0.0.2", None),
            ("listen=10.0.0.1:1 memcached=10.0.0.1:2 allow-clients=any", None),
            ("listen=10.0.0.1:1 client-key-file", None),
            ("memcached=0.0.0.0:2", memcached),
            ("memcached=[::]:2 client-key-file", memcached),
            ("memcached=0.0.0.0:2 memcached-tls=require", memcached),
            ("memcached=0.0.0.0:2 memcached-tls=accept tls-client-ca-file", memcached),
            ("memcached=0.0.0.0:2 memcached-tls=require tls-client-ca-file", None),
            ("memcached=0.0.0.0:2 memcached-auth-file", None),
        ] {
            assert_eq!(load(settings).check_exposure().err().map(|it| it.port), expected, "{settings}");
        }
    }

    #[test]
    fn only_the_credentials_of_data_clients_count() {
        for (settings, expected) in [
            ("allow-clients=127.0.0.1 admin-commands=off admin-token-file", None),
            ("admin-tls=require tls-client-ca-file", None),
            ("memcached-tls=require tls-client-ca-file", Some("tls-client-ca-file")),
        ] {
            assert_eq!(load(settings).client_credential(), expected, "{settings}");
        }
        for name in ["client-key-file", "backup-key-file", "memcached-auth-file", "admin-commands=key"] {
            assert_eq!(load(name).client_credential(), Some(name));
        }
    }
}
