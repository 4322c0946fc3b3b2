//! Decides when freed heap memory returns to the operating system.
//!
//! The allocator has one setting for the whole process, so each busy component holds a [`HeapRetention`].

use std::ffi::{c_int, c_long};

use mimalloc as _;
use parking_lot::Mutex;

/// `mi_option_purge_delay`: how long mimalloc keeps freed memory, in milliseconds.
const PURGE_DELAY: c_int = 15;
const BUSY_PURGE_DELAY_MS: c_long = 100;

/// How many [`HeapRetention`]s exist. The purge delay changes only under this lock.
static RETENTION_COUNT: Mutex<usize> = Mutex::new(0);

#[allow(unsafe_code, reason = "the mimalloc crate declares these only with a feature that adds a dependency")]
// SAFETY: these functions take plain values and may be called at any time.
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_collect(force: bool);
}

/// Keeps freed memory for reuse under load. Requesting memory from the system for every batch costs 10 % of the CPU
/// time.
///
/// Dropping the last one calls [`release_freed`], which can take milliseconds.
#[must_use]
pub struct HeapRetention(());

impl HeapRetention {
    /// Keeps freed memory at least until the result is dropped.
    pub fn acquire() -> Self {
        let mut count = RETENTION_COUNT.lock();
        *count += 1;
        mi_option_set(PURGE_DELAY, BUSY_PURGE_DELAY_MS);
        Self(())
    }
}

impl Drop for HeapRetention {
    fn drop(&mut self) {
        let is_last = {
            let mut count = RETENTION_COUNT.lock();
            *count -= 1;
            *count == 0
        };
        if is_last {
            release_freed();
        }
    }
}

/// Releases all freed memory. Unless a [`HeapRetention`] exists, it also disables the purge delay: mimalloc runs a
/// delayed purge only during a later allocation, which an idle gateway may never make.
pub fn release_freed() {
    // Purge first: once the delay is zero, mimalloc ignores the purges that it has already postponed.
    purge();
    let count = RETENTION_COUNT.lock();
    if *count == 0 {
        mi_option_set(PURGE_DELAY, 0);
    }
    drop(count);
    trim();
}

/// Releases the memory that Rust code has freed.
pub fn purge() {
    mi_collect(true);
}

/// Releases the memory that SQLite, which uses the C allocator, has freed.
pub fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[allow(unsafe_code, reason = "no crate wraps malloc_trim")]
    // SAFETY: the function takes a plain value and may be called at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_memory_is_kept_until_the_last_retention_ends() {
        let writer = HeapRetention::acquire();
        let broker = HeapRetention::acquire();
        drop(writer);
        release_freed();
        assert_eq!(mi_option_get(PURGE_DELAY), BUSY_PURGE_DELAY_MS);
        drop(broker);
        assert_eq!(mi_option_get(PURGE_DELAY), 0);
    }
}
