//! The decoder's state: the length of each array. A driver that has just started cannot know which elements a missing
//! or shortened array had, and their old readings must not stay valid.

use super::hash::stable_hash;

/// A hash of the device and the name, and the length.
const ENTRY_BYTES: usize = 9;
/// One for each possible node. They fit the gateway's default limit of 64 KiB.
const MAX_ENTRIES: usize = 5000;

/// Stores an array's length, and returns the previous one.
pub(super) fn replace_length(state: &mut Vec<u8>, device: &str, name: &str, length: u8) -> u8 {
    let key = stable_hash(&[device, name]).to_le_bytes();
    let (entries, _) = state.as_chunks_mut::<ENTRY_BYTES>();
    if let Some([.., stored]) = entries.iter_mut().find(|[other @ .., _]| *other == key) {
        return std::mem::replace(stored, length);
    }
    if length > 0 {
        if entries.len() >= MAX_ENTRIES {
            state.drain(..ENTRY_BYTES);
        }
        state.extend(key);
        state.push(length);
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_state_forgets_its_oldest_array() {
        let mut state = Vec::new();
        replace_length(&mut state, "plc", "oldest", 3);
        state.resize(MAX_ENTRIES * ENTRY_BYTES, 0);
        replace_length(&mut state, "plc", "newest", 4);
        assert_eq!(["oldest", "newest"].map(|name| replace_length(&mut state, "plc", name, 0)), [0, 4]);
        assert_eq!(state.len(), MAX_ENTRIES * ENTRY_BYTES);
    }
}
