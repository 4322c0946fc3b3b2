//! Runs the built-in plugins that subscriptions use by name against the same vectors as their native unit tests.

use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use super::*;

#[derive(Deserialize)]
struct VectorCase<M> {
    name: String,
    settings: Box<RawValue>,
    error: Option<String>,
    #[serde(default = "Vec::new")]
    messages: Vec<M>,
}

#[derive(Deserialize)]
struct FilterSample {
    #[serde(default)]
    source: String,
    #[serde(default)]
    time: String,
    #[serde(default)]
    body: Value,
    passes: Option<bool>,
    error: Option<String>,
}

#[derive(Deserialize)]
struct TransformSample {
    body: String,
    expected: Option<String>,
    error: Option<String>,
}

/// Returns an instance for each case with valid settings, and checks the error of each other case.
async fn configure_cases<M: DeserializeOwned>(plugins: &Plugins, name: &str) -> Vec<(PluginInstance, VectorCase<M>)> {
    let plugin = plugins.load_built_in(name).await.unwrap().unwrap();
    let vectors = vectors(name);
    let cases: Vec<VectorCase<M>> = serde_json::from_slice(&vectors).unwrap();
    let mut accepted = Vec::new();
    for (subscription, case) in (1..).zip(cases) {
        match (plugins.configure(&"t1".into(), &plugin, case.settings.get(), subscription).await, &case.error) {
            (Ok(instance), None) => accepted.push((with_memory(instance), case)),
            // The gateway prefixes the name of the field.
            (Err(PluginError::Settings(text)), Some(expected)) => {
                assert!(text.ends_with(&**expected), "{}: {text}", case.name);
            }
            (outcome, _) => panic!("{name}: {}: {outcome:?}", case.name),
        }
    }
    assert!(!accepted.is_empty(), "{name}");
    accepted
}

#[tokio::test]
async fn each_filter_passes_its_vectors() {
    let plugins = start_components();
    for name in ["threshold", "deadband", "rate-limit", "sampling", "geofence"] {
        for (instance, case) in configure_cases::<FilterSample>(&plugins, name).await {
            let message = |m: &FilterSample| {
                let message = Message::clone(&message("t", &m.body.to_string()));
                Arc::new(Message { source: m.source.as_str().into(), time: m.time.as_str().into(), ..message })
            };
            let verdict =
                |m: &FilterSample| m.passes.ok_or_else(|| PluginFault::Refused(m.error.clone().unwrap().into()));
            let expected: Vec<_> = case.messages.iter().map(verdict).collect();
            let results = run_filter(&plugins, &instance, case.messages.iter().map(message).collect()).await;
            assert_eq!(results, expected, "{name}: {}", case.name);
        }
    }
}

#[tokio::test]
async fn unit_conversion_passes_its_vectors() {
    let plugins = start_components();
    for (instance, case) in configure_cases::<TransformSample>(&plugins, "unit-conversion").await {
        let expected = case.messages.iter().map(|m| match (&m.expected, &m.error) {
            (Some(body), _) => Ok(Bytes::copy_from_slice(body.as_bytes())),
            (None, error) => Err(PluginFault::Refused(error.clone().unwrap().into())),
        });
        let expected: Vec<_> = expected.collect();
        let messages = case.messages.iter().map(|m| message("t", &m.body)).collect();
        assert_eq!(run_transform(&plugins, &instance, messages).await, expected, "{}", case.name);
    }
}
