//! Gives memory back to the system: what the allocators keep, and those parts of the program that only the start has run.

use std::ffi::{c_int, c_long, c_void};
use std::slice;

use libc::{MADV_DONTNEED, PF_W, PT_LOAD, dl_phdr_info};
use mimalloc as _;

/// `mi_option_purge_delay`: how many milliseconds freed memory is kept.
const PURGE_DELAY: c_int = 15;

#[allow(unsafe_code, reason = "the crate declares them only with a feature that needs another crate")]
// SAFETY: they take numbers, at any time.
unsafe extern "C" {
    safe fn mi_option_set(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
}

/// Keeps freed memory for the next messages: fetching it anew for each batch takes a tenth of the processor time.
pub(crate) fn work() {
    mi_option_set(PURGE_DELAY, 100);
}

/// Gives back all that is not needed, and from now on what is freed at once: with nothing allocated after it, it would stay.
pub(crate) fn rest() {
    // In this order: without a delay, the allocator no longer looks at what it has put off.
    purge();
    mi_option_set(PURGE_DELAY, 0);
    trim();
    release_code();
}

/// Gives back what was freed.
pub(crate) fn purge() {
    mi_collect(true);
}

/// What SQLite has freed.
pub(crate) fn trim() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "no crate wraps it")]
    // SAFETY: it takes a number, at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Leaves code and constants to the system's cache, from which they come back when they are needed.
fn release_code() {
    #[allow(unsafe_code, reason = "no crate wraps it")]
    // SAFETY: the function has the type that is asked for, and nothing else is handed over.
    unsafe {
        libc::dl_iterate_phdr(Some(release), std::ptr::null_mut());
    }
}

#[allow(unsafe_code, reason = "no crate wraps it")]
unsafe extern "C" fn release(program: *mut dl_phdr_info, _: usize, _: *mut c_void) -> c_int {
    // SAFETY: the caller hands over a valid description, whose headers are as many as it says.
    let (start, headers) = unsafe {
        let program = &*program;
        (program.dlpi_addr as usize, slice::from_raw_parts(program.dlpi_phdr, program.dlpi_phnum.into()))
    };
    // SAFETY: it only asks for a number.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    for header in headers.iter().filter(|header| header.p_type == PT_LOAD && header.p_flags & PF_W == 0) {
        let (first, length) = (start + header.p_vaddr as usize, header.p_memsz as usize);
        let before = first % page;
        // SAFETY: nobody can have written there, so each page is as it is in the file of the program. An error changes nothing.
        unsafe { libc::madvise((first - before) as *mut c_void, length + before, MADV_DONTNEED) };
    }
    // The program comes first. What comes after it is shared with others.
    1
}
