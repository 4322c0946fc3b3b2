//! Streams, and their REST API for local services.

mod bulk;
mod crashes;
mod definitions;
mod history;
mod latest;
mod records;
