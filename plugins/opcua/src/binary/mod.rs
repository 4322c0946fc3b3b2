//! The binary encoding of OPC UA's built-in types (Part 6, 5.2).

mod error;
mod node_id;
mod reader;
pub(crate) mod status;
mod value;
mod variant;
mod writer;

pub(crate) use self::error::{Error, Result};
pub(crate) use self::node_id::{Namespace, NodeAddress, NodeId};
pub(crate) use self::reader::Reader;
pub(crate) use self::status::Status;
pub(crate) use self::value::{DataType, DataValue, MAX_ELEMENTS, Value};
pub(crate) use self::writer::Writer;
