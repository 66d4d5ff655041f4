//! The `access` object of the statistics, which `violet-client health` compares across members.

use serde_json::{Map, Value, json};
use violet_base::config::Config;

/// The most warnings in the statistics, and the most characters per text. The statistics must fit one datagram.
const WARNINGS_MAX: usize = 4;
const TEXT_CHARS_MAX: usize = 200;

/// The state of the settings and the files.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    settings: Value,
    warnings: Vec<String>,
    pub(super) shared_passwords: Vec<String>,
    /// The earliest expiry among the certificates in force, in Unix time.
    pub(crate) expires_at: Option<u64>,
    /// Whether all certificates are valid now, and their worst current or upcoming problem.
    pub(super) certificate_problem: Option<(bool, String)>,
    /// Why a changed file is not fully in force.
    pub(crate) reload_error: Option<String>,
}

impl Status {
    pub(super) fn new(config: &Config, shared_secrets: &[String]) -> Self {
        let mut settings = json!({
            "admin-commands": config.admin_commands.name(),
            "allow-clients": config.allow_clients.fingerprint().unwrap_or_else(|| "off".into()),
            "client-encryption": config.client_encryption.name(),
            "peer-encryption": config.peer_encryption.name(),
            "scan": config.scan.name(),
            "verify-source": config.verify_source.name(),
        });
        if config.memcached.is_some() {
            settings["memcached-tls"] = config.memcached_tls.name().into();
            settings["memcached"] = match config.memcached_auth_file {
                Some(_) => "login",
                None if config.authenticates_memcached() => "certificate",
                None => "open",
            }
            .into();
        }
        let presence = |file: &Option<_>| if file.is_some() { "set" } else { "unset" }.into();
        if config.admin.is_some() {
            settings["admin-tls"] = config.admin_tls.name().into();
            settings["admin-token-file"] = presence(&config.admin_token_file);
        }
        if config.tls_cert_file.is_some() {
            settings["tls-client-ca-file"] = presence(&config.tls_client_ca_file);
        }
        let warnings =
            config.port_warnings().map(str::to_owned).chain(shared_secrets.iter().cloned()).collect();
        Self { settings, warnings, ..Self::default() }
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = &String> {
        self.warnings.iter().chain(&self.shared_passwords)
    }

    pub(super) fn to_json(&self) -> Map<String, Value> {
        let short = |text: &String| String::from_iter(text.chars().take(TEXT_CHARS_MAX));
        let (is_valid, problem) = self
            .certificate_problem
            .as_ref()
            .map_or((true, None), |(valid, text)| (*valid, Some(short(text))));
        let fields = [
            ("settings", self.settings.clone()),
            ("warnings", self.warnings().take(WARNINGS_MAX).map(short).collect()),
            (
                "certificate",
                self.expires_at
                    .map(|at| json!({ "expires_unix_s": at, "valid": is_valid, "problem": problem }))
                    .into(),
            ),
            ("reload_error", self.reload_error.as_ref().map(short).into()),
        ];
        fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }
}
