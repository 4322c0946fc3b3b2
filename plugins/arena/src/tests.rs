#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;

/// A memory source that hands out chunks of one buffer. `skip` leaves a gap before the next chunk.
struct BufferSource {
    memory: Box<[Cell<u64>]>,
    used: Cell<usize>,
}

const CHUNK_BYTES: usize = 1 << 10;

impl BufferSource {
    fn new(bytes: usize) -> Self {
        Self { memory: vec![Cell::new(0); bytes / 8].into(), used: Cell::new(0) }
    }

    fn skip(&self, bytes: usize) {
        self.used.set(self.used.get() + bytes);
    }
}

impl Source for &BufferSource {
    fn grow(&self, bytes: usize) -> Option<Range<*mut u8>> {
        let start = self.used.get();
        let end = start.checked_add(bytes.checked_next_multiple_of(CHUNK_BYTES)?)?;
        if end > self.memory.len() * 8 {
            return None;
        }
        self.used.set(end);
        let first: *mut u8 = self.memory.as_ptr().cast_mut().cast();
        Some(first.wrapping_add(start)..first.wrapping_add(end))
    }
}

fn layout(size: usize, align: usize) -> Layout {
    Layout::from_size_align(size, align).unwrap()
}

/// An allocation filled with a marker byte, to detect overlaps.
struct MarkedAllocation {
    start: *mut u8,
    layout: Layout,
    marker: u8,
}

impl MarkedAllocation {
    fn new<S: Source>(arena: &Arena<S>, layout: Layout, marker: u8) -> Self {
        let start = unsafe { arena.alloc(layout) };
        assert!(!start.is_null());
        assert_eq!(start.addr() % layout.align(), 0);
        let live = Self { start, layout, marker };
        live.fill(layout.size());
        live
    }

    fn fill(&self, size: usize) {
        unsafe { self.start.write_bytes(self.marker, size) };
    }

    fn resize<S: Source>(&mut self, arena: &Arena<S>, size: usize) {
        let start = unsafe { arena.realloc(self.start, self.layout, size) };
        assert!(!start.is_null());
        (self.start, self.layout) = (start, layout(size.min(self.layout.size()), self.layout.align()));
        self.check();
        self.layout = layout(size, self.layout.align());
        self.fill(size);
    }

    fn check(&self) {
        let content = unsafe { std::slice::from_raw_parts(self.start, self.layout.size()) };
        assert!(content.iter().all(|byte| *byte == self.marker), "{:?} was overwritten", self.layout);
    }

    fn free<S: Source>(self, arena: &Arena<S>) {
        self.check();
        unsafe { arena.dealloc(self.start, self.layout) };
    }
}

/// A pseudo-random number generator. Its seed is fixed, so that the test is reproducible.
struct Rng(u64);

impl Rng {
    fn next(&mut self, below: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % below
    }
}

#[test]
fn allocations_do_not_overlap_or_leak() {
    let source = BufferSource::new(1 << 20);
    let arena = Arena::new(&source);
    let mut rng = Rng(7);
    let mut settings: Vec<MarkedAllocation> =
        (0..9).map(|marker| MarkedAllocation::new(&arena, layout(1 + 7 * usize::from(marker), 8), marker)).collect();
    arena.keep();
    settings.pop().unwrap().free(&arena);
    let mut used = 0;
    for call in 0..2_000 {
        let mut live: Vec<MarkedAllocation> = Vec::new();
        for step in 0..60 {
            match rng.next(4) {
                0 if !live.is_empty() => {
                    let i = rng.next(live.len());
                    live.swap_remove(i).free(&arena);
                }
                1 if !live.is_empty() => {
                    let i = rng.next(live.len());
                    live[i].resize(&arena, 1 + rng.next(400));
                }
                _ => live.push(MarkedAllocation::new(&arena, layout(1 + rng.next(300), 1 << rng.next(5)), 10 + step)),
            }
        }
        live.into_iter().for_each(|live| live.free(&arena));
        settings.iter().for_each(MarkedAllocation::check);
        if call == 1_000 {
            used = source.used.get();
        }
    }
    assert!(
        used > 0 && source.used.get() < used + 8 * CHUNK_BYTES,
        "memory use grew from {used} to {}",
        source.used.get()
    );
}

#[test]
fn identical_calls_reuse_memory() {
    let source = BufferSource::new(1 << 20);
    let arena = Arena::new(&source);
    let starts: Vec<_> = (0..3)
        .map(|_| {
            let live: Vec<_> = (0..50).map(|marker| MarkedAllocation::new(&arena, layout(100, 4), marker)).collect();
            let first = live[0].start;
            live.into_iter().for_each(|live| live.free(&arena));
            first
        })
        .collect();
    assert_eq!(starts[0], starts[1]);
    assert_eq!(starts[1], starts[2]);
}

#[test]
fn resized_permanent_allocations_stay_intact() {
    for size in [50, 200] {
        let source = BufferSource::new(1 << 20);
        let arena = Arena::new(&source);
        let mut permanent = MarkedAllocation::new(&arena, layout(100, 1), 1);
        let other = MarkedAllocation::new(&arena, layout(30, 1), 2);
        let mut last = MarkedAllocation::new(&arena, layout(100, 1), 3);
        arena.keep();
        last.resize(&arena, size);
        permanent.resize(&arena, size);
        let call = MarkedAllocation::new(&arena, layout(500, 1), 4);
        [&permanent, &other, &last].into_iter().for_each(MarkedAllocation::check);
        call.free(&arena);
        [&permanent, &other, &last].into_iter().for_each(MarkedAllocation::check);
    }
}

#[test]
fn last_allocation_grows_in_place() {
    let source = BufferSource::new(1 << 20);
    let arena = Arena::new(&source);
    let mut live = MarkedAllocation::new(&arena, layout(10, 1), 1);
    let start = live.start;
    live.resize(&arena, 300);
    live.resize(&arena, 20);
    assert_eq!(live.start, start);
    assert_eq!(MarkedAllocation::new(&arena, layout(1, 1), 2).start, start.wrapping_add(20));
    live.resize(&arena, 21);
    assert_ne!(live.start, start);
}

#[test]
fn handles_non_contiguous_regions() {
    let source = BufferSource::new(1 << 20);
    let arena = Arena::new(&source);
    let below = MarkedAllocation::new(&arena, layout(900, 8), 1);
    source.skip(3 * CHUNK_BYTES);
    let above = MarkedAllocation::new(&arena, layout(900, 8), 2);
    below.check();
    below.free(&arena);
    above.check();
    let next = MarkedAllocation::new(&arena, layout(900, 8), 3);
    above.check();
    above.free(&arena);
    next.free(&arena);
}

#[test]
fn returns_null_when_out_of_memory() {
    let source = BufferSource::new(4 << 10);
    let arena = Arena::new(&source);
    let live = MarkedAllocation::new(&arena, layout(3 << 10, 8), 1);
    for size in [5 << 10, isize::MAX as usize - 7] {
        assert!(unsafe { arena.alloc(layout(size, 8)) }.is_null());
        assert!(unsafe { arena.realloc(live.start, live.layout, size) }.is_null());
    }
    live.free(&arena);
}
