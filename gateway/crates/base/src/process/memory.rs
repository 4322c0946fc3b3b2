//! Returns freed heap memory to the operating system.

use std::ffi::{c_int, c_long};

use mimalloc as _;

/// `mi_option_purge_delay`: how long mimalloc keeps freed memory, in milliseconds.
const PURGE_DELAY: c_int = 15;

#[allow(unsafe_code, reason = "the mimalloc crate declares these only with a feature that adds a dependency")]
// SAFETY: both functions take plain values and may be called at any time.
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
}

/// Keeps freed memory for reuse under load. Requesting memory from the system for every batch costs 10 % of the CPU
/// time.
pub fn retain_freed() {
    mi_option_set(PURGE_DELAY, 100);
}

/// Releases all freed memory, and disables the purge delay. mimalloc runs a delayed purge only during a later
/// allocation, which an idle gateway may never make.
pub fn release_while_idle() {
    // Purge first: once the delay is zero, mimalloc ignores the purges that it has already postponed.
    purge();
    mi_option_set(PURGE_DELAY, 0);
    trim();
}

/// Releases the memory that Rust code has freed.
pub fn purge() {
    mi_collect(true);
}

/// Releases the memory that SQLite, which uses the C allocator, has freed.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "no crate wraps malloc_trim")]
    // SAFETY: the function takes a plain value and may be called at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}
