//! `/tidegate/v1/mqtt` and `/tidegate/v1/bridges`: the broker and its bridges.

pub mod bridges;
pub(crate) mod broker;
pub(crate) mod publish;
