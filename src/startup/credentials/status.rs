//! The `access` object of the statistics, which `violet-client health` compares across members.

use std::collections::BTreeMap;
use violet_base::config::Config;
use violet_stats::{Access, Certificate};

/// The most warnings in the statistics, and the most characters per text. The statistics must fit one datagram.
const WARNINGS_MAX: usize = 4;
const TEXT_CHARS_MAX: usize = 200;

/// The state of the settings and the files.
#[derive(Clone, Debug, Default)]
pub struct Status {
    settings: BTreeMap<String, String>,
    warnings: Vec<String>,
    /// One warning for each password that is also another secret.
    pub shared_passwords: Vec<String>,
    /// The earliest expiry among the certificates in force, in Unix time.
    pub expires_at: Option<u64>,
    /// Whether all certificates are valid now, and their worst current or upcoming problem.
    pub certificate_problem: Option<(bool, String)>,
    /// Why a changed file is not fully in force.
    pub reload_error: Option<String>,
}

impl Status {
    /// The state before any certificate or password is loaded.
    pub fn new(config: &Config, shared_secrets: &[String]) -> Self {
        let mut settings = BTreeMap::new();
        let mut set = |name: &str, value: &str| _ = settings.insert(name.to_owned(), value.to_owned());
        set("admin-commands", config.admin_commands.name());
        set("allow-clients", config.allow_clients.fingerprint().as_deref().unwrap_or("off"));
        set("client-encryption", config.client_encryption.name());
        set("peer-encryption", config.peer_encryption.name());
        set("scan", config.scan.name());
        set("verify-source", config.verify_source.name());
        if config.memcached.is_some() {
            set("memcached-tls", config.memcached_tls.name());
            let proof = match config.memcached_auth_file {
                Some(_) => "login",
                None if config.authenticates_memcached() => "certificate",
                None => "open",
            };
            set("memcached", proof);
        }
        let presence = |file: &Option<_>| if file.is_some() { "set" } else { "unset" };
        if config.admin.is_some() {
            set("admin-tls", config.admin_tls.name());
            set("admin-token-file", presence(&config.admin_token_file));
        }
        if config.tls_cert_file.is_some() {
            set("tls-client-ca-file", presence(&config.tls_client_ca_file));
        }
        let warnings =
            config.port_warnings().map(str::to_owned).chain(shared_secrets.iter().cloned()).collect();
        Self { settings, warnings, ..Self::default() }
    }

    /// What weakens access control.
    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.warnings.iter().chain(&self.shared_passwords)
    }

    /// The report without its keys, which the node adds.
    pub fn report(&self) -> Access {
        let short = |text: &String| String::from_iter(text.chars().take(TEXT_CHARS_MAX));
        let (valid, problem) = self
            .certificate_problem
            .as_ref()
            .map_or((true, None), |(valid, text)| (*valid, Some(short(text))));
        Access {
            certificate: self.expires_at.map(|expires_unix_s| Certificate { expires_unix_s, problem, valid }),
            keys: Vec::new(),
            reload_error: self.reload_error.as_ref().map(short),
            settings: self.settings.clone(),
            warnings: self.warnings().take(WARNINGS_MAX).map(short).collect(),
        }
    }
}
