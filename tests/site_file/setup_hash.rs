//! The hash of a site's setup, as a central gateway shows it.

use serde_json::json;

use super::{ALLOW_LOOPBACK, apply, decoder, get, write};
use crate::harness::{Gateway, eventually};

#[tokio::test]
async fn hash_follows_fields_and_plugins_but_not_secrets_or_past_changes() {
    let (centre, site) = tokio::join!(Gateway::start(), Gateway::with_config(ALLOW_LOOPBACK));
    let key = centre.post("/tidegate/v1/sites", &json!({"name": "north"})).await.expect(201).json()["key"].take();
    let address = centre.addr;
    let mut hashes: Vec<String> = Vec::new();
    for (factor, max_devices, secret) in [(1, 5, "one"), (2, 5, "one"), (2, 6, "one"), (1, 5, "two")] {
        write(&site, "meter.js", &decoder(factor));
        let file = format!(
            r#"plugins.meter.file = "meter.js"
            [inputs.meters]
            webhook.secret = "the-secret-number-{secret}"
            decoder.plugin = "meter"
            maxDevices = {max_devices}
            [outputs.central]
            uri = "http://{address}"
            format = "tidegate"
            user = "north"
            password = {key}
            heartbeatSeconds = 1"#
        );
        apply(&site, &file, &[]);
        let new_hash = async || {
            let status = get(&centre, "/tidegate/v1/sites/north").await;
            let hash = status["report"]["setupHash"].as_str()?.to_owned();
            (Some(&hash) != hashes.last()).then_some(hash)
        };
        hashes.push(eventually("a new hash", new_hash).await);
    }
    assert_eq!(hashes[3], hashes[0]);
}
