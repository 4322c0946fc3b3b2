//! Seeded property tests of the decoders, and node ids as text.

use crate::binary::{DataType, NodeAddress, Reader, Value};
use crate::simulation::fuzzing::fuzz;
use crate::simulation::server::encode;

/// Xorshift.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    /// Prefers what makes valid masks, types and lengths.
    fn bytes(&mut self, max_count: u64) -> Vec<u8> {
        let count = 1 + self.next() % max_count;
        let byte = |number: u64| number as u8 & [0, 0, 0, 3, 0x1F, 0x9F, 0xFF][(number >> 8) as usize % 7];
        (0..count).map(|_| byte(self.next())).collect()
    }
}

#[test]
fn any_bytes_are_a_value_or_an_error() {
    let mut random = Random(1);
    for _ in 0..30_000 {
        let start = [0, 0, 0, 0, random.next() as u8 | 1, random.next() as u8 & 0xDF];
        fuzz(&[&start[..], &random.bytes(60)].concat());
        fuzz(&[&b"\0\0\0\0\x01\x01d\x01\x01\0\0\0\0\0\0\xE0\x01\x02"[..], &random.bytes(12)].concat());
    }
}

#[test]
fn a_dialogue_survives_damage_to_any_response() {
    let mut random = Random(2);
    for _ in 0..1000 {
        fuzz(&[&random.next().to_le_bytes()[..4], &random.bytes(6)].concat());
    }
}

#[test]
fn numbers_keep_their_value_from_the_wire_to_json() {
    let mut random = Random(3);
    for _ in 0..2000 {
        let bits = random.next();
        let to_json = |value, data_type| Reader::new(&encode(&value, data_type)).data_value().unwrap().value.to_json();
        assert_eq!(to_json(Value::Unsigned(bits), DataType::UInt64).parse(), Ok(bits));
        assert_eq!(to_json(Value::Unsigned(bits), DataType::Int64).parse(), Ok(bits as i64));
        assert_eq!(to_json(Value::Unsigned(bits), DataType::Int16).parse(), Ok(bits as i16));
        let float = f32::from_bits(bits as u32);
        assert_eq!(to_json(Value::Float(float), DataType::Float).parse().ok(), float.is_finite().then_some(float));
        let double = f64::from_bits(bits);
        assert_eq!(to_json(Value::Double(double), DataType::Double).parse().ok(), double.is_finite().then_some(double));
    }
}

#[test]
fn node_ids_have_the_standard_text() {
    for (bytes, text) in [
        (&b"\0\x55"[..], "i=85"),
        (b"\x01\x05\x01\x04", "ns=5;i=1025"),
        (b"\x03\x03\0\x07\0\0\0\"a\";b=c", "ns=3;s=\"a\";b=c"),
        (
            b"\x04\x01\0\x03\x02\x01\0\x05\x04\x07\x06\x08\x09\x0a\x0b\x0c\x0d\x0e\x0f",
            "ns=1;g=00010203-0405-0607-0809-0a0b0c0d0e0f",
        ),
        (b"\x05\x01\0\x02\0\0\0\x01\xff", "ns=1;b=Af8="),
        (b"\x80\x01\x04\0\0\0a;b%", "nsu=a%3Bb%25;i=1"),
    ] {
        let (decoded, _) = Reader::new(bytes).expanded_node_id().unwrap();
        assert_eq!(decoded.to_string(), text);
        let parsed = NodeAddress::parse(text).unwrap();
        assert_eq!((parsed.namespace, parsed.identifier), (decoded.namespace, decoded.identifier));
    }
    for text in ["", "85", "ns=70000;i=1", "ns=1;i=-1", "ns=1;g=0102", "ns=1;b=!", "ns=1"] {
        assert!(NodeAddress::parse(text).is_err(), "{text}");
    }
}
