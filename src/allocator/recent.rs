//! A per-thread cache of freed blocks, which reuses the most recently freed block first.
//!
//! mimalloc reuses a freed block only after all other free blocks of its page. A store frees old records in all pages,
//! so the short-lived blocks of a request would be spread over memory that is not in the CPU caches. Instead, each
//! thread keeps a short stack of free blocks for each size class, and the top block is still in the CPU caches.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::null_mut;

use mimalloc::MiMalloc;

use super::MAX_SMALL_BYTES;

/// The limits of a stack. All stacks of a thread hold at most 2.5 MiB.
const MAX_BLOCKS: usize = 128;
const MAX_BYTES: usize = 128 << 10;

const WORD: usize = size_of::<*mut u8>();
const CLASSES: usize = Class::of_size(MAX_SMALL_BYTES).index + 1;

/// A size class. The classes are the same as mimalloc's, so rounding an allocation up to its class wastes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Class {
    index: usize,
    bytes: usize,
}

/// An intrusive stack of free blocks: the first word of each block points to the next block.
struct Stack {
    top: Cell<*mut u8>,
    blocks: Cell<usize>,
    block_bytes: Cell<usize>,
}

struct Stacks([Stack; CLASSES]);

thread_local! {
    static STACKS: Stacks = const {
        Stacks([const {
            Stack { top: Cell::new(null_mut()), blocks: Cell::new(0), block_bytes: Cell::new(0) }
        }; CLASSES])
    };
}

impl Class {
    /// Returns the class of a small block that needs no more alignment than a word.
    #[inline]
    pub fn of(layout: Layout) -> Option<Class> {
        (layout.size() <= MAX_SMALL_BYTES && layout.align() <= WORD).then(|| Class::of_size(layout.size()))
    }

    /// The classes are 8 bytes, the multiples of 16 up to 64, and then four for each doubling.
    #[inline]
    const fn of_size(size: usize) -> Class {
        if size <= 8 {
            return Class { index: 0, bytes: 8 };
        }
        let shift = ((size - 1) | 64).ilog2() as usize - 2;
        let steps = ((size - 1) >> shift) + 1;
        Class { index: 4 * (shift - 4) + steps, bytes: steps << shift }
    }

    /// Returns a block of this class, or null if there is no memory.
    #[inline]
    pub fn allocate(self) -> *mut u8 {
        match STACKS.try_with(|stacks| stacks.0[self.index].pop()) {
            Ok(Some(block)) => block,
            // SAFETY: no class has a size of zero.
            _ => unsafe { MiMalloc.alloc(layout(self.bytes)) },
        }
    }

    /// # Safety
    /// The block must come from [`allocate`](Self::allocate) of this class, on any thread, and must not be used again.
    #[inline]
    pub unsafe fn free(self, block: *mut u8) {
        // SAFETY: the caller gives up the block.
        let is_kept = STACKS.try_with(|stacks| unsafe { stacks.0[self.index].push(block, self.bytes) });
        if is_kept != Ok(true) {
            // SAFETY: the block comes from mimalloc, with this layout.
            unsafe { MiMalloc.dealloc(block, layout(self.bytes)) }
        }
    }
}

#[inline]
fn layout(bytes: usize) -> Layout {
    // SAFETY: the alignment is a power of two, and the size is that of a class.
    unsafe { Layout::from_size_align_unchecked(bytes, WORD) }
}

impl Stack {
    /// Returns `false` if the stack is full.
    ///
    /// # Safety
    /// The block must be unused, and come from mimalloc with the size of the other blocks.
    #[inline]
    unsafe fn push(&self, block: *mut u8, bytes: usize) -> bool {
        let blocks = self.blocks.get() + 1;
        if blocks > MAX_BLOCKS || blocks * bytes > MAX_BYTES {
            return false;
        }
        // SAFETY: every block has the size and the alignment of a word.
        unsafe { block.cast::<*mut u8>().write(self.top.replace(block)) };
        self.blocks.set(blocks);
        self.block_bytes.set(bytes);
        true
    }

    #[inline]
    fn pop(&self) -> Option<*mut u8> {
        self.blocks.set(self.blocks.get().checked_sub(1)?);
        let block = self.top.get();
        // SAFETY: the stack owns the block, and `push` has written this word.
        self.top.set(unsafe { block.cast::<*mut u8>().read() });
        Some(block)
    }
}

impl Stacks {
    fn release(&self) {
        for stack in &self.0 {
            while let Some(block) = stack.pop() {
                // SAFETY: `push` requires that its blocks are unused, and come from mimalloc with this size.
                unsafe { MiMalloc.dealloc(block, layout(stack.block_bytes.get())) };
            }
        }
    }
}

impl Drop for Stacks {
    fn drop(&mut self) {
        self.release();
    }
}

/// Releases the calling thread's cached blocks to mimalloc. Each cached block keeps a whole page in use.
pub fn release() {
    STACKS.with(Stacks::release);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_size_has_the_smallest_class_that_holds_it() {
        let mut before = Class::of_size(1);
        for size in 2..=MAX_SMALL_BYTES {
            let class = Class::of_size(size);
            let is_next = class.index == before.index + 1 && size == before.bytes + 1;
            assert!(
                size <= class.bytes && (class == before || is_next),
                "{size}: {class:?} after {before:?}"
            );
            before = class;
        }
        let bytes = [9, 33, 65, 129, 300, 4100].map(|size| Class::of_size(size).bytes);
        assert_eq!(bytes, [16, 48, 80, 160, 320, 5120]);
    }

    #[test]
    fn the_last_freed_block_is_reused_first_and_a_stack_is_bounded() {
        // A new thread starts with empty stacks, and the vector's own buffer is in a different size class.
        let test = || {
            let class = Class::of_size(7000);
            let kept = MAX_BYTES / class.bytes;
            let blocks = Vec::from_iter((0..2 * kept).map(|_| class.allocate()));
            // SAFETY: the blocks are of this class, and each is freed once for each allocation.
            let free = |block: &*mut u8| unsafe { class.free(*block) };
            blocks.iter().for_each(free);
            assert_eq!(STACKS.with(|stacks| stacks.0[class.index].blocks.get()), kept);
            let again = [class.allocate(), class.allocate()];
            assert_eq!(again, [blocks[kept - 1], blocks[kept - 2]]);
            again.iter().for_each(free);
            release();
            assert_eq!(STACKS.with(|stacks| stacks.0[class.index].blocks.get()), 0);
        };
        std::thread::spawn(test).join().expect("the test passes");
    }
}
