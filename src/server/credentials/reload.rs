//! Polls the TLS files and the auth files on a thread of its own, because a read can hang with the disk.
//!
//! It compares contents, so it sees an edit, a rename and the symlink swap of a Kubernetes Secret alike. Invariant: a change
//! is applied only after two equal reads, so a file that is still being written, or half of a new pair, is not used.

use super::Credentials;
use super::files::{FileError, Files};
use crate::config::Config;
use crate::events::{Event, Level};
use crate::logging::log_format;
use crate::metrics::Metric;
use crate::tls::validity::date;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const READ_EVERY: Duration = Duration::from_secs(1);
/// How often a problem with the certificate's dates is logged again.
const REMINDER_SECONDS: u64 = 6 * 3_600;

type Texts = Result<Vec<String>, FileError>;

/// The state of the thread.
pub(super) struct Reloader {
    identity: Option<Watch>,
    users: Option<Watch>,
    /// The last problem with the certificate's dates, and when it was logged.
    reminded: Option<(String, u64)>,
}

impl Reloader {
    /// Reads the files for the first time.
    pub(super) fn load(config: &Config, credentials: &Credentials) -> Result<Self, FileError> {
        let identity = Files::of_identity(config).map(Watch::new).transpose()?;
        let users = Files::of_users(config).map(Watch::new).transpose()?;
        if let Some(Watch { files, applied, .. }) = &identity {
            apply_identity(credentials, files, applied)?;
        }
        if let Some(Watch { files, applied, .. }) = &users {
            apply_users(credentials, files, applied)?;
        }
        Ok(Self { identity, users, reminded: None })
    }

    /// Runs until the credentials are dropped.
    pub(super) fn start(mut self, credentials: &Arc<Credentials>) -> io::Result<()> {
        if self.identity.is_none() && self.users.is_none() {
            return Ok(());
        }
        let credentials = Arc::downgrade(credentials);
        let run = move || {
            loop {
                std::thread::sleep(READ_EVERY);
                let Some(credentials) = credentials.upgrade() else { return Ok(()) };
                self.identity.iter_mut().for_each(|watch| watch.poll(&credentials, apply_identity));
                self.users.iter_mut().for_each(|watch| watch.poll(&credentials, apply_users));
                self.check_dates(&credentials, unix_seconds());
            }
        };
        crate::spawn("v-credentials".into(), run).map(drop)
    }

    fn check_dates(&mut self, credentials: &Credentials, now: u64) {
        let (Some(watch), Some(identity)) = (&self.identity, credentials.identity()) else { return };
        let Some(problem) = identity.validity.problem(now) else { return self.reminded = None };
        if self.reminded.as_ref().is_some_and(|(known, at)| *known == problem && now < at + REMINDER_SECONDS)
        {
            return;
        }
        let level = if identity.validity.contains(now) { Level::Warn } else { Level::Error };
        log_format::tell(&Event {
            level,
            name: "certificate",
            text: watch.files.error(problem.clone()).to_string(),
        });
        self.reminded = Some((problem, now));
    }
}

/// One set of files.
struct Watch {
    files: Files,
    is_reloadable: bool,
    /// The texts in force, and those of the previous read.
    applied: Vec<String>,
    seen: Texts,
    /// Why those were refused. They are tried again, because a certificate may become valid.
    refusal: Option<FileError>,
}

impl Watch {
    fn new(files: Files) -> Result<Self, FileError> {
        let (is_reloadable, applied) = (files.are_regular(), files.read()?);
        Ok(Self { files, is_reloadable, seen: Ok(applied.clone()), applied, refusal: None })
    }

    fn poll(&mut self, credentials: &Credentials, apply: Apply) {
        let (metric, level, name, text) = match self.reload(credentials, apply) {
            None => return,
            Some(Ok(text)) => (Metric::CredentialReloads, Level::Info, "reloaded", text),
            Some(Err(error)) => {
                let text = format!("{error}; the previous files stay in use");
                (Metric::CredentialReloadsFailed, Level::Error, "reload-failed", text)
            }
        };
        credentials.audit.count(metric);
        log_format::tell(&Event { level, name, text });
    }

    /// Returns the outcome, if there is a new one.
    fn reload(&mut self, credentials: &Credentials, apply: Apply) -> Option<Result<String, FileError>> {
        let texts = self.is_reloadable.then(|| self.files.read())?;
        if texts != self.seen {
            (self.seen, self.refusal) = (texts, None);
            return None;
        }
        if texts.as_ref() == Ok(&self.applied) {
            return None;
        }
        let outcome =
            texts.and_then(|texts| apply(credentials, &self.files, &texts).inspect(|_| self.applied = texts));
        let earlier = std::mem::replace(&mut self.refusal, outcome.as_ref().err().cloned());
        (outcome.is_ok() || earlier != self.refusal).then_some(outcome)
    }
}

/// Puts the texts of these files in force, and returns a line for the log.
type Apply = fn(&Credentials, &Files, &[String]) -> Result<String, FileError>;

fn apply_identity(credentials: &Credentials, files: &Files, texts: &[String]) -> Result<String, FileError> {
    let (identity, now) = (files.parse_identity(texts)?, unix_seconds());
    let validity = identity.validity;
    // A certificate that works is not replaced by one that clients would reject.
    if credentials.identity().is_some_and(|old| old.validity.contains(now))
        && let Some(problem) = validity.problem(now).filter(|_| !validity.contains(now))
    {
        return Err(files.error(problem));
    }
    *credentials.identity.write() = Some(Arc::new(identity));
    Ok(format!("reloaded the TLS files; the certificate is valid until {}", date(validity.not_after)))
}

fn apply_users(credentials: &Credentials, files: &Files, texts: &[String]) -> Result<String, FileError> {
    let users = files.parse_users(texts)?;
    *credentials.users.write() = Some(Arc::new(users));
    Ok("reloaded the memcached users".to_owned())
}

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_applies_after_two_equal_reads_and_a_bad_one_is_reported_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "app:old").unwrap();
        let config = Config { memcached_auth_file: Some(file.path().to_owned()), ..Config::default() };
        let credentials = Credentials::default();
        let mut watch = Reloader::load(&config, &credentials).unwrap().users.unwrap();
        let reads =
            ["app:ne", "app:new", "app:new", "app:new", "", "", "", "app:new", "app:new"].map(|text| {
                std::fs::write(&file, text).unwrap();
                let outcome = watch.reload(&credentials, apply_users).map(|outcome| outcome.is_ok());
                let works = |password: &&str| {
                    credentials.users().unwrap().check(b"app", password.as_bytes()).is_some()
                };
                (outcome, ["old", "ne", "new"].into_iter().find(works).unwrap())
            });
        let (old, new) = ((None, "old"), (None, "new"));
        assert_eq!(reads, [old, old, (Some(true), "new"), new, new, (Some(false), "new"), new, new, new]);
    }
}
