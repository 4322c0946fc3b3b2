//! The keys and certificates of drivers. All primitives are those of `aws-lc-rs`.

pub(crate) mod certificate;
pub(crate) mod driver_key;
