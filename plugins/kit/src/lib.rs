//! Code shared by the example plugins: settings parsing, exact numbers, units and per-source state.

mod decimal;
mod number;
mod selector;
mod state;
mod unit;

use serde::Deserialize;
use serde::de::DeserializeOwned;

pub use self::decimal::Decimal;
pub use self::number::{Number, Reading};
pub use self::selector::{MessageParts, Selector};
pub use self::state::{StoredValue, update_state};
pub use self::unit::{Convert, StateWithUnit, UnitConverter};

/// Parses JSON settings.
///
/// # Errors
/// Returns a message for the user that describes the error and its position.
pub fn settings<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| error.to_string())
}

/// A JSON pointer (RFC 6901) in the settings, which locates a value in the message body.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Pointer(String);

impl Pointer {
    /// Returns the pointer as written in the settings.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the pointer to the field `name` of the object at this pointer. `name` must not need escaping.
    #[must_use]
    pub fn member(&self, name: &str) -> String {
        format!("{}/{name}", self.0)
    }

    /// Splits the pointer into the pointer to the parent and the unescaped field name or index.
    fn split_last(&self) -> (&str, String) {
        let (parent, name) = self.0.rsplit_once('/').unwrap_or_default();
        (parent, name.replace("~1", "/").replace("~0", "~"))
    }
}

impl TryFrom<String> for Pointer {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.starts_with('/') {
            Ok(Self(text))
        } else {
            Err(format!("`{text}` is no JSON pointer, which starts with a slash, as in `/c8y_Temperature/T/value`"))
        }
    }
}

/// The pointer to a number. In the settings, it is the name of a value, such as `temperature` or `ENERGY.Power`, or a
/// JSON pointer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ValuePointer(pub Pointer);

impl TryFrom<String> for ValuePointer {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if text.starts_with('/') {
            return Ok(Self(Pointer(text)));
        }
        let (fragment, series) = text.split_once('.').unwrap_or((&text, &text));
        // No decoder gives a series the name `value`, so this is a path into the body.
        let is_path = text.ends_with("/value") || text.ends_with(".value");
        if is_path || fragment.is_empty() || series.is_empty() {
            let expected = "the name of a value, such as `temperature`, or a JSON pointer, which starts with a slash";
            return Err(format!("`{text}` must be {expected}"));
        }
        let escape = |key: &str| key.replace('~', "~0").replace('/', "~1");
        Ok(Self(Pointer(format!("/{}/{}/value", escape(fragment), escape(series)))))
    }
}

/// Whether a message of this API has on/off values and texts. Outputs get only their changes, so a filter that thins
/// out readings must let it pass.
#[must_use]
pub fn is_states(api: Option<&str>) -> bool {
    api == Some("states")
}

/// Whether a message of this API raises, changes or clears an alarm.
#[must_use]
pub fn is_alarm(api: Option<&str>) -> bool {
    api == Some("alarms")
}

/// How a filter handles messages that lack the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Missing {
    /// Drop the message.
    Drop,
    /// Pass the message.
    Pass,
    /// Pass alarms and events, which a condition on readings says nothing about, and drop other messages.
    #[default]
    #[serde(skip)]
    PassAlarmsAndEvents,
}

impl Missing {
    /// Whether a message of this API passes without the value.
    #[must_use]
    pub fn passes(self, api: Option<&str>) -> bool {
        match self {
            Self::Drop => false,
            Self::Pass => true,
            Self::PassAlarmsAndEvents => is_alarm(api) || api == Some("events"),
        }
    }

    /// Whether a message passes whose value cannot be converted.
    ///
    /// # Errors
    /// Returns `reason` unless the user has chosen, because dropping such readings would hide a mistake.
    pub fn passes_inconvertible(self, reason: String) -> Result<bool, String> {
        if self == Self::PassAlarmsAndEvents { Err(reason) } else { Ok(self == Self::Pass) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointer_must_start_with_a_slash() {
        assert_eq!(settings::<Pointer>(r#""/a/b""#).map(|pointer| pointer.member("c")), Ok("/a/b/c".to_owned()));
        assert_eq!(
            settings::<Pointer>(r#""a/b""#),
            Err("`a/b` is no JSON pointer, which starts with a slash, as in `/c8y_Temperature/T/value`".to_owned())
        );
    }
}
