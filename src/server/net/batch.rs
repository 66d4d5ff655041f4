//! Receive batches and the fixed pool of job buffers. Invariant: a batch has one owner at a time.
//!
//! A [`Batch`] has a fixed number of slots, each large enough for any UDP datagram. The listener receives into its own
//! batches. What it hands to workers is packed into single-slot batches from a [`BatchPool`], so queued jobs take memory
//! by their bytes, and the pool bounds the total. Slots are mapped directly and become resident only when written, except
//! for the first few of the listener, which share the pages of the heap.

use memmap2::MmapMut;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;
use violet_base::ids::OwnAddress;
use violet_base::time::Instant;
use violet_core::outbox::Datagram;

/// Bytes of a slot: more than the longest datagram (65,507 over IPv4, 65,527 over IPv6), so that
/// nothing legal is ever cut.
pub const SLOT_BYTES: usize = 65_536;

/// Padding between slots. At a stride of exactly 65,536 bytes, the first cache lines of all slots would share one CPU
/// cache set.
const STAGGER_BYTES: usize = 320;

/// The slots of a listener's batch that lie on the heap. A node that receives more at once is busy enough to have a warm TLB.
const HEAP_SLOTS: usize = 4;

/// The most datagrams in a job buffer. GRO can deliver thousands of tiny ones, and each has an entry on the heap.
pub(crate) const PACKED_DATAGRAMS_MAX: usize = 128;

/// What is known of one received datagram besides its bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) from: SocketAddr,
    pub(crate) to: OwnAddress,
    pub(crate) received_at: Instant,
    /// Which slot its bytes are in.
    pub(crate) slot: usize,
    /// The datagram's offset in its slot. With GRO, a slot can hold several datagrams of one sender.
    pub(crate) offset: usize,
    pub(crate) bytes: usize,
    /// It was longer than the slot; what is in the slot is not the whole datagram.
    pub(crate) truncated: bool,
}

/// Where a batch's slots are: the first byte of each part, their length and their number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place([*const u8; 2], usize, usize);

/// Some datagrams received in one call.
#[derive(Debug)]
pub struct Batch {
    memory: Memory,
    slot_bytes: usize,
    slots: usize,
    received: Vec<Received>,
    /// The batch came from the socket of throttled flooders.
    pub(crate) is_of_flooders: bool,
}

impl Batch {
    /// An empty batch of `slots` slots, each of `slot_bytes`.
    ///
    /// # Errors
    /// When the system has no memory to map.
    pub fn new(slots: usize, slot_bytes: usize) -> io::Result<Self> {
        Self::with_heap_slots(0, slots, slot_bytes)
    }

    /// Like [`Self::new`], for a batch that every wakeup uses.
    pub(crate) fn for_listener(slots: usize, slot_bytes: usize) -> io::Result<Self> {
        Self::with_heap_slots(HEAP_SLOTS.min(slots), slots, slot_bytes)
    }

    fn with_heap_slots(heap_slots: usize, slots: usize, slot_bytes: usize) -> io::Result<Self> {
        let mapped = MmapMut::map_anon(slot_start(slot_bytes, slots - heap_slots))?;
        // One large page would make all slots resident at the first touch. A kernel without large
        // pages refuses the advice, which is just as well.
        #[cfg(target_os = "linux")]
        let _ = mapped.advise(memmap2::Advice::NoHugePage);
        let memory = Memory { heap: vec![0; slot_start(slot_bytes, heap_slots)].into(), mapped };
        Ok(Self { memory, slot_bytes, slots, received: Vec::with_capacity(slots), is_of_flooders: false })
    }

    /// The number of slots. Each holds one datagram, or several that GRO has coalesced.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.slots
    }

    /// Datagrams that it holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.received.len()
    }

    /// Whether it holds none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.received.is_empty()
    }

    /// Forgets the datagrams.
    pub fn clear(&mut self) {
        self.received.clear();
        self.is_of_flooders = false;
    }

    /// The datagrams, in the order of their arrival.
    pub fn datagrams(&self) -> impl Iterator<Item = Datagram<'_>> {
        self.received.iter().map(|received| datagram(&self.memory, self.slot_bytes, received))
    }

    /// Keeps the datagrams for which `keep` returns `true`. Its second argument says whether the datagram was truncated.
    pub fn retain(&mut self, mut keep: impl FnMut(&Datagram<'_>, bool) -> bool) {
        let Self { memory, slot_bytes, received, .. } = self;
        received.retain(|one| keep(&datagram(memory, *slot_bytes, one), one.truncated));
    }

    /// Packs datagrams of `source`, starting at index `first`, into this empty batch's first slot. Returns how many fit.
    pub(crate) fn pack(&mut self, source: &Self, first: usize) -> usize {
        self.is_of_flooders = source.is_of_flooders;
        let mut offset = 0;
        for received in source.received[first..].iter().take(PACKED_DATAGRAMS_MAX) {
            let bytes = datagram(&source.memory, source.slot_bytes, received).bytes;
            let Some(place) = self.slot_mut(0).get_mut(offset..offset + bytes.len()) else { break };
            place.copy_from_slice(bytes);
            self.received.push(Received { slot: 0, offset, ..*received });
            offset += bytes.len();
        }
        self.received.len()
    }

    /// Forgets the datagrams at these positions.
    pub(crate) fn discard(&mut self, range: Range<usize>) {
        self.received.drain(range);
    }

    /// Whether any datagram is from a member.
    pub(crate) fn has_peer_frames(&self) -> bool {
        self.datagrams().any(|datagram| crate::is_peer(datagram.bytes))
    }

    /// Where the slots are. Two batches with the same place have the same slots.
    pub(crate) fn place(&self) -> Place {
        Place([self.memory.heap.as_ptr(), self.memory.mapped.as_ptr()], self.slot_bytes, self.slots)
    }

    /// The memory of one slot.
    pub(crate) fn slot_mut(&mut self, slot: usize) -> &mut [u8] {
        let start = slot_start(self.slot_bytes, slot);
        &mut self.memory.at_mut(start)[..self.slot_bytes]
    }

    /// Adds what was received into a slot.
    pub(crate) fn push(&mut self, received: Received) {
        assert!(
            received.slot < self.slots && received.offset + received.bytes <= self.slot_bytes,
            "a datagram ends in its slot"
        );
        self.received.push(received);
    }
}

/// The bytes of a batch, in two consecutive parts. No slot spans both.
#[derive(Debug)]
struct Memory {
    heap: Box<[u8]>,
    mapped: MmapMut,
}

impl Memory {
    /// The bytes from `start` to the end of its part.
    fn at(&self, start: usize) -> &[u8] {
        match start.checked_sub(self.heap.len()) {
            None => &self.heap[start..],
            Some(start) => &self.mapped[start..],
        }
    }

    fn at_mut(&mut self, start: usize) -> &mut [u8] {
        match start.checked_sub(self.heap.len()) {
            None => &mut self.heap[start..],
            Some(start) => &mut self.mapped[start..],
        }
    }
}

fn slot_start(slot_bytes: usize, slot: usize) -> usize {
    slot * (slot_bytes + STAGGER_BYTES)
}

fn datagram<'a>(memory: &'a Memory, slot_bytes: usize, received: &Received) -> Datagram<'a> {
    let start = slot_start(slot_bytes, received.slot) + received.offset;
    let bytes = &memory.at(start)[..received.bytes];
    Datagram { from: received.from, to: received.to, received_at: received.received_at, bytes }
}

/// A fixed set of batches, reused in LIFO order: the last one returned is still in the CPU caches, and batches that the
/// load does not need are never touched.
#[derive(Clone, Debug)]
pub struct BatchPool {
    idle: Arc<Mutex<Vec<Batch>>>,
    batches: usize,
}

impl BatchPool {
    /// A pool of `batches` batches of `slots` slots each, each slot of `slot_bytes`.
    ///
    /// # Errors
    /// When the system has no memory to map.
    pub fn new(batches: usize, slots: usize, slot_bytes: usize) -> io::Result<Self> {
        let idle = (0..batches).map(|_| Batch::new(slots, slot_bytes)).collect::<io::Result<_>>()?;
        Ok(Self { idle: Arc::new(Mutex::new(idle)), batches })
    }

    /// An empty batch; `None` when all are in use.
    #[must_use]
    pub fn take(&self) -> Option<PooledBatch> {
        let batch = self.idle.lock().pop()?;
        Some(PooledBatch { batch: Some(batch), home: self.clone() })
    }

    /// Whether at least half of the batches are in use.
    #[must_use]
    pub fn is_half_used(&self) -> bool {
        2 * self.idle.lock().len() <= self.batches
    }

    /// Batches that are not in use.
    #[cfg(test)]
    pub fn idle(&self) -> usize {
        self.idle.lock().len()
    }
}

/// A batch that returns to its pool when it is dropped.
#[derive(Debug)]
pub struct PooledBatch {
    /// Empty only while it is being dropped.
    batch: Option<Batch>,
    home: BatchPool,
}

const HELD: &str = "only drop takes the batch out";

impl Deref for PooledBatch {
    type Target = Batch;
    fn deref(&self) -> &Batch {
        self.batch.as_ref().expect(HELD)
    }
}

impl DerefMut for PooledBatch {
    fn deref_mut(&mut self) -> &mut Batch {
        self.batch.as_mut().expect(HELD)
    }
}

impl Drop for PooledBatch {
    fn drop(&mut self) {
        let Some(mut batch) = self.batch.take() else { return };
        batch.clear();
        self.home.idle.lock().push(batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    fn fill(batch: &mut Batch, texts: &[&str]) {
        for (slot, text) in texts.iter().enumerate() {
            batch.slot_mut(slot)[..text.len()].copy_from_slice(text.as_bytes());
            batch.push(Received {
                from: (Ipv4Addr::LOCALHOST, 1).into(),
                to: OwnAddress::default(),
                received_at: Instant::ZERO,
                slot,
                offset: 0,
                bytes: text.len(),
                truncated: text.len() == 5,
            });
        }
    }

    fn texts(batch: &Batch) -> Vec<String> {
        batch.datagrams().map(|datagram| String::from_utf8_lossy(datagram.bytes).into_owned()).collect()
    }

    #[test]
    fn a_batch_keeps_its_datagrams_apart_and_lets_some_go() {
        let mut batch = Batch::new(4, 8).expect("memory");
        fill(&mut batch, &["12345678", "", "abcde", "xyz"]);
        assert_eq!(texts(&batch), ["12345678", "", "abcde", "xyz"]);
        batch.retain(|datagram, truncated| !truncated && !datagram.bytes.is_empty());
        assert_eq!(texts(&batch), ["12345678", "xyz"]);
    }

    #[test]
    fn the_slots_of_a_listener_continue_beyond_the_heap() {
        for slots in [1, HEAP_SLOTS, HEAP_SLOTS + 2] {
            let mut batch = Batch::for_listener(slots, 8).expect("memory");
            let sent: Vec<_> = (0..slots).map(|slot| format!("{slot:08}")).collect();
            fill(&mut batch, &sent.iter().map(String::as_str).collect::<Vec<_>>());
            assert_eq!(texts(&batch), sent);
        }
    }

    #[test]
    fn datagrams_that_arrived_as_one_are_told_apart() {
        let mut batch = Batch::new(2, 8).expect("memory");
        batch.slot_mut(1).copy_from_slice(b"abcdefgh");
        for (offset, bytes) in [(0, 3), (3, 3), (6, 2)] {
            let from = (Ipv4Addr::LOCALHOST, 1).into();
            let (received_at, truncated) = (Instant::ZERO, false);
            let to = OwnAddress::default();
            batch.push(Received { from, to, received_at, slot: 1, offset, bytes, truncated });
        }
        assert_eq!(texts(&batch), ["abc", "def", "gh"]);
    }

    #[test]
    fn packing_keeps_the_order_and_stops_at_either_limit() {
        let mut source = Batch::new(4, 8).expect("memory");
        fill(&mut source, &["abc", "", "defg", "hi"]);
        source.is_of_flooders = true;
        let pack = |source: &Batch, first| {
            let mut buffer = Batch::new(1, 8).expect("memory");
            assert_eq!(buffer.pack(source, first), buffer.len());
            assert_eq!(buffer.is_of_flooders, source.is_of_flooders);
            texts(&buffer)
        };
        assert_eq!(pack(&source, 0), ["abc", "", "defg"]);
        assert_eq!(pack(&source, 3), ["hi"]);
        let mut source = Batch::new(PACKED_DATAGRAMS_MAX + 1, 8).expect("memory");
        fill(&mut source, &[""; PACKED_DATAGRAMS_MAX + 1]);
        assert_eq!(pack(&source, 0).len(), PACKED_DATAGRAMS_MAX);
    }

    #[test]
    fn the_pool_is_bounded_and_batches_come_home_empty() {
        let pool = BatchPool::new(2, 3, 8).expect("memory");
        let mut first = pool.take().expect("two are idle");
        let second = pool.take().expect("one is idle");
        assert!(pool.take().is_none());
        fill(&mut first, &["a", "b"]);
        drop((first, second));
        assert_eq!(pool.idle(), 2);
        let again = pool.take().expect("both are idle");
        assert!(again.is_empty() && again.slots() == 3);
    }
}
