//! The generated bindings of the `driver` world. They are compiled natively too, because their types are the driver's
//! data model.
#![allow(unsafe_code, missing_docs, clippy::all, reason = "generated bindings")]

wit_bindgen::generate!({ path: "../../wit", world: "driver", pub_export_macro: true });

pub use self::exports::tidegate::plugin::driving::{
    Answer, CommandResult, DriverMessage, Event, Link, Query, Step, WaitingCommand,
};
pub use self::tidegate::plugin::commands::{Confirmation, NumberRange, Settable, SettableKind};
pub use self::tidegate::plugin::control::ValueTraits;
pub use self::tidegate::plugin::device_types::DeviceValue;
pub use self::tidegate::plugin::discovery::AnnouncedValue;
pub use self::tidegate::plugin::quality::{ValueClass, ValueFacts};
pub use self::tidegate::plugin::values::{DiscreteValue, NamedValue};

impl Default for Step {
    fn default() -> Self {
        Self {
            send: Vec::new(),
            messages: Vec::new(),
            wake_at: None,
            started: None,
            results: Vec::new(),
            answers: Vec::new(),
            problems: None,
            reopen: None,
        }
    }
}
