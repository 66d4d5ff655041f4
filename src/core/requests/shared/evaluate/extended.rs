//! Evaluates a command with an [`Extension`]: as an ordinary one, whose result then gets another token or expiry.

use super::{Decision, HeldItem, ItemInputs, apply_verb};
use crate::replica::tokens::ItemToken;
use crate::requests::op::Extension;
use violet_wire::Status;
use violet_wire::bulk::item::Item;
use violet_wire::item::{CONFLICT, Command, Expiry, Verb};

#[inline(never)]
pub(super) fn apply(
    command: &Command<'_>,
    held: Option<HeldItem<'_>>,
    new: Item<'_>,
    inputs: &ItemInputs<'_>,
    out: &mut Vec<u8>,
) -> Decision {
    let Some((mut command, extension)) = Extension::split(command) else {
        return Decision::Unchanged(CONFLICT);
    };
    let old = held.as_ref().map(|held| ItemToken::decode(held.item.token));
    let mut token = ItemToken {
        id: extension.new_token.unwrap_or(new.token),
        is_chosen: extension.new_token.is_some(),
        ..ItemToken::default()
    };
    match (command.verb, old) {
        (Verb::Remove, None) => return Decision::Unchanged(Status::NoSuchKey),
        (_, None) if command.initial.is_some() => command.token = 0,
        (_, Some(old)) if extension.leases && old.is_leased => return Decision::Unchanged(CONFLICT),
        (Verb::Touch, Some(old)) => token = old,
        (Verb::Remove, Some(_)) if extension.invalidates => {
            command.verb = if extension.clears { Verb::Replace } else { Verb::Touch };
            token.is_stale = true;
        }
        (Verb::Remove, Some(old)) if extension.clears => {
            command.verb = Verb::Replace;
            if !token.is_chosen {
                (token.id, token.is_chosen) = (old.id, old.is_chosen);
            }
        }
        (Verb::Set | Verb::Replace, Some(old)) if extension.invalidates && is_older(command.token, old) => {
            (command.token, command.expiry) = (0, Expiry::Keep);
            (token.is_stale, token.is_leased) = (true, old.is_leased);
        }
        _ => {}
    }
    token.is_leased |= extension.leases;
    let mut ordinary = Vec::new();
    let decision = apply_verb(&command, held, new, inputs.bytes_max, &mut ordinary);
    if let Some(item) = Item::decode(&ordinary) {
        let is_renewed = old.is_some() && extension.renewal.is_some();
        Item {
            token: token.encode(),
            expires_at: if is_renewed { inputs.renewed_until } else { item.expires_at },
            is_counted: item.is_counted || extension.returns_value,
            ..item
        }
        .encode(out);
    }
    decision
}

/// Whether the `given` token belongs to an earlier value than `held`. Only client-chosen tokens are ordered; a client
/// can have any other mismatching token only from an earlier value.
fn is_older(given: u64, held: ItemToken) -> bool {
    given != 0 && !held.matches(given) && (!held.is_chosen || given < held.id)
}
