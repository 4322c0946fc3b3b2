//! Constant tags. `operation/site_file/variables.rs` covers them in line protocol.

use serde_json::{Value, json};

use super::own_queue::{OUTPUTS, expect_plain, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn tags_are_sent_edited_and_validated() {
    let (gateway, mut endpoint) = start("").await;
    let uri = endpoint.url("/write");
    let device = gateway.device("pump").await;
    for (command, tags) in [
        (
            &*format!("create hook --uri {uri} --format values --tag site=a\"=b --tag hall=7"),
            json!({"site": "a\"=b", "hall": "7"}),
        ),
        ("update hook --tag site=", json!({"hall": "7"})),
        ("update hook --tag hall= --format raw", Value::Null),
    ] {
        expect_plain(&gateway, &format!("output {command}"), 0, &[]);
        gateway.measure(&device, "t", 1).await;
        assert_eq!(endpoint.next().await.json()["tags"], tags);
        gateway.wait_for_backlog("output.hook", "hook", 0).await;
    }

    let many: Value = (0..17).map(|index| (format!("t{index}"), "a")).collect();
    let site = json!({"site": "a"});
    for (format, tags, reason) in [
        ("raw", &site, "is for the format values or influx only; put a constant into"),
        ("template", &site, "is for the format values or influx only"),
        ("cumulocity", &site, "is for the format values or influx only"),
        ("homeassistant", &site, "is not for the format homeassistant"),
        ("influx", &json!({"device": "a"}), "tags.device: is a name that the format influx uses"),
        ("influx", &json!({"a b": "a"}), "has the invalid name"),
        ("influx", &json!({"site": "a\nb"}), "or a control character"),
        ("influx", &json!({"site": ""}), "must not be empty"),
        ("values", &json!({"site": 7}), "tags.site: must be a string"),
        ("values", &many, "must be at most 16"),
        ("values", &json!({"site": "a".repeat(509)}), "512 bytes in total"),
    ] {
        let output = json!({"subscriber": "other", "push": {"uri": uri, "format": format, "tags": tags}});
        gateway.post(OUTPUTS, &output).await.expect_error(422, reason);
    }
}
