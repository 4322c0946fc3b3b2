//! SmartREST 2.0 with static templates: the CSV rows that devices publish, and the rows that deliver operations to
//! them.
//!
//! Each row is translated into the equivalent REST requests, so behaviour does not depend on the device's protocol.
//!
//! A row that arrives late must not overwrite newer data. Its time is compared with stored events, or with the time in
//! the fragment that it would replace, so the managed object needs no extra fields.

mod control_characters;
mod csv;
mod decimal_comma;
mod device_parameters;
mod excerpt;
mod executor;
mod inventory_templates;
mod json_builder;
mod operation_status_templates;
mod outgoing_operations;
mod parameters;
mod task;
mod telemetry_templates;
mod template_table;
#[cfg(test)]
mod tests;

pub(in crate::mqtt) use self::csv::write_row;
use self::executor::object_path;
pub(in crate::mqtt) use self::executor::{
    DOWNSTREAM_TOPIC, ERROR_TOPIC, RowPublisher, RowReply, RowResults, TargetDevice, child_row, declared_name_and_type,
    error_reply, execute,
};
pub(in crate::mqtt) use self::outgoing_operations::operation_row;
pub(in crate::mqtt) use self::template_table::has_only_measurements;
