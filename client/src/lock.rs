//! A lock with a TTL, on the blocking [`Client`].
//!
//! Each acquisition stores a random value, which tells whether an unanswered write was executed. All later writes are
//! conditional on its token, so they never touch another holder's lock.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::blocking::{Client, Error};
use crate::random;
use crate::results::ItemError;

/// A lock is stored with this much more than its TTL, to cover the time until the reply. A slower write is repeated with twice
/// as much.
const ALLOWANCE: Duration = Duration::from_millis(100);
/// The most writes for one renewal or release.
const WRITES_MAX: usize = 8;
/// The bounds of the pause between two attempts of a waiter.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);
/// A cleanup looks for so long for an unanswered write that executes late.
const LATE_WRITE_MAX: Duration = Duration::from_secs(2);
const CLEANUP_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The running cleanups. Further locks are left to their TTL.
static CLEANUPS: AtomicUsize = AtomicUsize::new(0);
const CLEANUPS_MAX: usize = 256;

/// A held lock, which is released when it is dropped. It dereferences to its [`Client`], for the calls that it protects.
#[must_use = "dropping the guard releases the lock"]
pub struct Lock<'a> {
    client: &'a mut Client,
    key: Vec<u8>,
    owner: String,
    token: Option<u64>,
    /// The lock lasts at least this long from this time.
    lease: (Instant, Duration),
    /// The stored token may differ from `token`, because a write was not answered.
    is_in_doubt: bool,
    /// The longest TTL of any write.
    ttl_max: Duration,
    is_released: bool,
}

impl Client {
    /// Takes the lock with this key, and holds it for at least `ttl` from the return. Waiters are served in no order. `timeout`
    /// is checked between calls, and zero means one attempt.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # let mut client = violet_client::Client::new(vec!["127.0.0.1:4410".parse()?])?;
    /// let mut lock = client.lock(b"lock:report", Duration::from_secs(60), Duration::from_secs(10))?;
    /// lock.set(b"report", b"done", 0, None)?;
    /// lock.release()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`ItemError::LockTimeout`] if the lock was not free in time, or the error of the last attempt if that got no answer.
    pub fn lock(&mut self, key: &[u8], ttl: Duration, timeout: Duration) -> Result<Lock<'_>, ItemError> {
        let (started, mut pause) = (Instant::now(), POLL_MIN);
        let owner = format!("{:032x}", u128::from_le_bytes(random::bytes()));
        let lease = (started, Duration::ZERO);
        let mut lock = Lock {
            client: self,
            key: key.to_vec(),
            owner,
            token: None,
            lease,
            is_in_doubt: false,
            ttl_max: Duration::ZERO,
            is_released: false,
        };
        loop {
            let error = match lock.renew(ttl) {
                Ok(true) => return Ok(lock),
                Ok(false) => ItemError::LockTimeout,
                Err(error) if is_unanswered(&error) => error,
                Err(error) => return Err(error),
            };
            let left = timeout.checked_sub(started.elapsed()).ok_or(error)?;
            let [jitter] = random::bytes();
            std::thread::sleep(left.min(pause * (256 + u32::from(jitter)) / 512));
            pause = POLL_MAX.min(2 * pause);
        }
    }
}

impl Lock<'_> {
    /// Holds the lock for at least `ttl` from the return.
    ///
    /// # Errors
    /// [`ItemError::LockLost`] if it has expired or was removed. After a timeout it may or may not be extended.
    pub fn extend(&mut self, ttl: Duration) -> Result<(), ItemError> {
        if self.token.is_some() && self.renew(ttl)? { Ok(()) } else { Err(ItemError::LockLost) }
    }

    /// Frees the lock, on a thread of its own if no server answers now. Dropping it does the same, but hides the error.
    ///
    /// # Errors
    /// [`ItemError::LockLost`] if it had expired or was removed, so that another holder may have run meanwhile.
    pub fn release(mut self) -> Result<(), ItemError> {
        let was_valid = self.is_valid();
        let removed = self.remove_own();
        match removed {
            Err(error) if is_unanswered(&error) => was_valid.then_some(()).ok_or(ItemError::LockLost),
            // It has expired while the removal was under way.
            Err(ItemError::LockLost) if was_valid && !self.is_valid() => Ok(()),
            result => result,
        }
    }

    fn is_valid(&self) -> bool {
        self.lease.0.elapsed() < self.lease.1
    }

    /// Fails with the error of an unanswered write if it is unknown whether the lock was held.
    fn remove_own(&mut self) -> Result<(), ItemError> {
        let mut failure = ItemError::LockLost;
        self.is_released = true;
        for _ in 0..WRITES_MAX {
            let Some(token) = self.token else { break };
            match self.client.compare_and_remove(&self.key, token) {
                Err(error) if is_unanswered(&error) => (failure, self.is_in_doubt) = (error, true),
                Err(error) if is_unmet(&error) => {}
                result => return result.inspect(|()| self.token = None),
            }
            self.find_token()?;
        }
        Err(failure)
    }

    /// Adds the lock, or renews it if it has a token. Returns whether it is now held for at least `ttl`.
    fn renew(&mut self, ttl: Duration) -> Result<bool, ItemError> {
        if ttl.is_zero() {
            return Err(ItemError::ZeroTtl);
        }
        let mut allowance = ALLOWANCE;
        for _ in 0..WRITES_MAX {
            let (started, stored_ttl) = (Instant::now(), ttl.saturating_add(allowance));
            self.ttl_max = self.ttl_max.max(stored_ttl);
            self.lease.1 = self.lease.1.min(ttl.saturating_add(started - self.lease.0));
            let Some(token) = self.write(stored_ttl)? else {
                self.find_token()?;
                if self.token.is_none() {
                    return Ok(false);
                }
                continue;
            };
            (self.token, self.lease) = (Some(token), (started, stored_ttl));
            if started.elapsed() <= allowance {
                return Ok(true);
            }
            allowance *= 2;
        }
        Err(Error::TimedOut { server: self.client.random_server(), attempts: WRITES_MAX as u32 }.into())
    }

    /// Returns the new token, unless the write has failed its condition or was not answered.
    fn write(&mut self, ttl: Duration) -> Result<Option<u64>, ItemError> {
        let Self { client, key, owner, .. } = self;
        let written = match self.token {
            None => client.add(key, owner.as_bytes(), 0, Some(ttl)),
            Some(token) => client.compare_and_set(key, owner.as_bytes(), 0, Some(ttl), token),
        };
        self.is_in_doubt |= written.as_ref().is_err_and(is_unanswered);
        match written {
            Err(error) if is_unanswered(&error) || is_unmet(&error) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Follows a write that has failed or was not answered.
    fn find_token(&mut self) -> Result<(), ItemError> {
        self.token = if self.is_in_doubt { stored_token(self.client, &self.key, &self.owner)? } else { None };
        Ok(())
    }
}

impl Deref for Lock<'_> {
    type Target = Client;

    fn deref(&self) -> &Client {
        self.client
    }
}

impl DerefMut for Lock<'_> {
    fn deref_mut(&mut self) -> &mut Client {
        self.client
    }
}

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        if !self.is_released {
            let _ = self.remove_own();
        }
        let admit = |running| (running < CLEANUPS_MAX).then_some(running + 1);
        if (self.token.is_some() || self.is_in_doubt)
            && CLEANUPS.fetch_update(Relaxed, Relaxed, admit).is_ok()
        {
            let (mut client, ttl) = (self.client.twin(), self.ttl_max);
            let (key, owner) = (std::mem::take(&mut self.key), std::mem::take(&mut self.owner));
            let cleanup = std::thread::Builder::new().name("violet-lock".into()).spawn(move || {
                clean_up(&mut client, &key, &owner, ttl);
                CLEANUPS.fetch_sub(1, Relaxed);
            });
            CLEANUPS.fetch_sub(cleanup.is_err().into(), Relaxed);
        }
    }
}

/// Removes a lock that nobody holds as soon as the cluster answers, unless `ttl` passes first.
fn clean_up(client: &mut Client, key: &[u8], owner: &str, ttl: Duration) {
    let (started, mut pause) = (Instant::now(), POLL_MIN);
    while started.elapsed() < ttl.saturating_add(LATE_WRITE_MAX) {
        let is_last = LATE_WRITE_MAX <= started.elapsed();
        let token = stored_token(client, key, owner);
        match token.and_then(|token| token.map_or(Ok(()), |token| client.compare_and_remove(key, token))) {
            Ok(()) if is_last => return,
            Err(error) if !is_unanswered(&error) && !is_unmet(&error) => return,
            _ => std::thread::sleep(pause),
        }
        pause = CLEANUP_PAUSE_MAX.min(2 * pause);
    }
}

fn stored_token(client: &mut Client, key: &[u8], owner: &str) -> Result<Option<u64>, ItemError> {
    Ok(client.get_item(key)?.filter(|item| item.value == owner.as_bytes()).map(|item| item.token))
}

/// Whether a write with this error may have been executed.
fn is_unanswered(error: &ItemError) -> bool {
    matches!(error, ItemError::Request(Error::TimedOut { .. } | Error::Overloaded(_) | Error::Io { .. }))
}

fn is_unmet(error: &ItemError) -> bool {
    matches!(error, ItemError::Exists | ItemError::Changed | ItemError::NoSuchKey)
}
