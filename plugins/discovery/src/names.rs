//! The names and labels of values. Rules and stored history depend on the names, so these functions must not change.

use readings::measurement::{RESERVED_FRAGMENTS, RESERVED_SERIES, push_key, selector};

/// The value that holds a device's availability.
pub(crate) const AVAILABILITY: &str = "online";

/// Returns the name under which the value at these keys is stored. The first key is the fragment.
pub(crate) fn value_name(keys: &[&str]) -> String {
    let mut fragment = String::new();
    let mut series = String::new();
    for (index, key) in keys.iter().enumerate() {
        // `DEVICE/VALUE` is split at the last slash.
        push_key(&key.replace('/', "_"), if index == 0 { &mut fragment } else { &mut series });
    }
    if RESERVED_FRAGMENTS.contains(&&*fragment) || [RESERVED_SERIES, AVAILABILITY].contains(&&*fragment) {
        fragment.push('_');
    }
    if series == RESERVED_SERIES {
        series.push('_');
    }
    if series.is_empty() { fragment } else { selector(&fragment, &series).into_owned() }
}

/// Turns `soil_moisture` into `Soil moisture`.
pub(crate) fn label(key: &str) -> String {
    let mut label = key.replace('_', " ");
    if let Some(first) = label.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    label
}
