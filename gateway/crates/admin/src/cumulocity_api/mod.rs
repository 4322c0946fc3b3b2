//! The administrative routes that follow Cumulocity's API: users, device registration and messaging management.

pub(crate) mod device_registration;
pub(crate) mod messaging_management;
pub(crate) mod users;
