//! Read connections, and the limits on their reads.

pub(crate) mod insert_watch;
pub(crate) mod long_reads;
pub(crate) mod message_scan;
pub(crate) mod read_faults;
pub(crate) mod read_timer;
pub(crate) mod snapshot;
