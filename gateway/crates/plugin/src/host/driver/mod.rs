//! The host side of the interfaces that only drivers import.

mod connection;
mod cryptography;
pub(crate) mod state;
