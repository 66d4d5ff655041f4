//! The options of memcached's meta protocol that an item command has no field for.
//!
//! They travel in a field that the verb does not use, under a verb of their own, so that no coordinator can execute the
//! command without them. Only a node's memcached port may send those verbs.
//!
//! ```text
//! options         0(2) flags(5) verb(4) new_token(53)       in bits
//! Extended        `delta` is the options
//! ExtendedCount   the value is options(8) renewal_kind(8) renewal(8)
//! ```

use crate::replica::tokens::ID_MAX;
use violet_wire::Value;
use violet_wire::item::{Command, Expiry, Verb};

const VERB_SHIFT: u32 = 53;
const FLAGS_SHIFT: u32 = 57;
const VERBS: [Verb; 9] = [
    Verb::Set,
    Verb::Add,
    Verb::Replace,
    Verb::Append,
    Verb::Prepend,
    Verb::Remove,
    Verb::Touch,
    Verb::Increment,
    Verb::Decrement,
];

/// The meta-protocol options of an item command. Every extended command that may create its item does so even if it has
/// a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extension {
    /// The token of the new item, up to [`ID_MAX`].
    pub(crate) new_token: Option<u64>,
    /// The new expiry of a counter that exists.
    pub(crate) renewal: Option<Expiry>,
    /// A removal marks the item as stale instead. A compare-and-set with an older token stores a stale value.
    pub(crate) invalidates: bool,
    /// A removal leaves an empty item.
    pub(crate) clears: bool,
    /// The command takes the item's lease, and fails if that is taken.
    pub(crate) leases: bool,
    /// The reply includes the new value. The reply to a retry may lack it.
    pub(crate) returns_value: bool,
}

/// Whether commands with this verb carry an extension.
#[inline]
pub(crate) fn is_extended(verb: Verb) -> bool {
    matches!(verb, Verb::Extended | Verb::ExtendedCount)
}

impl Extension {
    /// Encodes these options and a write as one extended command.
    pub(crate) fn wrap<'a>(&self, command: &Command<'a>, buffer: &'a mut Vec<u8>) -> Command<'a> {
        let flags =
            [self.new_token.is_some(), self.invalidates, self.clears, self.leases, self.returns_value];
        let flags = flags.into_iter().rfold(0, |bits, flag| bits << 1 | u64::from(flag));
        let options =
            flags << FLAGS_SHIFT | (command.verb as u64) << VERB_SHIFT | self.new_token.unwrap_or(0);
        if !command.verb.counts() {
            return Command { verb: Verb::Extended, delta: options, ..*command };
        }
        let (kind, ms) = match self.renewal {
            None | Some(Expiry::Keep) => (0, 0),
            Some(Expiry::Never) => (1, 0),
            Some(Expiry::AfterMs(ms)) => (2, ms),
            Some(Expiry::AtMs(ms)) => (3, ms),
        };
        *buffer = [options, kind, ms].map(u64::to_le_bytes).concat();
        Command { verb: Verb::ExtendedCount, value: Value { bytes: buffer, ..command.value }, ..*command }
    }

    /// The inverse of [`Extension::wrap`]; `None` for any other command.
    pub(crate) fn split<'a>(command: &Command<'a>) -> Option<(Command<'a>, Self)> {
        let [options, kind, ms] = match (command.verb, command.value.bytes.as_chunks().0) {
            (Verb::Extended, _) => [command.delta, 0, 0],
            (Verb::ExtendedCount, &[options, kind, ms]) => [options, kind, ms].map(u64::from_le_bytes),
            _ => return None,
        };
        let verb = VERBS.into_iter().find(|verb| *verb as u64 == options >> VERB_SHIFT & 0xf)?;
        let [has_token, invalidates, clears, leases, returns_value] =
            std::array::from_fn(|index| options >> FLAGS_SHIFT >> index & 1 != 0);
        let renewal = match kind {
            1 => Some(Expiry::Never),
            2 => Some(Expiry::AfterMs(ms)),
            3 => Some(Expiry::AtMs(ms)),
            _ => None,
        };
        let new_token = has_token.then_some(options & ID_MAX);
        Some((
            Command { verb, ..*command },
            Self { new_token, renewal, invalidates, clears, leases, returns_value },
        ))
    }
}
