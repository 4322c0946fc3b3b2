//! From bytes on a TCP connection to calls of services within a session. Each module uses those before it: `policy`,
//! `security`, `service`, `channel`, `client`, `endpoints`, `known_server`, `rsa15`, `session`, `operations`.

mod channel;
pub(crate) mod client;
pub(crate) mod endpoints;
pub(crate) mod known_server;
pub(crate) mod operations;
pub(crate) mod policy;
mod rsa15;
pub(crate) mod security;
pub(crate) mod service;
pub(crate) mod session;
