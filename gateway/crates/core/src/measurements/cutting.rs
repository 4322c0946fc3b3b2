//! Cuts values out of a measurement. The rest of its body keeps its bytes.

use std::borrow::Cow;

use tidegate_base::json;
use tidegate_base::reading::{NamedValue, for_each_value};

/// What is left of a measurement without the selected readings.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Remainder {
    /// It has no selected reading.
    Unchanged,
    /// The new body.
    Body(Vec<u8>),
    /// It has no other value.
    Nothing,
}

/// Calls `is_selected` once for each value of a valid measurement, and returns the fields without the selected ones.
pub(crate) fn cut_values(object: &str, mut is_selected: impl FnMut(&NamedValue<'_>) -> bool) -> Remainder {
    // A series is identified by where its text starts, because its name can have several spellings.
    let mut selected = Vec::new();
    let mut has_other_values = false;
    let sort = |value: NamedValue<'_>| {
        if is_selected(&value) {
            selected.push(value.raw.as_ptr());
        } else {
            has_other_values = true;
        }
        Ok(())
    };
    if for_each_value(object, sort).is_err() || selected.is_empty() {
        return Remainder::Unchanged;
    }
    if !has_other_values {
        return Remainder::Nothing;
    }
    let rest = edit_fields(object, |fragment| {
        if !selected.iter().any(|start| fragment.as_bytes().as_ptr_range().contains(start)) {
            return Some(fragment.into());
        }
        let rest = edit_fields(fragment, |series| (!selected.contains(&series.as_ptr())).then_some(series.into()));
        rest.contains('"').then_some(rest.into())
    });
    Remainder::Body(rest.as_bytes()[1..rest.len() - 1].to_vec())
}

/// Copies a JSON object that [`for_each_value`] has read. `edit` gets the text of each field's value, and returns the
/// new text, or `None` to drop the field.
fn edit_fields<'a>(object: &'a str, edit: impl Fn(&'a str) -> Option<Cow<'a, str>>) -> String {
    let mut edited = String::from("{");
    let mut copied = edited.len();
    let walked = json::for_each_field(object, |_, raw| {
        let start = raw.as_ptr().addr() - object.as_ptr().addr();
        if let Some(value) = edit(raw) {
            let comma_and_name = &object[copied..start];
            let name = comma_and_name.trim_start().strip_prefix(',').filter(|_| edited == "{");
            edited.push_str(name.unwrap_or(comma_and_name));
            edited.push_str(&value);
        }
        copied = start + raw.len();
        Ok(())
    });
    walked.expect("invariant: the object has been read before");
    edited + &object[copied..]
}
