//! Looks up values in JSON text. Each result is a slice of the original text.

use std::collections::HashMap;

use serde::Deserialize;
use serde_json::value::RawValue;

/// Returns the value at a JSON pointer (RFC 6901). Descends into objects only. If a key is duplicated, the last one
/// wins.
pub(crate) fn by_pointer<'a>(text: &'a str, pointer: &str) -> Option<&'a RawValue> {
    let mut value: &RawValue = serde_json::from_str(text).ok()?;
    for name in pointer.split('/').skip(1) {
        let name = name.replace("~1", "/").replace("~0", "~");
        value = fields(value)?.get(&name)?;
    }
    Some(value)
}

/// Returns the fields of an object.
pub(crate) fn fields(object: &RawValue) -> Option<HashMap<String, &RawValue>> {
    HashMap::deserialize(object).ok()
}
