//! Who may create and promote revisions, what a site may fetch, and the limits.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;
use crate::harness::PASSWORD;

const REVISIONS: &str = "/tidegate/v1/revisions";
const ROLLOUT: &str = "/tidegate/v1/rollout";

fn revision(source: &str) -> Value {
    let source = format!("{source}\n[outputs.central]\nformat = 'tidegate'");
    json!({"name": "site.toml", "source": source, "firstSites": ["north"]})
}

#[tokio::test]
async fn only_the_operator_rolls_out_and_a_site_fetches_only_its_own_revision() {
    let centre = Gateway::start().await;
    let north = MockSite::enrol(&centre, "north").await;
    let south = MockSite::enrol(&centre, "south").await;
    centre.add_user("edge", "staff", "ROLE_INVENTORY_ADMIN,ROLE_ALARM_ADMIN").await;
    centre.post(REVISIONS, &revision("")).user("staff", PASSWORD).await.expect(403);
    centre.post(REVISIONS, &revision("")).user(&north.name, &north.key).await.expect(401);
    centre.post(REVISIONS, &revision("[site]")).await.expect(201);
    centre.post(&format!("{ROLLOUT}/promote"), &json!({})).await.expect_error(409, "north has not passed");

    let digest = centre.get(&format!("{REVISIONS}/1")).await.expect(200).json()["digest"].take();
    let fetch = json!({"fetch": {"digest": digest, "part": 0}});
    north.send(&centre, &fetch).await.expect(200);
    south.send(&centre, &fetch).await.expect_error(409, "not offered");
}

#[tokio::test]
async fn a_bad_revision_is_not_stored_and_the_oldest_ones_give_way() {
    let centre = Gateway::start().await;
    MockSite::enrol(&centre, "north").await;
    let with_plugin = |bytes: usize| {
        let mut request = revision("[plugins.a]\nfile = 'a.js'");
        request["files"] = json!({"a.js": STANDARD.encode(vec![b' '; bytes])});
        request
    };
    let mut unknown_site = revision("");
    unknown_site["firstSites"] = json!(["nroth"]);
    for (request, reason) in [
        (revision("[site"), "site.toml:1"),
        (revision("[outputs.a]\npassword = 'hunter2'"), "site.toml:2"),
        (revision("[plugins.a]\nfile = 'a.js'"), "a.js"),
        (revision(&"#".repeat((2 << 20) + 1)), "2 MiB"),
        (with_plugin(24 << 20), "24 MiB"),
        (with_plugin(27 << 20), "The body must have at most"),
        (unknown_site, "nroth"),
    ] {
        let response = centre.post(REVISIONS, &request).await;
        assert!(response.status >= 400 && response.text().contains(reason), "{reason}: {}", response.text());
    }
    assert_eq!(centre.get(REVISIONS).await.json()["revisions"], json!([]));

    for number in 1..=101 {
        centre.post(REVISIONS, &revision(&format!("# {number}"))).await.expect(201);
    }
    assert_eq!(centre.get(REVISIONS).await.json()["revisions"].as_array().unwrap().len(), 100);
    centre.get(&format!("{REVISIONS}/1")).await.expect(404);
}
