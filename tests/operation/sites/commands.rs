//! `tidegate site`, and the guide's set-up with a real site.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use serde_json::json;

use super::{MockSite, SITES, count};
use crate::devices::inputs::register_device;
use crate::harness::{Gateway, eventually};
use crate::rules::wait_for_json;

const TLS: &str = "[network]\ntls = true\n[http]\nhttps_addr = '127.0.0.1:0'\n[mqtt]\nmqtts_addr = 'off'";

fn run(gateway: &Gateway, line: &str) -> String {
    let (succeeded, stdout, stderr) = gateway.run(&line.split(' ').collect::<Vec<_>>(), "");
    assert!(succeeded, "{line}: {stdout}{stderr}");
    stdout
}

/// Starts a box with the guide's site file, and stores one reading there.
async fn start_box(variables: &str) -> Gateway {
    let site = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'").await;
    let guide = fs::read_to_string(concat!(repository_root!(), "/docs/guide/many-sites.md")).unwrap();
    let shared = guide.split("```").find_map(|block| block.strip_prefix("toml")).unwrap();
    let files = [site.path("site.toml"), site.path("north.toml")];
    fs::write(&files[0], shared).unwrap();
    fs::write(&files[1], variables).unwrap();
    run(&site, &format!("apply {} --variables {}", files[0].display(), files[1].display()));
    run(&site, "output test central");
    site.measure(&register_device(&site, "Pump", "pump").await, "t", 1).await;
    site
}

async fn wait_for_readings(centre: &Gateway, expected: u64) {
    wait_for_json(centre, &format!("{SITES}/north"), "", &json!({"devices": 1})).await;
    let has_all = async || (count(centre, "north:device:pump", "measurement").await == expected).then_some(());
    eventually("the readings", has_all).await;
}

#[tokio::test]
async fn enrolled_site_connects_and_its_replacement_continues_the_history() {
    let mut centre = Gateway::with_config(TLS).await;
    let file = centre.path("north.toml");
    let out = file.to_str().unwrap();
    run(&centre, &format!("site create north --output {out} --central https://{}", centre.listener_addr("https")));
    assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
    assert!(centre.run(&["site", "create", "south", "--output", out], "").2.contains("north.toml exists"));
    assert!(
        centre.run(&["site", "create", "south", "--replace", "--output", out], "").2.contains("has no key of south")
    );
    let old_box = start_box(&fs::read_to_string(&file).unwrap()).await;
    wait_for_readings(&centre, 1).await;
    let report = wait_for_json(&centre, &format!("{SITES}/north"), "/report", &json!({"backlogMessages": 0})).await;
    assert!(report["diskPercent"].is_u64(), "{report}");
    let list = run(&centre, "site list");
    let cells: Vec<_> = list.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(cells[..4], ["north", "connected", env!("CARGO_PKG_VERSION"), report["setupHash"].as_str().unwrap()]);
    assert!(centre.run(&["status"], "").1.contains("1 of 1 site connected"));

    run(&centre, "site revoke north");
    let knows_why = async || old_box.run(&["status"], "").1.contains("This key was revoked").then_some(());
    eventually("the revocation in the site's status", knows_why).await;
    run(&centre, &format!("site create north --replace --output {out}"));
    let _new_box = start_box(&fs::read_to_string(&file).unwrap()).await;
    wait_for_readings(&centre, 2).await;
    centre.stop().await;
}

#[tokio::test]
async fn bad_input_names_its_cause() {
    let centre = Gateway::with_config("[limits]\nobjects_per_tenant = 500").await;
    let north = MockSite::enrol(&centre, "north").await;
    for (line, reason) in [
        ("create NORTH", "tidegate site create north --replace"),
        ("create north:device", "name: must have 1 to 48"),
        ("create ..", "begin with a letter"),
        ("create south --central central.example", "give a URL"),
        ("create south --central https://a:b@central.example", "without a login"),
        ("create south --output missing/south.toml", "cannot write"),
        ("create south --replace", "no such site"),
        ("create north --replace --max-devices 5", "cannot be used with"),
        ("create south --max-devices 251", "maxDevices: all sites together may have 450, and would have 451"),
        ("update north --max-values 9001", "maxValues: all sites together may have 9000"),
        ("update north --disk-weight 0", "diskWeight"),
        ("update north", "nothing to change"),
    ] {
        let (succeeded, stdout, stderr) =
            centre.run(&["site"].into_iter().chain(line.split(' ')).collect::<Vec<_>>(), "");
        assert!(!succeeded && stdout.is_empty() && stderr.contains(reason), "{line}: {stdout}{stderr}");
    }
    centre.put(&north.path("/limits"), &json!({"maxDevice": 1})).await.expect_error(422, "did you mean 'maxDevices'");
    assert!(centre.run(&["site", "create", "south"], "").2.contains("other machines cannot reach"));

    let text = "\u{1b}[2J\nsouth".repeat(500);
    north.report(&centre, &json!({"version": text, "problems": vec![&text; 50], "newField": 1})).await.expect(204);
    assert!(north.status(&centre).await.to_string().len() < 3000);
    let shown = run(&centre, "site show north");
    assert!(!shown.contains('\u{1b}') && !shown.contains("\nsouth"), "{shown}");
    assert_eq!(run(&centre, "site list").lines().count(), 3);
}
