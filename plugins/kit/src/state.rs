//! The state that the gateway keeps for a source. It is JSON text, so that `tidegate plugin state` can show it.

/// A value that a filter remembers about a source. Stored states must stay readable in later releases.
pub trait StoredValue: Clone + PartialEq {
    /// Returns the value as JSON text.
    fn to_text(self) -> String;

    /// Parses the result of [`StoredValue::to_text`].
    fn from_text(text: &str) -> Option<Self>;
}

macro_rules! stored_as_displayed {
    ($($type:ty),*) => {$(
        impl StoredValue for $type {
            fn to_text(self) -> String {
                self.to_string()
            }

            fn from_text(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )*};
}

stored_as_displayed!(bool, i64, u32);

/// Calls `update` with the value in `stored`, or with `None` for a new source. If it changes the value, calls `store`.
pub fn update_state<T: StoredValue, R>(
    stored: &[u8],
    store: impl FnOnce(&[u8]),
    update: impl FnOnce(&mut Option<T>) -> R,
) -> R {
    let before = str::from_utf8(stored).ok().and_then(T::from_text);
    let mut state = before.clone();
    let result = update(&mut state);
    if state != before {
        let text = state.map(T::to_text).unwrap_or_default();
        // A state without content is stored as nothing, like that of a new source.
        if text.as_bytes() != stored {
            store(text.as_bytes());
        }
    }
    result
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::{Number, StateWithUnit};

    #[test]
    fn numbers_keep_all_digits() {
        for (text, stored) in [
            ("21.50", "21.50"),
            ("-0.05", "-5e-2"),
            ("8949020000012345686", "8949020000012345686"),
            ("1.5e300", "15e299"),
            ("0", "0"),
        ] {
            let number = Number::in_field(text.parse().unwrap(), &format!("[{text}]"), "0");
            assert_eq!(number.to_text(), stored);
            assert_eq!(Number::from_text(stored), Some(number), "{text}");
        }
    }

    #[test]
    fn only_a_change_is_stored() {
        let stored_after = |stored: &[u8], value| {
            let mut written = None;
            update_state(stored, |bytes| written = Some(bytes.to_vec()), |state| *state = value);
            written
        };
        assert_eq!(stored_after(b"", Some(true)), Some(b"true".to_vec()));
        assert_eq!(stored_after(b"true", Some(true)), None);
        assert_eq!(stored_after(b"true", None), Some(Vec::new()));
        let add_empty = |state: &mut Option<StateWithUnit<bool>>| *state = Some(StateWithUnit::default());
        update_state(b"", |_| panic!("an empty state was stored"), add_empty);
    }
}
