//! Estimates how much memory a guest has touched, from the page faults of the thread that calls it.
//!
//! An instance's initial memory takes no RAM until the guest writes to it, and most guests never write to most of it.
//! wasmtime does not reveal the address of a component's memory, so the kernel cannot be asked about its pages. But each
//! of them costs a page fault. The gateway's own faults during a call count too, so the estimate errs on the high side.

/// The size of all pages on which this thread has had a fault. Reading it takes a system call.
#[cfg(target_os = "linux")]
pub(super) fn faulted_bytes() -> Option<u64> {
    use std::sync::LazyLock;

    use nix::sys::resource::{UsageWho, getrusage};
    use nix::unistd::{SysconfVar, sysconf};

    static PAGE_BYTES: LazyLock<Option<u64>> = LazyLock::new(|| sysconf(SysconfVar::PAGE_SIZE).ok()??.try_into().ok());
    let usage = getrusage(UsageWho::RUSAGE_THREAD).ok()?;
    let faults = u64::try_from(usage.minor_page_faults() + usage.major_page_faults()).ok()?;
    Some(faults * (*PAGE_BYTES)?)
}

/// Other systems do not count page faults by thread.
#[cfg(not(target_os = "linux"))]
pub(super) fn faulted_bytes() -> Option<u64> {
    None
}
