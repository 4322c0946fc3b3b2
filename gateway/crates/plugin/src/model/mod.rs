//! The types in which decoders and drivers describe devices, values and commands.

pub(crate) mod announcement;
pub(crate) mod decoded_object;
pub(crate) mod device_value;
pub mod exchange;
pub(crate) mod settable;
pub(crate) mod source_key;
