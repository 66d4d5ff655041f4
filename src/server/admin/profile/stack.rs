//! Walks frame pointers. It runs in the signal handler, so it must not allocate, wait or panic.
//!
//! A frame pointer points to two words: the caller's frame pointer, and the return address. Code without frame
//! pointers, such as most of glibc, either leaves that register alone, which hides one caller, or keeps any value in
//! it, which ends the walk early.

/// Deeper stacks lose their outermost frames.
pub(super) const DEPTH_MAX: usize = 128;
/// Stack memory is copied in aligned blocks of the smallest page size, so a block is readable entirely or not at all.
pub(super) const PAGE_BYTES: usize = 4_096;
/// A frame pointer this far above the stack pointer points to something else. It is the default stack limit.
const STACK_BYTES_MAX: u64 = 8 << 20;
const WORD_BYTES: u64 = 8;
/// AArch64 may keep a pointer authentication code above these bits.
const ADDRESS_MASK: u64 = (1 << 48) - 1;

pub(super) type Page = [u8; PAGE_BYTES];

/// The pointers of the interrupted thread.
#[derive(Clone, Copy, Debug)]
pub(super) struct Registers {
    pub(super) instruction: u64,
    pub(super) stack: u64,
    pub(super) frame: u64,
}

/// Returns the address of the interrupted instruction, then one within each call that led to it. `copy` fills the page
/// from an address, and returns whether that was readable.
pub(super) fn walk<'a>(
    registers: Registers,
    page: &mut Page,
    mut copy: impl FnMut(u64, &mut Page) -> bool,
    addresses: &'a mut [u64; DEPTH_MAX],
) -> &'a [u64] {
    let mut copied = None;
    let mut word = |address: u64| {
        let offset = address % PAGE_BYTES as u64;
        let start = address - offset;
        if copied != Some(start) {
            copied = copy(start, page).then_some(start);
        }
        copied?;
        Some(u64::from_ne_bytes(*page.get(offset as usize..)?.first_chunk()?))
    };
    let (mut frame, mut lowest, mut depth) = (registers.frame, registers.stack, 1);
    let end = registers.stack.saturating_add(STACK_BYTES_MAX).min(ADDRESS_MASK);
    addresses[0] = registers.instruction;
    while depth < DEPTH_MAX && (lowest..end).contains(&frame) && frame.is_multiple_of(WORD_BYTES) {
        let (Some(caller), Some(returns_to)) = (word(frame), word(frame + WORD_BYTES)) else { break };
        // The return address itself may belong to the next inlined function.
        let Some(call) = (returns_to & ADDRESS_MASK).checked_sub(1) else { break };
        addresses[depth] = call;
        (frame, lowest, depth) = (caller, frame + 2 * WORD_BYTES, depth + 1);
    }
    &addresses[..depth]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Walks a stack of two pages from address 4096, with frames of (address, caller's frame, return address).
    fn check(frame: u64, frames: &[(usize, u64, u64)]) -> Vec<u64> {
        let mut memory = vec![0; 3 * PAGE_BYTES];
        for (at, caller, returns_to) in frames {
            memory[*at..at + 16].copy_from_slice(&[caller.to_ne_bytes(), returns_to.to_ne_bytes()].concat());
        }
        let copy = |address: u64, page: &mut Page| {
            let bytes = memory.get(address as usize..address as usize + PAGE_BYTES);
            bytes.map(|bytes| page.copy_from_slice(bytes)).is_some()
        };
        let registers = Registers { instruction: 1, stack: 4_096, frame };
        walk(registers, &mut [0; PAGE_BYTES], copy, &mut [0; DEPTH_MAX]).to_vec()
    }

    #[test]
    fn frames_are_followed_across_pages() {
        assert_eq!(check(4_096, &[(4_096, 8_184, 11), (8_184, 9_000, 21), (9_000, 0, 31)]), [1, 10, 20, 30]);
    }

    #[test]
    fn a_bad_frame_pointer_ends_the_walk() {
        for bad in [0, 8, 4_096, 5_001, 12_288, 4_096 + STACK_BYTES_MAX, u64::MAX - 7] {
            assert_eq!(check(4_096, &[(4_096, bad, 11), (8, 0, 21), (5_001, 0, 31)]), [1, 10], "{bad}");
        }
    }

    #[test]
    fn a_deep_stack_keeps_its_innermost_frames() {
        let frames: Vec<_> =
            (0..200).map(|at| (4_096 + 16 * at, 4_112 + 16 * at as u64, 3 + at as u64)).collect();
        assert_eq!(check(4_096, &frames), (1..=DEPTH_MAX as u64).collect::<Vec<_>>());
    }
}
