//! The kinds of output that write to a stream or to a Kafka topic.

mod kafka;
mod kafka_transport;
mod stream;
mod stream_transport;

use tidegate_engine::output::kinds::OutputKind;

/// This crate's kinds of output. They need the `StreamRegistry` among the services of the outputs.
pub(crate) fn output_kinds() -> Vec<OutputKind> {
    vec![OutputKind::of::<stream::StreamConfig>(), OutputKind::of::<kafka::KafkaOutputConfig>()]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::json::{InvalidInput, JsonLimits};
    use tidegate_engine::output::kinds::OutputKinds;
    use tidegate_engine::output::target_options::OutputTarget;

    fn parse(object: &str) -> Result<OutputTarget, InvalidInput> {
        OutputTarget::parse(&OutputKinds::new(super::output_kinds()), object, &JsonLimits::default())
    }

    #[test]
    fn kafka_target_round_trips_through_its_stored_form() {
        for stored in [
            r#"{"headers":{"X-Site":"a"},"uri":"kafka:readings"}"#,
            r#"{"headers":{},"retained":true,"uri":"kafka:stream.weather.edge"}"#,
        ] {
            assert_eq!(parse(stored).unwrap().to_stored_json(), stored);
        }
        assert_eq!(parse(r#"{"uri":"kafka:readings"}"#).unwrap().endpoint().to_string(), "kafka:readings");
    }

    #[test]
    fn invalid_targets_name_the_field() {
        for (object, start) in [
            (r#"{"uri":"kafka:"}"#, "uri: "),
            (r#"{"uri":"kafka:readings","retained":true}"#, "retained: "),
            (r#"{"uri":"kafka:stream.weather.edge","retained":1}"#, "retained: "),
            (r#"{"uri":"kafka:stream.weather.edge","qos":1}"#, "qos: "),
            (r#"{"uri":"kafka:readings","mqttVersion":"mqtt5.0"}"#, "mqttVersion: "),
            (r#"{"uri":"stream:weather/t","format":"influx"}"#, "format: "),
            (r#"{"uri":"stream:weather/t","user":"box"}"#, "user: is for endpoints with https://, http://, mqtt:// or"),
            (r#"{"uri":"stream:weather/t","qos":2}"#, "qos: must be 0 or 1 for a stream"),
            (r#"{"uri":"stream:weather/t","proxy":{"url":"http://a.example:1"}}"#, "proxy: "),
            (r#"{"uri":"stream:weather/t/{serial}"}"#, "uri: can have the placeholders"),
            (r#"{"uri":"stream:weather/t/{api}{Device}"}"#, "uri: can have the placeholders"),
        ] {
            let error = parse(object).unwrap_err();
            assert!(error.to_string().starts_with(start), "{object}: {error}");
        }
    }
}
