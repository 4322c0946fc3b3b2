//! The dialogues that run side by side on one connection. An error in any of them ends the connection.

mod browsing;
pub(crate) mod context;
pub(crate) mod queries;
pub(crate) mod receiving;
pub(crate) mod setup;
mod variables;
pub(crate) mod writes;
