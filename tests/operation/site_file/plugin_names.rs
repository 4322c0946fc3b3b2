//! An upload changes no item, whatever its name.

use serde_json::{Value, json};

use super::{SITE, changes, decoder, get, write};
use crate::harness::Gateway;

const OLD_INPUTS: &str = "\
    [inputs.room]\ntopic = 'room'\ndecoder = { plugin = 'json' }\n\
    [inputs.meters]\ntopic = 'meters'\ndecoder = { plugin = 'meter' }\n\
    [outputs.cloud]\nuri = 'https://cloud.example'\npaused = true\nfilters = [{ plugin = 'dedup', settings.key = '/id' }]\n";

async fn upload(gateway: &Gateway, name: &str, world: &str, script: &str) {
    let request = gateway.call("POST", &format!("/tidegate/v1/plugins?name={name}&world={world}"));
    request.body("text/javascript", script.to_owned()).await.expect(201);
}

async fn version_of(gateway: &Gateway, input: &str) -> Value {
    get(gateway, &format!("/tidegate/v1/inputs/{input}")).await["decoder"]["version"].take()
}

#[tokio::test]
async fn a_start_an_edit_and_an_export_keep_the_plugin_of_an_item() {
    let mut gateway = Gateway::with_config("[startup]\non_site_error = 'stop'").await;
    upload(&gateway, "meter", "decoder", &decoder(1)).await;
    gateway.set_env("TIDEGATE_SITE", "site.toml");
    write(&gateway, "site.toml", OLD_INPUTS);
    gateway.restart().await;

    upload(&gateway, "meter", "decoder", &decoder(2)).await;
    upload(&gateway, "json", "decoder", &decoder(3)).await;
    // The output could not use this one at all.
    upload(&gateway, "dedup", "transform", "export default (message) => message;").await;
    let edited = OLD_INPUTS.replace("topic = '", "topic = 'new/").replace("paused", "apis = ['events']\npaused");
    write(&gateway, "site.toml", &format!("{edited}[inputs.hall]\ntopic = 'hall'\ndecoder.plugin = 'json'"));
    gateway.restart().await;
    assert_eq!(get(&gateway, "/tidegate/v1/inputs/room").await["topic"], "new/room");
    for (input, version) in [("room", Value::Null), ("hall", Value::Null), ("meters", json!(1))] {
        assert_eq!(version_of(&gateway, input).await, version, "{input}");
    }

    let mut room = json!({"topic": "other", "decoder": {"plugin": "json"}});
    gateway.put("/tidegate/v1/inputs/room", &room).await.expect(200);
    assert_eq!(version_of(&gateway, "room").await, Value::Null);
    let export = get(&gateway, SITE).await;
    assert_eq!(export["inputs"]["room"]["decoder"], json!({"plugin": "json", "builtIn": true}));
    assert_eq!(changes(gateway.put(SITE, &export).await), [""; 0]);

    // A person with the rights for the item can choose the upload, and go back.
    room["decoder"]["version"] = 1.into();
    gateway.put("/tidegate/v1/inputs/room", &room).await.expect(200);
    assert_eq!(version_of(&gateway, "room").await, 1);
    assert_eq!(changes(gateway.put(SITE, &export).await), ["update input room"]);
    assert_eq!(version_of(&gateway, "room").await, Value::Null);
    let latest = json!({"inputs": {"meters": {"topic": "new/meters", "decoder": {"plugin": "meter"}}}});
    gateway.put(SITE, &latest).await.expect(200);
    assert_eq!(version_of(&gateway, "meters").await, 2);
}

#[tokio::test]
async fn an_upload_that_conflicts_with_the_startup_file_does_not_stop_the_gateway() {
    let mut gateway = Gateway::with_config("[startup]\non_site_error = 'stop'").await;
    upload(&gateway, "meter", "filter", "export default () => true;").await;
    gateway.set_env("TIDEGATE_SITE", "site.toml");
    write(&gateway, "meter.js", &decoder(1));
    let input = "[inputs.meters]\ntopic = 'meters'\ndecoder.plugin = 'meter'";
    for (site, reason) in [
        (input.to_owned(), "a decoder is required here"),
        (format!("{input}\n[plugins.meter]\nfile = 'meter.js'"), "belongs to a filter"),
    ] {
        write(&gateway, "site.toml", &site);
        gateway.restart().await;
        let status = get(&gateway, "/tidegate/v1/status").await.to_string();
        assert!(status.contains("running with the stored setup") && status.contains(reason), "{status}");
    }
}
