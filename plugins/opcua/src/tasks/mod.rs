//! The dialogues that run side by side on one connection. An error in any of them ends the connection.

mod browsing;
pub(crate) mod context;
pub(crate) mod polling;
pub(crate) mod queries;
pub(crate) mod receiving;
mod references;
pub(crate) mod setup;
mod subscription;
mod value_reader;
mod variables;
pub(crate) mod writes;
