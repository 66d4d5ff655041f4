//! The only test of its program, because other tests would map memory meanwhile and leave gaps in the address space.

use memmap2::MmapMut;
use violet_store::storage::chunks::{CHUNK_BYTES, map_aligned};

#[test]
fn memory_for_large_pages_begins_where_they_do() {
    // Half a large page, which no kernel aligns by itself.
    const BYTES: usize = CHUNK_BYTES / 2;
    // The loader leaves gaps at random, which would swallow the fillers. Single pages close them first.
    let _pages: Vec<MmapMut> = (0..2_051).map(|_| MmapMut::map_anon(4_096).expect("memory")).collect();
    let all = [(); 8].map(|()| map_aligned(BYTES).expect("memory"));
    assert!(all.iter().all(|memory| memory.as_ptr().addr().is_multiple_of(BYTES)), "{all:?}");
}
