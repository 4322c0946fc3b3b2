//! A point before it is encoded, and the memory that it will take.

use tidegate_influxql::FieldType;

use crate::line_protocol::Field;

/// The limit of the gateway's text values. Only InfluxQL shows a longer string whole.
pub(super) const MAX_TEXT_BYTES: usize = 255;
/// The estimated memory of a point, a field and a text or on/off value until their commit, without their texts.
const POINT_BYTES: usize = 600;
const FIELD_BYTES: usize = 32;
const STATE_BYTES: usize = 500;
/// A body is in a row and in a message. A state is in its report and in two statements.
const BODY_COPIES: usize = 2;
const STATE_COPIES: usize = 3;

/// The point of a line, or a copy of one of its fields.
#[derive(Clone, Copy)]
pub(super) struct PointSpec<'a> {
    pub(super) line_number: usize,
    pub(super) device: u64,
    pub(super) time_ns: i64,
    pub(super) fragment: &'a str,
    pub(super) fields: &'a [Field<'a>],
    /// Replaces the key of a copy's only field.
    pub(super) new_key: Option<&'a str>,
    pub(super) unit: &'a str,
}

impl PointSpec<'_> {
    /// The estimated memory from its encoding until its commit.
    pub(super) fn expanded_bytes(&self) -> usize {
        let mut bytes = POINT_BYTES + BODY_COPIES * (escaped_bytes(self.fragment) + escaped_bytes(self.unit));
        for field in self.fields {
            let key = self.new_key.unwrap_or(&field.key);
            bytes += FIELD_BYTES + BODY_COPIES * (escaped_bytes(key) + escaped_bytes(&field.value));
            // The name of each state repeats the fragment.
            if matches!(field.field_type, FieldType::Boolean | FieldType::String) {
                let text_bytes = self.fragment.len() + key.len() + field.value.len().min(MAX_TEXT_BYTES);
                bytes += STATE_BYTES + STATE_COPIES * text_bytes;
            }
        }
        bytes
    }
}

/// About the length of a text in JSON, where a control character takes six bytes.
fn escaped_bytes(text: &str) -> usize {
    text.len() + 5 * text.bytes().filter(u8::is_ascii_control).count()
}

#[cfg(test)]
impl<'a> PointSpec<'a> {
    /// The point of a line, for the device 1.
    pub(super) fn of_test_line(line_number: usize, line: &'a crate::line_protocol::Line<'a>) -> Self {
        let time_ns = line.time_ns.unwrap_or(0);
        Self {
            line_number,
            device: 1,
            time_ns,
            fragment: &line.measurement,
            fields: &line.fields,
            new_key: None,
            unit: "",
        }
    }
}
