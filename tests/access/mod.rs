//! Users, logins, roles, tenants, TLS and the audit log.

pub(crate) mod audit;
mod authentication;
mod login;
mod login_sessions;
mod permissions;
pub(crate) mod read_only;
mod refused_logins;
mod secrets;
mod tenants;
pub(crate) mod tls;
mod users;
