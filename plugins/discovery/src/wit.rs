//! The generated bindings of the `codec` world. They are compiled natively too, because their types are the plugin's
//! data model.
#![allow(unsafe_code, missing_docs, clippy::all, reason = "generated bindings")]

wit_bindgen::generate!({ path: "../../wit", world: "codec" });

pub use self::tidegate::plugin::commands::{Confirmation, NumberRange, Settable, SettableKind};
pub use self::tidegate::plugin::control::{TimerRequest, ValueTraits};
pub use self::tidegate::plugin::device_types::DeviceValue;
pub use self::tidegate::plugin::discovery::{
    AnnouncedCommand, AnnouncedDevice, AnnouncedEntity, AnnouncedValue, Announcement, AnnouncementDetails,
    AvailabilityMode, Binding, EntityAvailability, EntityDetails, StateRequest, TopicBinding, UnusableEntity,
};
pub use self::tidegate::plugin::quality::{ValueClass, ValueFacts};
pub use self::tidegate::plugin::values::{DiscreteValue, NamedValue};
