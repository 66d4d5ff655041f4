//! Keeps and logs which members a refusing node lacks. [`Error`](crate::Error) has no room for that text.

use std::net::SocketAddr;
use std::time::Duration;

/// The most that is kept of a cause. No node sends more.
const CAUSE_BYTES_MAX: usize = 400;
/// The shortest time between two log lines.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The last refusal of an item command or a scan.
#[derive(Debug, Default)]
pub(crate) struct ItemRefusal {
    pub(crate) text: Option<String>,
    quiet_until: Duration,
}

impl ItemRefusal {
    /// Takes the value of an overload reply. It is empty unless the node lacks members.
    #[cold]
    pub(crate) fn note(&mut self, now: Duration, server: SocketAddr, cause: &[u8]) {
        let printable = cause.iter().take(CAUSE_BYTES_MAX).filter(|byte| (b' '..=b'~').contains(byte));
        let cause: String = printable.copied().map(char::from).collect();
        if cause.is_empty() {
            return;
        }
        let text = format!("{server} refuses items: {cause}; `violet-client health` shows what to do");
        if self.quiet_until <= now {
            self.quiet_until = now + LOG_EVERY;
            log::warn!("{text}");
        }
        self.text = Some(text);
    }
}
