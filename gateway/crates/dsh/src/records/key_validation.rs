//! Validates the keys and filters in record requests. Both are relative to a stream.

use tidegate_base::json::InvalidInput;
use tidegate_server::mqtt::topics::check_filter;

use crate::access::permissions::split_topic;
use crate::live::check_key;

/// Checks the key of a new record.
pub(super) fn check_record_key(key: &str) -> Result<(), InvalidInput> {
    check_relative(key)?;
    check_key(key).map_err(|reason| InvalidInput::new("key", format!("cannot be a topic: {reason}")))
}

/// Checks a filter that selects records or latest values.
pub(super) fn check_key_filter(key: &str) -> Result<(), InvalidInput> {
    check_relative(key)?;
    if key.split('/').any(|level| level == " ") {
        return Err(InvalidInput::new("key", "has a space as a level, which is what + means in a URL; write + as %2B"));
    }
    check_filter(key).map_err(|reason| InvalidInput::new("key", format!("cannot be a filter: {reason}")))
}

/// Rejects a full MQTT topic such as `/tt/s/a`. It would be a valid key, but no subscriber would expect it.
fn check_relative(key: &str) -> Result<(), InvalidInput> {
    match split_topic(key) {
        Some((stream, _)) => {
            Err(InvalidInput::new("key", format!("must be relative to the stream: leave out /tt/{stream}/")))
        }
        None => Ok(()),
    }
}
