//! From bytes on a TCP connection to calls of services within a session. Each module uses those before it: `policy`,
//! `security`, `service`, `channel`, `client`, `endpoints`, `session`, `operations`.

mod channel;
pub(crate) mod client;
pub(crate) mod endpoints;
pub(crate) mod operations;
pub(crate) mod policy;
pub(crate) mod security;
pub(crate) mod service;
pub(crate) mod session;
