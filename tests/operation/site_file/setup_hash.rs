//! The hash of a site's setup, as a central gateway shows it.

use serde_json::json;

use super::{ALLOW_LOOPBACK, SITE, apply, decoder, get, write};
use crate::harness::{Gateway, eventually};

const METERS: &str = r#"plugins.meter.file = "meter.js"
inputs.meters = { webhook.secret = "the-secret-number-${number}", decoder.plugin = "meter", maxDevices = "${number}" }
"#;
const LINK: &str = r#"variables = { number = 1, uri = "", key = { type = "string", secret = true } }
outputs.central = { uri = "${uri}", format = "tidegate", user = "north", password = "${key}", heartbeatSeconds = 1 }
"#;

async fn next_hash(centre: &Gateway, previous: &str) -> String {
    let new_hash = async || {
        let status = get(centre, "/tidegate/v1/sites/north").await;
        status["report"]["setupHash"].as_str().filter(|hash| *hash != previous).map(str::to_owned)
    };
    eventually("a new hash", new_hash).await
}

#[tokio::test]
async fn hash_names_the_shared_file_and_shows_local_changes() {
    let (centre, site) = tokio::join!(Gateway::start(), Gateway::with_config(ALLOW_LOOPBACK));
    let key = centre.post("/tidegate/v1/sites", &json!({"name": "north"})).await.expect(201).json()["key"].take();
    let apply_with = |file: &str, factor: u32, number: u32| {
        write(&site, "meter.js", &decoder(factor));
        write(&site, "north.toml", &format!("number = {number}\nuri = 'http://{}'\nkey = {key}", centre.addr));
        apply(&site, file, &["--variables", "north.toml"]);
    };
    let shared = format!("{METERS}{LINK}");
    apply_with(&shared, 1, 1);
    let first = next_hash(&centre, "").await;
    apply_with(&shared, 2, 1);
    let with_other_plugin = next_hash(&centre, &first).await;
    assert_eq!([first.len(), with_other_plugin.len()], [12, 12]);
    apply_with(&format!("{LINK}# Another order, and other values.\n{METERS}"), 1, 2);
    assert_eq!(next_hash(&centre, &with_other_plugin).await, first);

    // A file without variables is a local change. Only its secret differs in the end.
    let edit =
        |max_devices: &str| apply(&site, &METERS.replace("\"${number}\"", max_devices).replace("${number}", "x"), &[]);
    edit("3");
    let edited = next_hash(&centre, &first).await;
    assert!(edited.starts_with(&format!("{first}+")), "{edited}");
    edit("2");
    assert_eq!(next_hash(&centre, &edited).await, first);

    apply_with(LINK, 1, 2);
    let unpruned = next_hash(&centre, &first).await;
    assert!(unpruned.contains('+') && !unpruned.starts_with(&first), "{unpruned}");
    site.put(&format!("{SITE}?fileHash=-1"), &json!({})).await.expect_error(422, "12 hexadecimal digits");
}
