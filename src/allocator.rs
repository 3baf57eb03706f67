//! The memory allocator of the binary: mimalloc for small blocks, and that of the system for large ones.
//!
//! Records and messages are small, and a history frees them long after they have left the processor's caches. glibc
//! then spends its time merging them with their neighbours. Large blocks are the buffers of jobs and connections, whose
//! budgets rely on memory going back to the system as soon as it is freed, which mimalloc delays.

use std::alloc::{GlobalAlloc, Layout, System};

use mimalloc::MiMalloc;

const MAX_SMALL_BYTES: usize = 8 << 10;

pub struct BySize;

/// Returns the pages of the calling thread that have no more blocks to the system.
pub fn collect() {
    mimalloc::collect(true);
}

fn is_small(size: usize) -> bool {
    size <= MAX_SMALL_BYTES
}

// SAFETY: the size of a block selects its allocator, and callers pass the current size with each block. So every block
// returns to the allocator that it came from, with the caller's guarantees.
unsafe impl GlobalAlloc for BySize {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { if is_small(layout.size()) { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe {
            if is_small(layout.size()) { MiMalloc.alloc_zeroed(layout) } else { System.alloc_zeroed(layout) }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe {
            if is_small(layout.size()) {
                MiMalloc.dealloc(block, layout)
            } else {
                System.dealloc(block, layout)
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match (is_small(layout.size()), is_small(size)) {
            (true, true) => unsafe { MiMalloc.realloc(block, layout, size) },
            (false, false) => unsafe { System.realloc(block, layout, size) },
            // SAFETY: the caller guarantees that the new size is valid for the alignment.
            _ => unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_content_when_it_changes_the_allocator() {
        let content = |length: usize| (0..length).map(|at| (at % 251) as u8);
        let mut block: Vec<u8> = Vec::new();
        for length in [1, MAX_SMALL_BYTES, MAX_SMALL_BYTES + 1, 1 << 20, MAX_SMALL_BYTES, 1 << 20, 7] {
            block.truncate(length);
            block.reserve_exact(length - block.len());
            block.extend(content(length).skip(block.len()));
            block.shrink_to_fit();
            assert!(block.iter().copied().eq(content(length)), "{length}");
        }
    }
}
