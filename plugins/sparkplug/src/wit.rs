//! The generated bindings of the `codec` world. They are compiled natively too, for their types.
#![allow(unsafe_code, missing_docs, clippy::all, reason = "generated bindings")]

wit_bindgen::generate!({ path: "../../wit", world: "codec" });

pub use self::tidegate::plugin::discovery::{
    AnnouncedDevice, AnnouncedValue, Announcement, Binding, StateRequest, TopicBinding, UnusableEntity,
};
pub use self::tidegate::plugin::values::{DiscreteValue, NamedValue};
