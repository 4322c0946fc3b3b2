//! Streams, and what services on the box do with them.

mod bulk;
mod crashes;
mod definitions;
mod history;
mod latest;
mod records;
