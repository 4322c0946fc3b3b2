//! Constant tags, which let a receiver keep the data of several gateways apart.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use tidegate_base::json::InvalidInput;

const MAX_TAGS: usize = 16;
/// Of all names and values. Every line of line protocol repeats them.
const MAX_TOTAL_BYTES: usize = 512;

/// The field of the formats that can carry tags.
#[derive(Deserialize, JsonSchema)]
pub(super) struct TagsField {
    /// Up to 16 constant texts to add to all data, such as `{ site = "north" }`. Only for the formats `values` and
    /// `influx`.
    tags: Option<BTreeMap<String, String>>,
}

impl TagsField {
    /// The rules are those of InfluxDB for both formats, so that a tag arrives everywhere as it is written.
    pub(super) fn validate(self) -> Result<BTreeMap<String, String>, InvalidInput> {
        let tags = self.tags.unwrap_or_default();
        let bytes: usize = tags.iter().map(|(name, value)| name.len() + value.len()).sum();
        if tags.len() > MAX_TAGS || bytes > MAX_TOTAL_BYTES {
            let reason = format!("must be at most {MAX_TAGS}, with {MAX_TOTAL_BYTES} bytes in total");
            return Err(InvalidInput::new("tags", reason));
        }
        for (name, value) in &tags {
            if !is_tag_name(name) {
                let reason = format!("has the invalid name {name:?}; use letters, digits, _ and -, and a letter first");
                return Err(InvalidInput::new("tags", reason));
            }
            if value.is_empty() || value.contains(|char: char| char.is_control() || char == '\\') {
                let reason = "must not be empty, or have a backslash or a control character";
                return Err(InvalidInput::new(&format!("tags.{name}"), reason));
            }
        }
        Ok(tags)
    }
}

fn is_tag_name(name: &str) -> bool {
    name.starts_with(|char: char| char.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}
