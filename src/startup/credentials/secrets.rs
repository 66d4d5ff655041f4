//! Reads and checks the keys and tokens. Each file is read once, so it may be a pipe.
//!
//! Invariant: a secret that has two roles is an error or a warning, because the weaker credential grants the stronger one's rights.

use super::CredentialsError;
use super::files::File;
use super::guessable::is_guessable;
use std::path::{Path, PathBuf};
use violet_base::config::{ClientEncryption, Config, PortConflict};
use violet_cli_support::text;
use violet_wire::AccessKey;
use violet_wire::bulk::key;

/// The longest key or token. A token has to fit into an HTTP request with everything else.
const SECRET_BYTES_MAX: usize = 4_096;

/// What a secret is for, from the strongest to the weakest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The cluster key, which permits everything.
    Cluster,
    /// A key for reads and writes.
    Client,
    /// A key for dumps and snapshots.
    Backup,
    /// A key for reads.
    ReadOnly,
    /// The token for the whole admin port.
    Admin,
    /// The token for its monitoring endpoints.
    Metrics,
}

/// The secrets that the settings name. Of each role, the current one is first.
#[derive(Default)]
pub struct Secrets {
    all: Vec<Secret>,
    /// The secrets that have two roles. The statistics report these.
    pub shared: Vec<String>,
    /// Weaknesses that only the log may name.
    pub warnings: Vec<String>,
}

struct Secret {
    file: File,
    role: Role,
    /// The file's contents parsed as a cluster key. Each file is parsed in all three forms, to detect a secret with two
    /// roles.
    as_cluster_key: Option<[u8; 32]>,
    as_key: Option<AccessKey>,
    as_text: Option<String>,
}

impl Secrets {
    /// Reads the files that the settings name, and compares their secrets.
    pub fn load(config: &Config) -> Result<Self, CredentialsError> {
        let files: [(_, &Option<PathBuf>, _, _); 10] = [
            ("cluster-key-file", &config.cluster_key_file, Role::Cluster, None),
            ("accepted-key-file", &config.accepted_key_file, Role::Cluster, None),
            ("client-key-file", &config.client_key_file, Role::Client, None),
            (
                "accepted-client-key-file",
                &config.accepted_client_key_file,
                Role::Client,
                Some("client-key-file"),
            ),
            ("backup-key-file", &config.backup_key_file, Role::Backup, None),
            (
                "accepted-backup-key-file",
                &config.accepted_backup_key_file,
                Role::Backup,
                Some("backup-key-file"),
            ),
            ("read-only-key-file", &config.read_only_key_file, Role::ReadOnly, Some("client-key-file")),
            (
                "accepted-read-only-key-file",
                &config.accepted_read_only_key_file,
                Role::ReadOnly,
                Some("read-only-key-file"),
            ),
            ("admin-token-file", &config.admin_token_file, Role::Admin, None),
            ("metrics-token-file", &config.metrics_token_file, Role::Metrics, None),
        ];
        if config.client_encryption == ClientEncryption::Require && config.client_key_file.is_none() {
            return Err(PortConflict::Needs("client-encryption=require", "client-key-file").into());
        }
        let mut secrets = Self::default();
        for (setting, path, role, needs) in files {
            let Some(file) = File::of(setting, path) else { continue };
            if let Some(needed) = needs.filter(|needed| secrets.named(needed).is_none()) {
                return Err(PortConflict::Needs(setting, needed).into());
            }
            let secret = Secret::read(file, role, &mut secrets.warnings)?;
            for stronger in secrets.all.iter().filter(|other| other.role != role) {
                secrets.shared.extend(secret.compare(stronger)?);
            }
            secrets.all.push(secret);
        }
        Ok(secrets)
    }

    fn named(&self, setting: &str) -> Option<&Secret> {
        self.all.iter().find(|secret| secret.file.setting == setting)
    }

    /// The cluster key, and one that is only accepted.
    pub fn cluster_keys(&self) -> ([u8; 32], Option<[u8; 32]>) {
        let key = |setting| self.named(setting)?.as_cluster_key;
        (key("cluster-key-file").unwrap_or_else(key::development), key("accepted-key-file"))
    }

    /// The keys of a role.
    pub fn keys(&self, role: Role) -> Vec<AccessKey> {
        self.all
            .iter()
            .filter(|secret| secret.role == role)
            .filter_map(|secret| secret.as_key.clone())
            .collect()
    }

    /// The token of a role, if it has one.
    pub fn token(&self, role: Role) -> Option<&str> {
        self.all.iter().find(|secret| secret.role == role)?.as_text.as_deref()
    }

    /// A warning if a password in this auth file is one of the secrets.
    pub fn compare_passwords(&self, file: &File, text: &str) -> Option<String> {
        let mut passwords = text.lines().filter_map(|line| Some(line.trim().split_once(':')?.1));
        let same =
            passwords.find_map(|it| self.all.iter().find(|secret| secret.as_text.as_deref() == Some(it)))?;
        Some(shared_warning(file, &same.file))
    }
}

impl std::fmt::Debug for Secrets {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Secrets({})", self.all.len())
    }
}

impl Secret {
    fn read(file: File, role: Role, warnings: &mut Vec<String>) -> Result<Self, CredentialsError> {
        let (setting, path) = (file.setting, file.path.display());
        let is_token = matches!(role, Role::Admin | Role::Metrics);
        // Trailing whitespace is no part of the other keys.
        let bytes = file.read(if is_token || role == Role::Cluster {
            SECRET_BYTES_MAX
        } else {
            2 * SECRET_BYTES_MAX
        })?;
        let (as_cluster_key, as_key) = (key::parse(&file.path, &bytes), AccessKey::client(&bytes));
        let as_text = text::decode(bytes.clone()).map(|text| text.trim().to_owned());
        if is_token {
            check_token(&file, as_text.as_ref().map_err(|why| file.error(why))?)?;
        } else if role == Role::Cluster {
            let (_, warning) =
                as_cluster_key.clone().map_err(|why| CredentialsError::Secret(setting, why))?;
            warnings.extend(warning.map(|warning| format!("{setting}: {warning}")));
        } else if let Err(why) = &as_key {
            return Err(file.error(why).into());
        }
        if !is_token && is_guessable(&bytes) {
            warnings.push(format!(
                "{setting}: the key in {path} looks guessable, and one captured packet is enough to test \
                 guesses; create one with `violet keygen` and rotate to it"
            ));
        }
        warnings.extend(file.exposure());
        Ok(Self {
            file,
            role,
            as_cluster_key: as_cluster_key.ok().map(|(key, _)| key),
            as_key: as_key.ok(),
            as_text: as_text.ok(),
        })
    }

    /// Fails or returns a warning if this secret equals a stronger one. Combinations that released versions accept only
    /// warn.
    fn compare(&self, stronger: &Self) -> Result<Option<String>, CredentialsError> {
        let is_same_key = self.as_key.is_some() && self.as_key == stronger.as_key;
        let is_same_text = self.as_text.is_some() && self.as_text == stronger.as_text;
        let is_cluster_key = stronger.role == Role::Cluster && self.as_cluster_key == stronger.as_cluster_key;
        let warning = (is_same_key || is_same_text || is_cluster_key)
            .then(|| shared_warning(&self.file, &stronger.file));
        let why = match (self.role, stronger.role) {
            (Role::Metrics, Role::Admin) if is_same_text => {
                "this is the admin token, which can start a profile; create a separate token".to_owned()
            }
            _ if !self.file.is_regular() || !stronger.file.is_regular() => return Ok(warning),
            (Role::Client | Role::Backup | Role::ReadOnly, _) if is_cluster_key => {
                "this is the cluster key, with which a client could join the cluster; create a separate key"
                    .to_owned()
            }
            (Role::Backup | Role::ReadOnly | Role::Metrics, _) if is_same_key => {
                format!(
                    "this is also the key of {}, which permits more; create a separate key",
                    stronger.file.setting
                )
            }
            _ => return Ok(warning),
        };
        Err(CredentialsError::Secret(self.file.setting, why))
    }
}

fn shared_warning(one: &File, other: &File) -> String {
    format!(
        "{} and {} hold the same secret, so each grants the rights of the other; replace one",
        one.setting, other.setting
    )
}

fn check_token(file: &File, word: &str) -> Result<(), CredentialsError> {
    if word.is_empty() {
        return Err(CredentialsError::Secret(file.setting, format!("{} is empty", file.path.display())));
    }
    // Other characters do not pass through HTTP unchanged.
    if !word.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(file.error("allowed: one word of printable ASCII characters").into());
    }
    Ok(())
}

/// Reads an admin token for a client, and appends the warnings about its file.
///
/// # Errors
/// [`CredentialsError`] if the file is unreadable or malformed.
pub fn read_token(path: &Path, warnings: &mut Vec<String>) -> Result<String, CredentialsError> {
    let file = File { setting: "admin-token-file", path: path.to_owned() };
    Ok(Secret::read(file, Role::Admin, warnings)?.as_text.expect("a token is text"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    const RANDOM: &str = "9f2c7be04a61d8355e0b17c3a94d6f82";

    /// Loads files with these contents and this mode.
    fn load(files: &[(&str, &[u8])], mode: u32) -> Result<Secrets, String> {
        let directory = tempfile::tempdir().unwrap();
        let flag = |name: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, files.iter().find(|(setting, _)| *setting == name)?.1).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
            Some(path.display().to_string())
        };
        Secrets::load(&Config::load(None, |_| None, flag).unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_token_file_holds_one_word_however_it_was_saved() {
        let read = |bytes: &[u8]| load(&[("admin-token-file", bytes)], 0o600);
        let utf16: Vec<u8> = "\u{feff}s3cret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [&b"s3cret"[..], b"s3cret \n", b"\n\ts3cret\n\n", b"\xef\xbb\xbfs3cret\r", &utf16] {
            assert_eq!(read(saved).unwrap().token(Role::Admin), Some("s3cret"), "{saved:?}");
        }
        for (saved, why) in [
            (&b"\n"[..], "is empty"),
            (b"two words", "one word"),
            (b"a\nb", "one word"),
            (&[b'a'; SECRET_BYTES_MAX + 1], "size limit"),
        ] {
            assert!(read(saved).unwrap_err().contains(why), "{why}");
        }
    }

    #[test]
    fn cluster_keys_have_bounds_and_different_bytes_make_different_keys() {
        let key = |bytes| load(&[("cluster-key-file", &vec![7; bytes])], 0o600).map(|it| it.cluster_keys().0);
        assert!(key(15).unwrap_err().ends_with("has 15 bytes; allowed: 16 to 4096") && key(4_097).is_err());
        assert!(key(16) != key(17) && key(16) != Ok(key::development()));
    }

    #[test]
    fn no_two_roles_share_a_secret_silently_and_a_readable_file_is_named() {
        let names =
            ["cluster-key", "client-key", "backup-key", "read-only-key", "admin-token", "metrics-token"]
                .map(|it| format!("{it}-file"));
        let with = |change: &dyn Fn(&mut [String; 6]), mode| {
            let mut texts = std::array::from_fn(|index| format!("{index}{RANDOM}"));
            change(&mut texts);
            load(
                &Vec::from_iter(names.iter().map(String::as_str).zip(texts.iter().map(String::as_bytes))),
                mode,
            )
        };
        assert!(with(&|_| {}, 0o640).is_ok_and(|it| it.shared.is_empty() && it.warnings.is_empty()));
        assert_eq!(with(&|_| {}, 0o644).unwrap().warnings.len(), names.len());
        for (one, other) in (0..6).flat_map(|one| (0..one).map(move |other| (one, other))) {
            for prefix in ["", "\u{feff}", " "] {
                let loaded = with(&|texts| texts[one] = format!("{prefix}{}\n", texts[other]), 0o600);
                assert!(loaded.is_ok() || names[one] != "admin-token-file");
                assert!(loaded.ok().is_none_or(|it| it.shared.len() == 1), "{one} {other} {prefix:?}");
            }
        }
    }
}
