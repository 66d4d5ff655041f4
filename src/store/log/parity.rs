//! Two-dimensional parity, which corrects one damaged word in the entries of a batch.
//!
//! Replicas batch the same writes together. Without correction, one flipped bit on each of them, even in different keys,
//! would cost all copies of a whole batch.
//!
//! Invariant: parity only proposes a correction; the batch's checksum decides.

/// The XOR of all words, which yields the error, then three bytes that locate its row.
pub(super) const PARITY_BYTES: usize = 7;
pub(super) const WORD_BYTES: usize = 4;
/// The length of a parity row. A correction computes one checksum for each word of a row.
const ROW_BYTES: usize = 1_024;
/// Bounds the work on a batch that cannot be corrected. A second row matches once in 2^24.
const CANDIDATE_ROWS: usize = 4;

/// The parity of entries, whose length is a multiple of eight.
pub(super) fn parity_of(entries: &[u8]) -> [u8; PARITY_BYTES] {
    let parity = rows(entries).fold(0, |parity, (row, sum)| parity ^ share(row, sum));
    *parity.to_le_bytes().first_chunk().expect("it is shorter than a u64")
}

/// The bits that differ if one word of the entries has changed, and the offsets at which that word may be.
pub(super) fn suspects(entries: &[u8], stored: [u8; PARITY_BYTES]) -> ([u8; WORD_BYTES], Vec<usize>) {
    let widen = |[a, b, c, d, e, f, g]: [u8; PARITY_BYTES]| u64::from_le_bytes([a, b, c, d, e, f, g, 0]);
    let syndrome = widen(stored) ^ widen(parity_of(entries));
    let error = syndrome as u32;
    let offsets = rows(entries)
        .filter(|&(row, sum)| error != 0 && share(row, sum) ^ share(row, sum ^ error) == syndrome)
        .take(CANDIDATE_ROWS)
        .flat_map(|(row, _)| (row * ROW_BYTES..(row + 1) * ROW_BYTES).step_by(WORD_BYTES))
        .filter(|at| at + WORD_BYTES <= entries.len());
    (error.to_le_bytes(), offsets.collect())
}

/// Each row's number and the XOR of its words.
fn rows(entries: &[u8]) -> impl Iterator<Item = (usize, u32)> {
    let sum_of = |row: &[u8]| {
        let pairs = row.as_chunks().0.iter().fold(0, |sum, pair| sum ^ u64::from_le_bytes(*pair));
        (pairs ^ pairs >> 32) as u32
    };
    entries.chunks(ROW_BYTES).map(sum_of).enumerate()
}

/// What a row contributes to the parity.
fn share(row: usize, sum: u32) -> u64 {
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    let hash = (2 * row as u64 + 1).wrapping_mul(GOLDEN_RATIO).wrapping_mul(sum.into());
    hash >> 40 << 32 | u64::from(sum)
}
