//! A decoder that misbehaves as its payload says: `loop`, `trap`, `memory`, `many` (2,000 objects) or `state` (100 KiB
//! of state). Any other payload gives one valid measurement for the device `hostile`.

#[cfg(target_arch = "wasm32")]
mod component {
    #![allow(unsafe_code, missing_docs, reason = "generated bindings")]
    use std::hint::black_box;

    use exports::tidegate::plugin::decoding::{Decoded, DecodedObject, Guest, Interest, RawMessage};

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
                _ => Ok(Decoded { objects: vec![measurement], state }),
            }
        }
    }

    export!(Component);
}
