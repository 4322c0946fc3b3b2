//! The topics of one output. A device's or a value's name always becomes exactly one level.

use std::fmt::Write as _;

use siphasher::sip::SipHasher13;

use crate::gateway_ids::STATE_PREFIX;

pub(crate) const ONLINE: &str = "online";
pub(crate) const OFFLINE: &str = "offline";
/// A longer level is shortened, and gets a hash.
const MAX_LEVEL_BYTES: usize = 100;
const MAX_SLUG_CHARS: usize = 32;

/// A retained message. An empty payload deletes the topic's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Publication {
    pub(crate) topic: String,
    pub(crate) payload: String,
    /// States are frequent, and the next connection repeats them, so they need no acknowledgement.
    pub(crate) is_state: bool,
}

impl Publication {
    pub(crate) fn new(topic: String, payload: String) -> Self {
        Self { topic, payload, is_state: false }
    }

    pub(crate) fn availability(topic: String, is_available: bool) -> Self {
        Self::new(topic, if is_available { ONLINE } else { OFFLINE }.to_owned())
    }
}

pub(crate) struct Topics {
    pub(crate) prefix: String,
    pub(crate) id: String,
}

impl Topics {
    /// Where Home Assistant says that it has connected.
    pub(crate) fn birth(&self) -> String {
        format!("{}/status", self.prefix)
    }

    /// Whether the output is running.
    pub(crate) fn status(&self) -> String {
        format!("{STATE_PREFIX}{}/status", self.id)
    }

    /// The value `online` has the device's availability.
    pub(crate) fn state(&self, device: &str, value: &str) -> String {
        format!("{STATE_PREFIX}{}/{}/{}", self.id, level(device), level(value))
    }

    pub(crate) fn availability(&self, device: &str, value: &str) -> String {
        self.state(device, value) + "/availability"
    }

    pub(crate) fn command(&self, device: &str, value: &str) -> String {
        self.state(device, value) + "/set"
    }

    pub(crate) fn command_filter(&self) -> String {
        format!("{STATE_PREFIX}{}/+/+/set", self.id)
    }

    pub(crate) fn announcement(&self, component: &str, device: &str, value: &str) -> String {
        format!("{}/{component}/{}/{}/config", self.prefix, self.id, object_id(device, value))
    }

    /// Home Assistant keeps an entity's history and settings under this id, so its form must never change.
    pub(crate) fn unique_id(&self, device: &str, value: &str) -> String {
        format!("tidegate_{}_{}", self.id, object_id(device, value))
    }
}

/// The same in every version.
pub(crate) fn stable_hash(text: &str) -> u64 {
    SipHasher13::new().hash(text.as_bytes())
}

/// Percent-encodes everything that a broker could take for syntax, or refuse.
fn level(name: &str) -> String {
    let mut level = String::with_capacity(name.len());
    for char in name.chars() {
        if char.is_alphanumeric() || "_-.:".contains(char) {
            level.push(char);
            continue;
        }
        for byte in char.encode_utf8(&mut [0; 4]).bytes() {
            let _ = write!(level, "%{byte:02X}");
        }
    }
    if level.len() > MAX_LEVEL_BYTES { format!("{}~{:016x}", slug(name), stable_hash(name)) } else { level }
}

/// Home Assistant accepts few characters here, so a hash keeps similar names apart.
fn object_id(device: &str, value: &str) -> String {
    let hash = stable_hash(&format!("{}/{}", level(device), level(value)));
    format!("{}_{}_{hash:016x}", slug(device), slug(value))
}

fn slug(name: &str) -> String {
    name.chars().take(MAX_SLUG_CHARS).map(|char| if char.is_ascii_alphanumeric() { char } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_short_level_of_its_own() {
        assert_eq!(level("Küche.a/+#$ %\0\u{ffff}"), "Küche.a%2F%2B%23%24%20%25%00%EF%BF%BF");
        let [first, second] = ["1", "2"].map(|end| level(&("/".repeat(1000) + end)));
        assert!(first != second && first.len() <= MAX_LEVEL_BYTES && !first.contains('/'), "{first}");
        assert_ne!(object_id("a_b", "c"), object_id("a", "b_c"));
    }
}
