//! The clock that runs only while a thread is on a CPU.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// The CPU time that the calling thread has used. Reading it takes a system call.
#[must_use]
pub fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)
        .map(Duration::from)
        .expect("invariant: every thread has a CPU clock")
}
