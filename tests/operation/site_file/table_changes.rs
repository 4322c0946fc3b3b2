//! A plugin and its tables change at one moment.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::ALLOW_LOOPBACK;
use crate::harness::{MockEndpoint, eventually};
use crate::storage::crash::switches::FaultSwitches;

const PRUNE: &str = "/tidegate/v1/site?prune=true";
const STEP: &str = "site-file-step";

/// Its filter passes markers, and the readings that meet the table of another site.
fn site(number: usize, endpoint: &MockEndpoint) -> Value {
    let script = format!(
        r#"import {{ lookup }} from "tidegate";
        export default (message) => message.body.type.startsWith("marker") || lookup("pair", "a").site !== {number};"#
    );
    let filters = json!([{"plugin": "mixed"}]);
    let output = |path: &str| json!({"uri": endpoint.url(path), "format": "raw", "filters": filters});
    json!({
        "plugins": {"mixed": {"file": "a.js", "world": "filter", "contentBase64": STANDARD.encode(script)}},
        "tables": {"pair": {"file": "a.csv", "contentBase64": STANDARD.encode(format!("id,site\na,{number}\n"))}},
        "subscriptions": {"all": {"filters": filters, "apis": ["measurements"]}},
        "outputs": {
            "reader": {"uri": endpoint.url("/reader"), "format": "raw", "subscription": "all"},
            "updated": output("/updated"),
            format!("renamed{number}"): output("/renamed"),
        },
    })
}

/// Waits until the two outputs that every site has have delivered the marker, and so has a renamed one.
async fn expect_only_markers(endpoint: &mut MockEndpoint, marker: &str) {
    let mut missing = vec!["/reader", "/updated", "/renamed"];
    while !missing.is_empty() {
        let push = endpoint.next().await;
        assert!(push.text().contains("marker"), "before {marker}, {} got {}", push.path, push.text());
        missing.retain(|path| push.path != *path || !push.text().contains(marker));
    }
}

#[tokio::test]
async fn no_reading_meets_a_script_with_the_table_of_another_site_between_any_two_steps_or_after_a_kill() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().config(ALLOW_LOOPBACK).start().await;
    let mut endpoint = MockEndpoint::start().await;
    let device = gateway.device("pump").await;
    gateway.put(PRUNE, &site(0, &endpoint)).await.expect(200);
    for passed in 0.. {
        switches.hold_after(STEP, passed);
        let request = gateway.put(PRUNE, &site(passed + 1, &endpoint));
        let response = tokio::spawn(async { request.send().await.ok().map(|sent| sent.status) });
        let has_stopped = async || (switches.is_reached(STEP) || response.is_finished()).then_some(());
        eventually("the step or the response", has_stopped).await;
        let is_finished = response.is_finished();
        for moment in ["held", "restarted"] {
            let marker = format!("marker-{passed}-{moment}");
            gateway.measure(&device, "reading", 1).await;
            gateway.measure(&device, &marker, 1).await;
            expect_only_markers(&mut endpoint, &marker).await;
            if moment == "held" {
                gateway.kill9();
                switches.release(STEP);
                gateway.start_process().await;
            }
        }
        if is_finished {
            assert_eq!(response.await.unwrap(), Some(200));
            assert!(passed > 3, "the site has only {passed} steps");
            return;
        }
    }
}
