//! What measurements and events have in common.

use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_engine::writer::Change;
use tidegate_store::ObjectRow;

use super::object::NewObject;
use super::object_kind::DeviceObject;

/// An object type that is stored as it arrives and changes no other object.
pub trait Ingestible: DeviceObject {
    /// Parses one object.
    fn parse(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput>;

    /// Creates the stored form of a new object.
    fn from_new(id: u64, new: NewObject, now_ms: i64) -> Self;

    /// Returns the list in `change` that takes rows of this type.
    fn rows(change: &mut Change) -> &mut Vec<ObjectRow>;
}
