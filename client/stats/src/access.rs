//! A node's access settings and keys, which `violet-client health` compares across members.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A node's access control. It contains no secret.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Access {
    /// Its certificates; null without TLS.
    pub certificate: Option<Certificate>,
    /// The keys that it accepts. Of two with one role, the second is from an `accepted-` setting.
    pub keys: Vec<AccessKeyUsage>,
    /// Why a changed file is not fully in force.
    pub reload_error: Option<String>,
    /// The settings that decide who may do what, by name.
    pub settings: BTreeMap<String, String>,
    /// The first few weaknesses of its settings.
    pub warnings: Vec<String>,
}

/// An accepted key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AccessKeyUsage {
    /// The start of its ID, in hexadecimal.
    pub id: String,
    /// The requests that it has authenticated.
    pub requests: u64,
    /// `cluster`, `client`, `read-only` or `backup`.
    pub role: String,
}

/// The certificates in force.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    /// When the first of them expires.
    pub expires_unix_s: u64,
    /// Their worst current or upcoming problem.
    pub problem: Option<String>,
    /// Whether all are valid now.
    pub valid: bool,
}
