//! Code shared by the built-in decoders and processors: JSON, times, templates and measurements.
//!
//! Everything here bounds its work and memory, because a trap or a timeout would quarantine a built-in plugin for the
//! whole tenant, while an error affects only one message.

pub mod document;
pub mod measurement;
pub mod settings;
pub mod target;
pub mod text;
pub mod time;

/// A message that a decoder receives.
#[derive(Debug, Clone, Copy)]
pub struct RawMessage<'a> {
    /// The topic.
    pub topic: &'a str,
    /// What the wildcards of the input's filter matched.
    pub wildcards: &'a [String],
    /// The client that published the message.
    pub client_id: &'a str,
    /// The payload.
    pub payload: &'a [u8],
    /// The time of arrival, in Unix milliseconds.
    pub time: i64,
}

/// An object that a decoder returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// `measurements` or `events`.
    pub api: &'static str,
    /// The external id of the device.
    pub device: String,
    /// The JSON body for the REST API.
    pub body: String,
}

/// Exports a type for the `decoder` world. It needs the methods `parse`, `target` and `decode`.
#[macro_export]
macro_rules! export_decoder {
    ($decoder:ty) => {
        use exports::tidegate::plugin::decoding::{Decoded, DecodedObject, Guest, Interest, RawMessage};

        wit_bindgen::generate!({ path: "../../wit", world: "decoder" });

        thread_local! {
            static DECODER: std::cell::RefCell<Option<$decoder>> = const { std::cell::RefCell::new(None) };
        }

        struct Component;

        impl Guest for Component {
            fn configure(settings: String) -> Result<Interest, String> {
                let decoder = <$decoder>::parse(&settings)?;
                let source_key = decoder.target().source_key();
                DECODER.set(Some(decoder));
                Ok(Interest { source_key })
            }

            fn decode(message: RawMessage, _state: Vec<u8>) -> Result<Decoded, String> {
                let RawMessage { topic, wildcards, client_id, payload, time, .. } = &message;
                let message = $crate::RawMessage { topic, wildcards, client_id, payload, time: *time };
                DECODER.with_borrow(|decoder| {
                    let decoder = decoder.as_ref().expect("invariant: the host configures before it decodes");
                    let convert = |$crate::Object { api, device, body }| DecodedObject {
                        api: api.to_owned(),
                        external_id: device,
                        external_id_type: decoder.target().id_type.clone(),
                        body,
                    };
                    let objects = decoder.decode(&message)?.into_iter().map(convert).collect();
                    Ok(Decoded { objects, state: Vec::new() })
                })
            }
        }

        export!(Component);
    };
}
