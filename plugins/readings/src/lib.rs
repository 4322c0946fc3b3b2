//! Code shared by the built-in decoders, drivers and processors: JSON, times, checksums, templates and measurements.
//!
//! Everything here bounds its work and memory, because a trap or a timeout would quarantine a built-in plugin for the
//! whole tenant, while an error affects only one message.

pub mod body;
pub mod crc;
pub mod discrete;
pub mod document;
pub mod family;
pub mod json_rpc;
pub mod measurement;
pub mod no_value;
pub mod notices;
pub mod number;
pub mod settings;
pub mod target;
pub mod text;
pub mod time;
pub mod units;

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
    /// Takes the message's notices and its on/off and text values, and knows its user.
    pub host: &'a dyn notices::Host,
}

/// An object that a decoder returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// `measurements` or `events`.
    pub api: &'static str,
    /// The external id of the device.
    pub device: String,
    /// Typed for a measurement.
    pub body: body::Body,
}

/// Exports the interface `decoding` of a world. `$parse` creates a `$decoder`, which needs the methods `expectations`
/// and `target`, and `$decode` returns the objects of a message.
#[macro_export]
macro_rules! export_decoder {
    ($decoder:ty, $world:tt, $parse:expr, $decode:expr) => {
        use exports::tidegate::plugin::decoding::{Decoded, DecodedObject, Guest, Interest, RawMessage};

        wit_bindgen::generate!({ path: "../../wit", world: $world });

        thread_local! {
            static DECODER: std::cell::RefCell<Option<$decoder>> = const { std::cell::RefCell::new(None) };
        }

        #[derive(Debug)]
        struct Gateway {
            state: std::cell::RefCell<Vec<u8>>,
        }

        impl $crate::notices::Host for Gateway {
            fn report(&self, subject: &str, text: &str) {
                tidegate::plugin::notices::report(subject, text);
            }

            fn confirm(&self, subject: &str) {
                tidegate::plugin::notices::confirm(subject);
            }

            fn user(&self) -> Option<String> {
                tidegate::plugin::sender::user()
            }

            fn site_offset(&self, time: i64) -> i32 {
                tidegate::plugin::time_zones::site_offset(time)
            }

            fn state(&self) -> &std::cell::RefCell<Vec<u8>> {
                &self.state
            }

            fn report_hub(&self, name: &str, is_online: Option<bool>) {
                tidegate::plugin::quality::report_hub(name, is_online);
            }

            fn report_values(
                &self,
                device: &str,
                id_type: Option<&str>,
                time: Option<i64>,
                values: $crate::discrete::NamedValues,
            ) {
                use tidegate::plugin::values::{DiscreteValue, NamedValue, report};

                let mut known = Vec::new();
                let mut unavailable = Vec::new();
                for (name, value) in values {
                    match value {
                        $crate::discrete::DiscreteValue::OnOff(is_on) => {
                            known.push(NamedValue { name, value: DiscreteValue::OnOff(is_on) });
                        }
                        $crate::discrete::DiscreteValue::Text(text) => {
                            known.push(NamedValue { name, value: DiscreteValue::Text(text) });
                        }
                        $crate::discrete::DiscreteValue::Unavailable => unavailable.push(name),
                    }
                }
                if !known.is_empty() {
                    report(device, id_type, time, &known);
                }
                if !unavailable.is_empty() {
                    tidegate::plugin::quality::report_unavailable(device, id_type, time, &unavailable);
                }
            }
        }

        struct Component;

        impl Guest for Component {
            fn configure(settings: String) -> Result<Interest, String> {
                let decoder = $parse(&settings)?;
                for expectation in decoder.expectations() {
                    tidegate::plugin::notices::expect(&expectation.subject, &expectation.text);
                }
                let source_key = decoder.target().source_key();
                DECODER.set(Some(decoder));
                Ok(Interest { source_key })
            }

            fn decode(message: RawMessage, state: Vec<u8>) -> Result<Decoded, String> {
                let host = &Gateway { state: state.into() };
                let RawMessage { topic, wildcards, client_id, payload, time, .. } = &message;
                let message = $crate::RawMessage { topic, wildcards, client_id, payload, time: *time, host };
                DECODER.with_borrow(|decoder| {
                    let decoder = decoder.as_ref().expect("invariant: the host configures before it decodes");
                    let convert = |$crate::Object { api, device, body }| DecodedObject {
                        api: api.to_owned(),
                        external_id: device,
                        external_id_type: decoder.target().id_type.clone(),
                        body: body.submit(),
                    };
                    let objects = $decode(decoder, &message)?.into_iter().map(convert).collect();
                    Ok(Decoded { objects, state: host.state.take() })
                })
            }
        }

        export!(Component);
    };
}
