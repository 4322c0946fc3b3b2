//! The threads that run plugins, and how tenants and batches share them.

pub(crate) mod batch_split;
pub(crate) mod fair_lock;
pub(crate) mod pace;
mod poll_batch;
pub(crate) mod pool;
pub(crate) mod thread;
