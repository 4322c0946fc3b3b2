//! The threads that run plugins, and how tenants and batches share them.

pub(crate) mod batch_split;
pub(crate) mod fair_lock;
pub(crate) mod pool;
mod shared_trip;
pub(crate) mod thread;
