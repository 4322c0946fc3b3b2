//! A bump allocator for plugins that keep no data between calls. It resets once every allocation has been freed, which
//! happens at the latest when the host has read the result of a call.
//!
//! On wasm32, depending on this crate makes it the global allocator. Use [`keep`] for data that outlives a call, such
//! as the settings.
#![allow(unsafe_code, reason = "an allocator")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ops::Range;
use std::ptr;

/// Provides memory to an [`Arena`].
pub trait Source {
    /// Returns at least `bytes` of unused memory, at a higher address than any earlier range.
    fn grow(&self, bytes: usize) -> Option<Range<*mut u8>>;
}

/// A single-threaded bump allocator that reclaims all of its memory at once.
#[derive(Debug)]
pub struct Arena<S> {
    source: S,
    /// Memory below this address is permanent and is never reused.
    base: Cell<*mut u8>,
    top: Cell<*mut u8>,
    end: Cell<*mut u8>,
    /// The number of live allocations at or above `base`.
    live: Cell<usize>,
}

impl<S: Source> Arena<S> {
    /// Creates an empty arena. It requests memory from `source` on the first allocation.
    pub const fn new(source: S) -> Self {
        const NULL: *mut u8 = ptr::null_mut();
        Self { source, base: Cell::new(NULL), top: Cell::new(NULL), end: Cell::new(NULL), live: Cell::new(0) }
    }

    /// Makes all current allocations permanent. Their memory is never reused, even if they are freed.
    pub fn keep(&self) {
        self.base.set(self.top.get());
        self.live.set(0);
    }

    /// Allocates `layout` from the current region. Returns `None` if it does not fit.
    fn try_bump(&self, layout: Layout) -> Option<*mut u8> {
        let top = self.top.get();
        let padding = top.addr().wrapping_neg() & (layout.align() - 1);
        let needed = padding.checked_add(layout.size())?;
        if needed > self.end.get().addr() - top.addr() {
            return None;
        }
        self.top.set(top.wrapping_add(needed));
        self.live.set(self.live.get() + 1);
        Some(top.wrapping_add(padding))
    }

    #[cold]
    fn grow(&self, layout: Layout) -> Option<()> {
        let region = self.source.grow(layout.size().checked_add(layout.align())?)?;
        if region.start != self.end.get() {
            // The new range is not contiguous with the current region, so abandon that region.
            self.top.set(region.start);
            self.keep();
        }
        self.end.set(region.end);
        Some(())
    }

    /// Whether the allocation at `start` is the most recent one and can be resized in place.
    fn is_last(&self, start: *mut u8, size: usize) -> bool {
        start >= self.base.get() && start.wrapping_add(size) == self.top.get()
    }
}

// SAFETY: memory above `base` is reused only after all allocations in it have been freed. Memory below `base` is never
// reused.
unsafe impl<S: Source> GlobalAlloc for Arena<S> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.try_bump(layout)
            .or_else(|| self.grow(layout).and_then(|()| self.try_bump(layout)))
            .unwrap_or(ptr::null_mut())
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, _layout: Layout) {
        if start < self.base.get() {
            return;
        }
        let live = self.live.get() - 1;
        self.live.set(live);
        if live == 0 {
            self.top.set(self.base.get());
        }
    }

    #[inline]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let old_size = layout.size();
        if self.is_last(start, old_size) && size <= self.end.get().addr() - start.addr() {
            self.top.set(start.wrapping_add(size));
            return start;
        }
        if size <= old_size {
            return start;
        }
        // SAFETY: the caller of `realloc` guarantees that `size` and the alignment form a valid layout, and that
        // `start` was allocated with `layout`.
        unsafe {
            let moved = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !moved.is_null() {
                ptr::copy_nonoverlapping(start, moved, old_size);
                self.dealloc(start, layout);
            }
            moved
        }
    }
}

#[cfg(target_arch = "wasm32")]
pub use global::keep;

#[cfg(target_arch = "wasm32")]
mod global {
    use std::arch::wasm32::memory_grow;
    use std::ops::Range;
    use std::ptr::with_exposed_provenance_mut;

    use super::{Arena, Source};

    const PAGE_BYTES: usize = 64 << 10;

    struct LinearMemory;

    impl Source for LinearMemory {
        fn grow(&self, bytes: usize) -> Option<Range<*mut u8>> {
            let pages = bytes.div_ceil(PAGE_BYTES);
            let first = memory_grow::<0>(pages);
            let address = |page: usize| with_exposed_provenance_mut(page * PAGE_BYTES);
            (first != usize::MAX).then(|| address(first)..address(first + pages))
        }
    }

    // SAFETY: plugins are single-threaded.
    unsafe impl Sync for Arena<LinearMemory> {}

    #[global_allocator]
    static GLOBAL: Arena<LinearMemory> = Arena::new(LinearMemory);

    /// Makes all current allocations permanent. Call this at the end of `configure`.
    pub fn keep() {
        GLOBAL.keep();
    }
}

#[cfg(test)]
mod tests;
