//! A decoder that misbehaves as its payload says: `loop`, `trap`, `memory`, `many` (2,000 objects) or `state` (100 KiB
//! of state). `add COUNT OFFSETS END` adds typed measurements, whose units end at that byte, and returns one object
//! for them. Any other payload gives one valid measurement for the device `hostile`.

#[cfg(target_arch = "wasm32")]
mod component {
    #![allow(unsafe_code, missing_docs, reason = "generated bindings")]
    use std::hint::black_box;

    use exports::tidegate::plugin::decoding::{Decoded, DecodedObject, Guest, Interest, RawMessage};
    use tidegate::plugin::measurements;

    wit_bindgen::generate!({ path: "../../wit", world: "decoder" });

    struct Component;

    impl Guest for Component {
        fn configure(_settings: String) -> Result<Interest, String> {
            Ok(Interest { source_key: None })
        }

        fn decode(message: RawMessage, state: Vec<u8>) -> Result<Decoded, String> {
            let measurement = DecodedObject {
                api: "measurements".to_owned(),
                external_id: "hostile".to_owned(),
                external_id_type: None,
                body: r#"{"type":"hostile","hostile":{"n":{"value":1}}}"#.to_owned(),
            };
            match message.payload.as_slice() {
                b"loop" => loop {
                    black_box(());
                },
                b"trap" => panic!("the payload asks for a trap"),
                b"memory" => loop {
                    black_box(vec![1_u8; 1 << 20].leak());
                },
                b"many" => Ok(Decoded { objects: vec![measurement; 2000], state }),
                b"state" => Ok(Decoded { objects: vec![measurement], state: vec![1; 100 << 10] }),
                [b'a', b'd', b'd', b' ', arguments @ ..] => {
                    add_measurements(&String::from_utf8_lossy(arguments));
                    Ok(Decoded { objects: vec![DecodedObject { body: String::new(), ..measurement }], state })
                }
                _ => Ok(Decoded { objects: vec![measurement], state }),
            }
        }
    }

    fn add_measurements(arguments: &str) {
        let numbers: Vec<u32> = arguments.split(' ').flat_map(str::parse).collect();
        let [count, offsets, end] = numbers[..] else { panic!("expected three numbers") };
        let spans: Vec<u32> = [0, 1, 0, 1, 0, 1, 1, end].into_iter().cycle().take(offsets as usize).collect();
        let text = format!("1°{}", "C".repeat(500));
        for _ in 0..count {
            measurements::add("hostile", None, &text, &spans);
        }
    }

    export!(Component);
}
