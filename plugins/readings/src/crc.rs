//! The CRC-16 with the polynomial 0x8005. Modbus RTU and P1 telegrams differ only in its initial value.

/// 0x8005 with its bits reversed, because the lowest bit of each byte comes first.
const REFLECTED_POLYNOMIAL: u16 = 0xa001;

/// Returns CRC-16/MODBUS. It is zero for a frame that ends with its correct CRC.
#[must_use]
pub fn crc16_modbus(bytes: &[u8]) -> u16 {
    crc16(u16::MAX, bytes)
}

/// Returns CRC-16/ARC.
#[must_use]
pub fn crc16_arc(bytes: &[u8]) -> u16 {
    crc16(0, bytes)
}

fn crc16(initial: u16, bytes: &[u8]) -> u16 {
    let mut crc = initial;
    for byte in bytes {
        crc ^= u16::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ ((crc & 1) * REFLECTED_POLYNOMIAL);
        }
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_variants_have_their_standard_check_values() {
        assert_eq!(crc16_modbus(b"123456789"), 0x4b37);
        assert_eq!(crc16_arc(b"123456789"), 0xbb3d);
    }
}
