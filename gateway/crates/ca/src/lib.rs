//! The local certificate authority (CA) of `serve --tls`.
//!
//! The CA's key and certificate share one file, which is written once, so a power cut cannot separate them. The gateway
//! never replaces that file, because every client would have to trust the new CA.
//!
//! The server's certificate exists only in memory. A handshake issues a new one if the dates no longer suit the clock,
//! so renewal needs neither a timer nor the disk.

mod certificate;
mod constraints;
mod hosts;
mod local_ca;
mod rsa_key;
#[cfg(test)]
mod tests;
mod validity;

pub use self::certificate::CaCertificate;
pub use self::hosts::{HostSettings, Machine};
pub use self::local_ca::LocalCa;
