//! Stored encodings: log entries, the persisted cluster state, sibling sets and causal contexts.

use super::{VALUE, VERSION, encoded, key, tagged};
use violet::ids::{Form, MemberId, RequestKey};
use violet::log::Entry;
use violet::node::metadata::persisted_state::{Extension, PersistedState};
use violet::peer::MemberLists;
use violet::storage::siblings::{CausalContext, Siblings};
use violet_client::members::sibling_set::SiblingSet;

const ENTRY: u8 = 0;
const SIBLINGS: u8 = 1;
const CONTEXT: u8 = 2;

pub fn check(input: &[u8]) -> Option<()> {
    match input {
        [ENTRY, bytes @ ..] => check_entry(bytes),
        [SIBLINGS, bytes @ ..] => check_siblings(bytes),
        [CONTEXT, bytes @ ..] => check_context(bytes),
        _ => None,
    }
}

fn check_entry(mut bytes: &[u8]) -> Option<()> {
    let entry = Entry::decode(&mut bytes).ok()??;
    assert_eq!(Entry::decode(&mut &encoded(|out| entry.encode(out))[..]), Ok(Some(entry)));
    if let Entry::Forgotten { partitions_log2, partition } = entry {
        // Replay shifts by the one and indexes by the other.
        assert!(
            1_u16.checked_shl(partitions_log2.into()).is_some_and(|count| partition < count),
            "{entry:?}"
        );
    }
    let mut state = PersistedState::default();
    state.learn(&entry);
    assert!(state.layouts().len() <= 1 + usize::from(state.replaced));
    assert!(state.identity.is_some() || state.members().len() <= state.addresses.lines().count());
    assert_eq!(postcard::from_bytes(&extension_bytes(&state.extension)), Ok(state.extension));
    Some(())
}

/// The server and `violet-client load` each have a decoder for this format.
fn check_siblings(bytes: &[u8]) -> Option<()> {
    let reissued = SiblingSet::decode(bytes).map(|set| set.reissue(VERSION));
    let siblings = Siblings::decode(bytes)?;
    assert_eq!(encoded(|out| siblings.encode(out)), bytes);
    let restored = Siblings::decode(&reissued.expect("the client reads every set that the server does"));
    assert_eq!(restored.expect("the server reads a reissued set").values(), siblings.values());
    assert_eq!(siblings.merge(&siblings), siblings);
    assert_encodable(&siblings.merge(&concurrent_values()));
    Some(())
}

/// A context comes from a client, and must not produce a set that the node cannot read back.
fn check_context(bytes: &[u8]) -> Option<()> {
    let context = CausalContext::decode(bytes)?;
    assert_eq!(encoded(|out| context.encode(out)), bytes);
    let updated = concurrent_values().update(&context, VALUE, 1, u64::MAX / 2).ok()?;
    assert_encodable(&updated.siblings);
    let next = context.after(updated.dot);
    assert_eq!(CausalContext::decode(&encoded(|out| next.encode(out))), Some(next));
    Some(())
}

fn assert_encodable(siblings: &Siblings) {
    assert_eq!(Siblings::decode(&encoded(|out| siblings.encode(out))).as_ref(), Some(siblings));
    let reply = encoded(|out| siblings.encode_reply(out));
    assert_eq!(violet_client::Siblings::decode(&reply).map(|reply| reply.values), Ok(siblings.values()));
}

fn extension_bytes(extension: &Option<Extension>) -> Vec<u8> {
    postcard::to_extend(extension, Vec::new()).expect("a vector grows")
}

pub fn concurrent_values() -> Siblings {
    written_by(2)
}

fn written_by(writers: u64) -> Siblings {
    (1..=writers).fold(Siblings::default(), |set, writer| {
        let alone = Siblings::default().update(&CausalContext::default(), VALUE, writer, writer);
        set.merge(&alone.expect("a valid context").siblings)
    })
}

/// Visits one log entry of each kind.
pub fn sample_entries(visit: impl FnMut(&Entry<'_>)) {
    let (key, request, members) = (key(), RequestKey(5), [1, 2, 3].map(MemberId));
    let lists = encoded(|out| MemberLists::push(out, &members[..2], [&members[1..]].into_iter()));
    let extension = extension_bytes(&Some(Extension::default()));
    let entries = [
        Entry::Record { key, version: VERSION, value: Some(VALUE), form: Form::Plain, request },
        Entry::Record { key, version: VERSION, value: None, form: Form::Plain, request },
        Entry::Gone { key },
        Entry::Forgotten { partitions_log2: 11, partition: 3 },
        Entry::Done { request, time: 1, status: 1 },
        Entry::Cluster {
            has_own_ids: false,
            name: 1,
            me: 2,
            replaced: 1,
            lists: &lists,
            addresses: "127.0.0.1:1\n[::1]:2\n",
            departed: &[1; 16],
            swept: 3,
            incomplete: &[5],
            extension: &extension,
        },
    ];
    entries.iter().for_each(visit);
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    sample_entries(|entry| seeds.push(tagged(ENTRY, &encoded(|out| entry.encode(out)))));
    for set in [0, 2, violet::storage::siblings::WRITERS_MAX as u64].map(written_by) {
        let updated = set.update(&set.context(), VALUE, 99, 99).expect("a valid context");
        seeds.push(tagged(SIBLINGS, &encoded(|out| set.encode(out))));
        for context in [set.context(), set.context().after(updated.dot)] {
            seeds.push(tagged(CONTEXT, &encoded(|out| context.encode(out))));
        }
    }
    seeds
}
