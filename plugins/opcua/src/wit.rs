//! The generated bindings of the `driver` world. They are compiled natively too, for their types.
#![allow(unsafe_code, missing_docs, clippy::all, reason = "generated bindings")]

wit_bindgen::generate!({ path: "../../wit", world: "driver" });

pub use self::exports::tidegate::plugin::driving::{
    Answer, CommandResult, DriverMessage, Event, Link, Query, Step, WaitingCommand,
};
pub use self::tidegate::plugin::commands::{Confirmation, NumberRange, Settable, SettableKind};
pub use self::tidegate::plugin::control::ValueTraits;
pub use self::tidegate::plugin::cryptography::{Certificate, HashAlgorithm, SignatureScheme};
pub use self::tidegate::plugin::device_types::DeviceValue;
pub use self::tidegate::plugin::values::{DiscreteValue, NamedValue};
