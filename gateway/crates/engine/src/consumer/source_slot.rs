//! Slots: the hash buckets by which sources are assigned to members, held queues and canaries.

use tidegate_base::message::SourceId;

/// A 16-bit hash of a message's source. All sources in a slot are routed together, which keeps each of them in order.
/// 65,536 slots spread the load finely, and two bytes keep a topic's message list small.
pub(crate) type Slot = u16;

/// Returns the slot of a source. Slots are stored with messages, so this function must never change.
#[must_use]
pub fn slot_of(source: &SourceId) -> Slot {
    slot_of_text(source.as_str())
}

/// Returns the slot of a stored frame, whose first line is `/<tenant>/<kind>/<source>`.
pub(crate) fn slot_of_frame(frame: &[u8]) -> Slot {
    let description = frame.split(|byte| *byte == b'\n').next().unwrap_or_default();
    slot_of_text(String::from_utf8_lossy(description).splitn(4, '/').nth(3).unwrap_or_default())
}

fn slot_of_text(source: &str) -> Slot {
    u16::try_from(hash(source) >> 48).expect("invariant: 16 bits are left")
}

/// FNV-1a, followed by `mix_bits`. Its results are stored, so it must never change.
#[must_use]
pub fn hash(text: &str) -> u64 {
    mix_bits(
        text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)),
    )
}

/// The finalizer of MurmurHash3: every input bit affects every output bit.
pub(super) fn mix_bits(mut hash: u64) -> u64 {
    for factor in [0xff51_afd7_ed55_8ccd, 0xc4ce_b9fe_1a85_ec53] {
        hash = (hash ^ (hash >> 33)).wrapping_mul(factor);
    }
    hash ^ (hash >> 33)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Slots are stored, so changing a source's slot would reorder the messages that are on disk.
    #[test]
    fn slot_values_are_stable() {
        assert_eq!(["1", "1001", "4711"].map(|id| slot_of(&SourceId::from(id))), [31_800, 48_591, 40_669]);
        assert_eq!(slot_of_frame(b"/edge/measurements/1001\nCREATE\n\n{}"), 48_591);
    }
}
