//! The memory allocator of the binary: mimalloc for small blocks, and that of the system for large ones.
//!
//! Records and messages are small, and a history frees them long after they have left the processor's caches. glibc
//! then spends its time merging them with their neighbours. Large blocks are the buffers of jobs and connections, whose
//! budgets rely on memory going back to the system as soon as it is freed, which mimalloc delays.

mod recent;

use std::alloc::{GlobalAlloc, Layout, System};

use mimalloc::MiMalloc;

use self::recent::Class;

const MAX_SMALL_BYTES: usize = 8 << 10;

pub struct BySize;

/// Releases the calling thread's empty pages to the operating system.
pub fn collect() {
    recent::release();
    mimalloc::collect(true);
}

fn is_small(size: usize) -> bool {
    size <= MAX_SMALL_BYTES
}

// SAFETY: the layout of a block selects its allocator, and callers pass the current layout with each block. So every
// block returns to the allocator that it came from, with the caller's guarantees.
unsafe impl GlobalAlloc for BySize {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match Class::of(layout) {
            Some(class) => class.allocate(),
            None if is_small(layout.size()) => unsafe { MiMalloc.alloc(layout) },
            None => unsafe { System.alloc(layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if !is_small(layout.size()) {
            return unsafe { System.alloc_zeroed(layout) };
        }
        let block = unsafe { self.alloc(layout) };
        if !block.is_null() {
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match Class::of(layout) {
            Some(class) => unsafe { class.free(block) },
            None if is_small(layout.size()) => unsafe { MiMalloc.dealloc(block, layout) },
            None => unsafe { System.dealloc(block, layout) },
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !is_small(layout.size()) && !is_small(size) {
            return unsafe { System.realloc(block, layout, size) };
        }
        // SAFETY: the caller guarantees that the new size is valid for the alignment.
        let new = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        if Class::of(layout).is_some_and(|class| Class::of(new) == Some(class)) {
            return block;
        }
        unsafe {
            let moved = self.alloc(new);
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                self.dealloc(block, layout);
            }
            moved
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
        for length in
            [1, 130, 150, 1000, MAX_SMALL_BYTES, MAX_SMALL_BYTES + 1, 1 << 20, MAX_SMALL_BYTES, 1 << 20, 7]
        {
            block.truncate(length);
            block.reserve_exact(length - block.len());
            block.extend(content(length).skip(block.len()));
            block.shrink_to_fit();
            assert!(block.iter().copied().eq(content(length)), "{length}");
        }
    }
}
