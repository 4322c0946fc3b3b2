//! The clocks that run only while a thread is on a CPU.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// The CPU time that the calling thread has used. Reading it takes a system call.
#[must_use]
pub fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)
        .map(Duration::from)
        .expect("invariant: every thread has a CPU clock")
}

/// The CPU time that all threads of this process have used.
#[must_use]
pub fn process_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID)
        .map(Duration::from)
        .expect("invariant: every process has a CPU clock")
}
