//! Revisions that travel from a centre to real sites. See `docs/reference/rollouts.md`.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use super::network::Condition;
use super::{SITE_FILE, Site, cli, failing_cli, wait_for_page};
use crate::devices::commands::Fan;
use crate::harness::{Gateway, GatewayBuilder, MockEndpoint, MockReply, eventually};
use crate::rules::wait_for_json;
use crate::storage::crash::switches::FaultSwitches;

const ROLLOUT: &str = "/tidegate/v1/rollout";
const RULE: &str = "/tidegate/v1/rules/overheat";

impl Site {
    /// A connected site that has started from the common file, and takes revisions.
    async fn managed(centre: &Gateway, name: &str, builder: GatewayBuilder) -> Self {
        let builder = builder.config("[rollouts]\naccept_from = 'central'\nenvironment = ['LISTED']");
        let mut site = Self::install(centre, name, builder.env("LISTED", "a").env("UNLISTED", "b")).await;
        site.connect(centre, "").await;
        fs::write(site.gateway.path("variables.toml"), format!("{}\nfor_later = 1", site.variables)).unwrap();
        for (variable, file) in [("TIDEGATE_SITE", "site.toml"), ("TIDEGATE_VARIABLES", "variables.toml")] {
            let path = site.gateway.path(file);
            site.gateway.set_env(variable, path.to_str().unwrap());
        }
        site.restart().await;
        site
    }

    async fn restart(&mut self) {
        self.gateway.kill9();
        self.gateway.start_process().await;
        self.fan = Fan::connect(&self.gateway).await;
    }

    async fn condition(&self) -> Value {
        self.gateway.get(RULE).await.expect(200).json()["when"].take()
    }
}

fn with_threshold(threshold: u32) -> String {
    SITE_FILE.replace("heat > 90", &format!("heat > {threshold}"))
}

/// Stores `source`, and returns the arguments that send it to north.
fn create<'a>(centre: &Gateway, source: &str, options: &'a str) -> Vec<&'a str> {
    fs::write(centre.path("site.toml"), source).unwrap();
    ["rollout", "create", "site.toml", "--site", "north"].into_iter().chain(options.split_whitespace()).collect()
}

async fn wait_for_site(centre: &Gateway, name: &str, expected: Value) -> Value {
    wait_for_json(centre, ROLLOUT, &format!("/sites/{name}"), &expected).await
}

#[tokio::test]
async fn a_revision_reaches_the_first_site_then_the_rest_and_replaces_the_startup_file() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let south = Site::managed(&centre, "south", Gateway::builder()).await;
    let east = Site::install(&centre, "east", Gateway::builder()).await;
    east.connect(&centre, "").await;

    let extra = "[rules.cold]\nvalues = { heat = 'fan/Heat' }\nwhen = 'heat < 0'\nthen = [{ alarm = 'cold' }]";
    cli(&centre, &create(&centre, &format!("{}{extra}", with_threshold(80)), "--trial 1s --wait")).await;
    assert_eq!((north.condition().await, south.condition().await), (json!("heat > 80"), json!("heat > 90")));
    south.network.set(Condition::Down);
    cli(&centre, &["rollout", "promote"]).await;
    wait_for_site(&centre, "south", json!({"state": "away", "wanted": 1})).await;
    south.network.set(Condition::Up);
    wait_for_site(&centre, "south", json!({"state": "current", "running": 1})).await;
    wait_for_site(&centre, "east", json!({"state": "unmanaged"})).await;
    assert_eq!((south.condition().await, east.condition().await), (json!("heat > 80"), json!("heat > 90")));
    // The startup file no longer matters.
    fs::write(north.gateway.path("site.toml"), "not TOML").unwrap();
    north.restart().await;
    assert_eq!(north.condition().await, "heat > 80");

    // What the next revision lacks is removed, and what a person has disabled stays so.
    cli(&north.gateway, &["rule", "disable", "overheat"]).await;
    cli(&centre, &create(&centre, &SITE_FILE.replace("rules.overheat", "rules.renamed"), "--trial 0 --wait")).await;
    cli(&centre, &create(&centre, &with_threshold(70), "--trial 1s --wait")).await;
    north.gateway.get("/tidegate/v1/rules/cold").await.expect(404);
    wait_for_json(&north.gateway, RULE, "", &json!({"when": "heat > 70", "enabled": false})).await;
    // Going back does not wait for the end of a trial.
    cli(&centre, &create(&centre, &with_threshold(600), "--trial 1h")).await;
    wait_for_site(&centre, "north", json!({"state": "trial"})).await;
    cli(&centre, &["rollout", "promote", "1", "--trial", "0", "--wait"]).await;
    north.gateway.get("/tidegate/v1/rules/cold").await.expect(200);
    wait_for_json(&north.gateway, RULE, "", &json!({"when": "heat > 80", "enabled": false})).await;

    for gateway in [&centre, &north.gateway] {
        let log = cli(gateway, &["audit"]).await;
        assert!(log.contains("revision"), "{log}");
    }
}

#[tokio::test]
async fn a_faulty_filter_stops_at_the_first_site_which_goes_back_and_loses_nothing() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let south = Site::managed(&centre, "south", Gateway::builder()).await;
    let mut endpoint = MockEndpoint::start().await;
    let hook = format!("[plugins.pass]\nfile = 'pass.js'\n[outputs.hook]\nuri = '{}'", endpoint.url("/"));
    let source = format!("{SITE_FILE}{hook}\nfilters = [{{ plugin = 'pass' }}]");
    let write_filter = |body: &str| {
        fs::write(
            centre.path("pass.js"),
            format!("export default function filter(message, settings, state) {{ {body} }}"),
        )
        .unwrap();
    };
    write_filter("state.total = (state.total ?? 0) + (message.values.Count ?? 0); return true;");
    let printed = cli(&centre, &create(&centre, &source, "--trial 0 --wait")).await;
    assert!(printed.contains("no message has reached the plugin pass"), "{printed}");
    north.report(json!({"Count": 1000})).await;

    write_filter("throw new Error('a typing error');");
    cli(&centre, &create(&centre, &source.replace("heat > 90", "heat > 50"), "--trial 10m")).await;
    wait_for_site(&centre, "north", json!({"state": "trial"})).await;
    assert!(failing_cli(&centre, &["rollout", "promote"]).await.contains("north"));
    north.gateway.restart().await;
    north.fan = Fan::connect(&north.gateway).await;
    north.report(json!({"Count": 4711})).await;
    let printed = failing_cli(&centre, &["rollout", "show", "--wait"]).await;
    assert!(printed.contains("revision 2 is stopped") && printed.contains("The plugin pass is failing"), "{printed}");
    wait_for_site(&centre, "north", json!({"state": "failed", "running": 1})).await;
    assert_eq!((north.condition().await, south.condition().await), (json!("heat > 90"), json!("heat > 90")));
    while !endpoint.next().await.text().contains("4711") {}
    let state = cli(&north.gateway, &["plugin", "state", "hook"]).await;
    assert!(state.contains("5711"), "{state}");
    centre.wait_for_status("sites", "unapplied").await;
}

#[tokio::test]
async fn going_back_restores_tables_with_their_plugins_and_takes_back_access() {
    let centre = Gateway::start().await;
    let switches = FaultSwitches::new();
    let mut north = Site::managed(&centre, "north", switches.gateway()).await;
    let mut endpoint = MockEndpoint::start().await;
    let source = format!(
        "{SITE_FILE}[plugins.above]\nfile = 'above.js'\n[tables.limits]\nfile = 'limits.csv'\n\
         [inputs.spare]\ntopic = 'spare'\ndecoder.plugin = 'senml'\n\
         [outputs.hook]\nuri = '{}'\nfilters = [{{ plugin = 'above' }}]\n",
        endpoint.url("/")
    );
    let write_files = |body: &str, limit: u32| {
        let script =
            format!("import {{ lookup }} from 'tidegate'; export default function filter(message) {{ {body} }}");
        fs::write(centre.path("above.js"), script).unwrap();
        fs::write(centre.path("limits.csv"), format!("id,limit\nall,{limit}\n")).unwrap();
    };
    write_files("return message.values.Count > lookup('limits', 'all').limit;", 0);
    cli(&centre, &create(&centre, &source, "--trial 0 --wait")).await;

    write_files("throw new Error('a typing error');", 9000);
    fs::write(centre.path("senml.js"), "export function onMessage() { return []; }").unwrap();
    let access = "[mqtt.permissions.'(anonymous)']\nsubscribe = ['#']\n[destinations.'127.0.0.1:9']";
    let failing = format!("{source}{access}\n[plugins.senml]\nfile = 'senml.js'\nworld = 'decoder'");
    let traces = async |site: &Site| {
        let mut traces = Vec::new();
        for (path, part) in [
            ("/user/edge/users", "(anonymous)"),
            ("/tidegate/v1/allowed-destinations", "127.0.0.1:9\""),
            ("/tidegate/v1/inputs/spare", "\"version\":1"),
        ] {
            traces.push(site.gateway.get(path).await.expect(200).text().contains(part));
        }
        traces
    };
    switches.hold("revision-on-trial");
    cli(&centre, &create(&centre, &failing, "--trial 10m")).await;
    switches.reached("revision-on-trial").await;
    assert_eq!(traces(&north).await, [true; 3]);
    north.report(json!({"Count": 4711})).await;
    switches.release("revision-on-trial");
    wait_for_site(&centre, "north", json!({"state": "failed", "running": 1})).await;
    while !endpoint.next().await.text().contains("4711") {}
    assert_eq!(traces(&north).await, [false; 3]);
}

/// Has the fan report `count`, and checks which row the outputs `dropped` and `staying` add to that reading.
async fn expect_rows(site: &mut Site, endpoint: &mut MockEndpoint, count: u32, [dropped, staying]: [&str; 2]) {
    site.report(json!({"Count": count})).await;
    let mut missing = vec!["/dropped", "/staying"];
    while !missing.is_empty() {
        let push = endpoint.next().await;
        let text = push.text();
        if text.contains(&format!("\"Count\":{count}")) {
            let row = if push.path == "/dropped" { dropped } else { staying };
            assert!(text.contains(row), "{} got {text} without {row}", push.path);
            missing.retain(|path| push.path != *path);
        }
    }
}

#[tokio::test]
async fn a_dropped_output_keeps_its_tables_during_a_trial_and_as_a_leftover() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let mut endpoint = MockEndpoint::start().await;
    // Equal uses of a plugin usually share their calls.
    let output = |name: &str| {
        let transform = "{ plugin = 'lookup', settings = { table = 'rooms' } }";
        let uri = endpoint.url(&format!("/{name}"));
        format!("[outputs.{name}]\nuri = '{uri}'\nformat = 'values'\ntransforms = [{transform}]\n")
    };
    let later = format!("{SITE_FILE}[tables.rooms]\nfile = 'rooms.csv'\n{}", output("staying"));
    let first = format!(
        "{later}[tables.limits]\nfile = 'limits.csv'\n[plugins.above]\nfile = 'above.js'\n\
         {}filters = [{{ plugin = 'above' }}]",
        output("dropped")
    );
    // Its state makes the output a leftover.
    let script = "import { lookup } from 'tidegate'; export default function filter(message, settings, state) { \
                  state.last = message.values.Count; return state.last > lookup('limits', 'all').limit; }";
    fs::write(centre.path("above.js"), script).unwrap();
    fs::write(centre.path("limits.csv"), "id,limit\nall,0\n").unwrap();
    let roll_out = async |site: &Site, source: &str, room: &str, options: &str| {
        fs::write(centre.path("rooms.csv"), format!("id,room\nfan,{room}\n")).unwrap();
        cli(&centre, &create(&centre, source, options)).await;
        wait_for_json(&site.gateway, "/tidegate/v1/tables/rooms/rows/fan", "", &json!({"room": room})).await;
    };
    let kept_tables = async |site: &Site| -> i64 {
        let mut database = site.gateway.database().await;
        sqlx::query_scalar("SELECT count(*) FROM kept_table").fetch_one(&mut database).await.unwrap()
    };
    roll_out(&north, &first, "attic", "--trial 0 --wait").await;

    roll_out(&north, &later, "cellar", "--trial 1h").await;
    expect_rows(&mut north, &mut endpoint, 1, ["attic", "cellar"]).await;
    north.restart().await;
    expect_rows(&mut north, &mut endpoint, 2, ["attic", "cellar"]).await;
    assert_eq!(kept_tables(&north).await, 2);
    cli(&centre, &["rollout", "promote", "1", "--trial", "0", "--wait", "--force"]).await;
    expect_rows(&mut north, &mut endpoint, 3, ["attic", "attic"]).await;
    assert_eq!(kept_tables(&north).await, 0);

    roll_out(&north, &first, "garage", "--trial 0 --wait").await;
    roll_out(&north, &later, "kitchen", "--trial 0 --wait").await;
    expect_rows(&mut north, &mut endpoint, 4, ["garage", "kitchen"]).await;
    // The next roll-out makes the site go back from this trial.
    roll_out(&north, &later, "office", "--trial 1h").await;
    roll_out(&north, &later, "porch", "--trial 0 --wait").await;
    expect_rows(&mut north, &mut endpoint, 5, ["garage", "porch"]).await;
    roll_out(&north, &later, "porch", "--trial 0 --prune --wait").await;
    assert_eq!(kept_tables(&north).await, 0);
}

#[tokio::test]
async fn a_revision_that_adds_a_table_and_its_script_passes_its_trial_under_steady_readings() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let mut endpoint = MockEndpoint::start().await;
    let source = format!("{SITE_FILE}[outputs.hook]\nuri = '{}'\n", endpoint.url("/"));
    cli(&centre, &create(&centre, &source, "--trial 0 --wait")).await;
    let script = "import { lookup } from 'tidegate'; \
                  export default function filter({ values }) { return values.Count > lookup('limits', 'all').limit; }";
    fs::write(centre.path("above.js"), script).unwrap();
    fs::write(centre.path("limits.csv"), "id,limit\nall,0\n").unwrap();
    let source = format!(
        "{source}filters = [{{ plugin = 'above' }}]\n[outputs.added]\nuri = '{}'\nfilters = [{{ plugin = 'above' }}]\n\
         [plugins.above]\nfile = 'above.js'\n[tables.limits]\nfile = 'limits.csv'",
        endpoint.url("/added")
    );
    let arguments = create(&centre, &source, "--trial 2s --wait");
    let readings = async {
        for count in 1..u32::MAX {
            north.publish(json!({"Count": count})).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        _ = cli(&centre, &arguments) => {}
        () = readings => {}
    }
    while endpoint.next().await.path != "/added" {}
    let plugin = north.gateway.get("/tidegate/v1/plugins/above/versions/1").await.expect(200).json();
    assert!(plugin["usage"]["faults"].as_object().unwrap().values().all(|count| count == 0), "{plugin}");
}

#[tokio::test]
async fn going_back_does_not_restore_a_state_that_has_missed_the_trial() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let mut endpoint = MockEndpoint::start().await;
    let uri = endpoint.url("/");
    let source = |limit: u32| {
        let filter = format!(
            "{{ plugin = 'threshold', settings = {{ value = 'Count', above = {limit}, pass = 'crossings' }} }}"
        );
        format!("{SITE_FILE}[outputs.hook]\nuri = '{uri}'\nfilters = [{filter}]")
    };
    cli(&centre, &create(&centre, &source(9_000), "--trial 0 --wait")).await;
    north.report(json!({"Count": 9_501})).await;
    while !endpoint.next().await.text().contains("9501") {}

    cli(&centre, &create(&centre, &source(8_000), "--trial 1h")).await;
    wait_for_site(&centre, "north", json!({"state": "trial"})).await;
    north.report(json!({"Count": 20})).await;
    cli(&centre, &["rollout", "promote", "1", "--trial", "0", "--wait", "--force"]).await;
    north.report(json!({"Count": 9_601})).await;
    while !endpoint.next().await.text().contains("9601") {}
}

#[tokio::test]
async fn a_site_goes_back_from_a_revision_that_cuts_its_link_also_across_power_cuts() {
    let centre = Gateway::start().await;
    let switches = FaultSwitches::new();
    let mut north = Site::managed(&centre, "north", switches.gateway()).await;
    let webhook = |secret: &str| format!("[inputs.meters]\ndecoder.plugin = 'json'\nwebhook.secret = {secret}");
    let old_secret = "the-secret-before-the-revision";
    north.apply(&format!("{SITE_FILE}{}", webhook(&format!("'{old_secret}'"))), "").await;
    north.restart().await;
    let source = with_threshold(50).replace(r#"user = "${site}""#, r#"user = "nobody""#) + &webhook("'${central_key}'");
    for (number, point) in (1..).zip(["revision-stored", "revision-applied", "revision-failed"]) {
        switches.hold(point);
        cli(&centre, &create(&centre, &source, "--trial 2s")).await;
        switches.reached(point).await;
        north.gateway.kill9();
        switches.release(point);
        north.gateway.start_process().await;
        let site = wait_for_site(&centre, "north", json!({"state": "failed", "wanted": number})).await;
        assert!(site["reasons"].to_string().contains("central"), "{site}");
        assert_eq!(north.condition().await, "heat > 90");
    }
    let path = format!("/tidegate/v1/webhooks/edge/meters/m1?secret={old_secret}");
    assert!(north.gateway.post(&path, &json!({"energy": 1})).anonymous().await.status < 300);
}

#[tokio::test]
async fn the_leftovers_of_a_failed_revision_excuse_nothing_and_keep_their_messages() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    cli(&centre, &create(&centre, SITE_FILE, "--trial 0 --prune --wait")).await;
    let endpoint = MockEndpoint::start().await;
    fs::write(centre.path("bad.js"), "export default function filter() { throw new Error('a typing error'); }")
        .unwrap();
    let hook = format!("[plugins.bad]\nfile = 'bad.js'\n[outputs.hook]\nuri = '{}'", endpoint.url("/"));
    let source = format!("{SITE_FILE}{hook}\nfilters = [{{ plugin = 'bad' }}]");
    for number in [2, 3] {
        cli(&centre, &create(&centre, &source, "--trial 10m")).await;
        eventually("the trial fails", async || {
            north.publish(json!({"Count": number})).await;
            let site = centre.get(ROLLOUT).await.json()["sites"]["north"].take();
            (site["state"] == "failed" && site["wanted"] == number).then_some(())
        })
        .await;
    }
    north.restart().await;
    cli(&centre, &create(&centre, &with_threshold(70), "--trial 2s --wait")).await;
    assert!(cli(&north.gateway, &["output", "held", "hook"]).await.contains("a typing error"));
}

#[tokio::test]
async fn an_old_fault_of_a_plugin_does_not_excuse_a_revision_with_bad_settings() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let endpoint = MockEndpoint::start().await;
    let script = "export default function filter({ values }, { limit }) { \
                  if (values.Count > limit) throw new Error('too high'); return true; }";
    fs::write(centre.path("picky.js"), script).unwrap();
    let source = |limit: u32| {
        let hook = format!("[plugins.picky]\nfile = 'picky.js'\n[outputs.hook]\nuri = '{}'", endpoint.url("/"));
        format!(
            "{SITE_FILE}{hook}\nonFault = 'pass'\nfilters = [{{ plugin = 'picky', settings = {{ limit = {limit} }} }}]"
        )
    };
    cli(&centre, &create(&centre, &source(100), "--trial 0 --wait")).await;
    north.publish(json!({"Count": 101})).await;
    let plugin = "/tidegate/v1/plugins/picky/versions/1";
    wait_for_json(&north.gateway, plugin, "/usage/faults", &json!({"refused": 1})).await;
    cli(&centre, &create(&centre, &source(0), "--trial 10m")).await;
    wait_for_site(&centre, "north", json!({"state": "trial"})).await;
    eventually("the trial fails", async || {
        north.publish(json!({"Count": 1})).await;
        (centre.get(ROLLOUT).await.json()["sites"]["north"]["state"] == "failed").then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_old_fault_of_a_built_in_plugin_excuses_only_the_same_settings() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let endpoint = MockEndpoint::start().await;
    fs::write(centre.path("rooms.csv"), "id,room\nother,hall\n").unwrap();
    let source = |threshold: u32, into: &str| {
        let hook = format!("[tables.rooms]\nfile = 'rooms.csv'\n[outputs.hook]\nuri = '{}'", endpoint.url("/"));
        let lookup =
            format!("{{ plugin = 'lookup', settings = {{ table = 'rooms', into = '{into}', missing = 'fail' }} }}");
        format!("{}{hook}\nonFault = 'drop'\ntransforms = [{lookup}]", with_threshold(threshold))
    };
    cli(&centre, &create(&centre, &source(90, "a"), "--trial 0 --wait")).await;
    north.publish(json!({"Count": 1})).await;
    north.gateway.wait_for_status("plugins", "faulty").await;
    cli(&centre, &create(&centre, &source(80, "a"), "--trial 1s --wait")).await;

    cli(&centre, &create(&centre, &source(80, "b"), "--trial 10m")).await;
    wait_for_site(&centre, "north", json!({"state": "trial"})).await;
    eventually("the trial fails", async || {
        north.publish(json!({"Count": 2})).await;
        (centre.get(ROLLOUT).await.json()["sites"]["north"]["state"] == "failed").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_revision_that_does_not_fit_changes_nothing_and_the_centre_shows_the_line() {
    let centre = Gateway::start().await;
    let north = Site::managed(&centre, "north", Gateway::builder()).await;
    let source = with_threshold(50);
    let header = |value: &str| format!("{source}headers.X-Shop = {value}");
    let sum = "[rules.sum]\nvalues = { w = '*/Heat' }\non = 'w'\nthen = [{ store = 'site/total', compute = 'w' }]";
    for (source, reason) in [
        (format!("{source}{sum}"), "would overwrite site/total"),
        (source.replace("set_values = true", "set_values = { type = 'boolean' }"), "site.toml:6:"),
        (source.replace("decoder.plugin = \"json\"", "decoder.plugin = \"later\""), "site.toml:14:"),
        (header("{ env = 'UNLISTED' }"), "rollouts.environment"),
        (header("{ file = '/etc/hostname' }"), "rollouts.files"),
        (source.replace("outputs.central", "outputs.other"), "its output 'central'"),
    ] {
        let printed = failing_cli(&centre, &create(&centre, &source, "--trial 0 --wait")).await;
        assert!(printed.contains("refused") && printed.contains(reason), "{reason}: {printed}");
        assert_eq!(north.condition().await, "heat > 90");
    }
    let with_secret = source.replace("${central_key}", "hunter2");
    let printed = failing_cli(&centre, &create(&centre, &with_secret, "")).await;
    assert!(printed.contains("secret") && !printed.contains("stopped"), "{printed}");
    cli(&centre, &create(&centre, &header("{ env = 'LISTED' }"), "--trial 0 --wait")).await;
}

#[tokio::test]
async fn a_revision_takes_a_target_from_a_dead_device_only_on_request() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let set = |is_on: bool| json!([{"set": "fan/POWER", "to": is_on}]);
    let rule = json!({"values": {"heat": "fan/Heat"}, "when": "heat > 30", "then": set(true), "else": set(false)});
    north.gateway.put("/tidegate/v1/rules/cool", &rule).await.expect(201);
    // The fan never answers the rule's command.
    north.report(json!({"Heat": 40})).await;

    let source = SITE_FILE.replace("[inputs.plugs]", "[inputs.plugs]\nenabled = false");
    let printed = failing_cli(&centre, &create(&centre, &source, "--trial 0 --wait")).await;
    assert!(printed.contains("fan/POWER") && printed.contains("--ignore-unconfirmed"), "{printed}");
    wait_for_json(&north.gateway, "/tidegate/v1/inputs/plugs", "", &json!({"enabled": true})).await;
    cli(&centre, &create(&centre, &source, "--trial 0 --wait --ignore-unconfirmed")).await;
    wait_for_json(&north.gateway, "/tidegate/v1/inputs/plugs", "", &json!({"enabled": false})).await;
}

#[tokio::test]
async fn local_edits_and_undelivered_messages_are_removed_only_on_request() {
    let centre = Gateway::start().await;
    let mut north = Site::managed(&centre, "north", Gateway::builder()).await;
    let endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Status(503));
    let hook = format!("[outputs.hook]\nuri = '{}'", endpoint.url("/"));
    cli(&centre, &create(&centre, &format!("{SITE_FILE}{hook}"), "--trial 0 --wait")).await;
    north.report(json!({"Count": 1})).await;

    north.apply(&with_threshold(60), "").await;
    wait_for_page(&centre, "rule 'overheat'").await;
    north.restart().await;
    assert_eq!(north.condition().await, "heat > 60");
    let printed = failing_cli(&centre, &create(&centre, &with_threshold(50), "--trial 0 --wait")).await;
    assert!(printed.contains("local edits of rule 'overheat'"), "{printed}");

    // This revision leaves the rule alone, and drops an output that still has a message.
    cli(&centre, &create(&centre, SITE_FILE, "--trial 0 --wait")).await;
    assert_eq!(north.condition().await, "heat > 60");
    wait_for_page(&centre, "output 'hook'").await;
    cli(&north.gateway, &["output", "show", "hook"]).await;
    cli(&centre, &create(&centre, &with_threshold(50), "--trial 1s --overwrite --prune --wait")).await;
    assert_eq!(north.condition().await, "heat > 50");
    failing_cli(&north.gateway, &["output", "show", "hook"]).await;
}

#[tokio::test]
async fn a_revision_that_would_fill_the_store_is_not_downloaded() {
    let centre = Gateway::start().await;
    let north = Site::managed(&centre, "north", Gateway::builder().config("[store]\nmax_bytes = 8388608")).await;
    fs::write(centre.path("large.js"), vec![b' '; 3 << 20]).unwrap();
    let source = format!("{}[plugins.large]\nfile = 'large.js'", with_threshold(50));
    let printed = failing_cli(&centre, &create(&centre, &source, "--wait")).await;
    assert!(printed.contains("too little space"), "{printed}");
    assert_eq!(north.condition().await, "heat > 90");
    assert!(north.gateway.metric("tidegate_store_used_bytes").await < 3e6);
}

#[tokio::test]
async fn a_small_site_refuses_a_revision_that_its_memory_cannot_hold() {
    let centre = Gateway::start().await;
    let _north = Site::managed(&centre, "north", Gateway::builder().config("[limits]\nprofile = 'small'")).await;
    fs::write(centre.path("large.js"), vec![b' '; 8 << 20]).unwrap();
    let source = format!("{SITE_FILE}[plugins.large]\nfile = 'large.js'");
    let printed = failing_cli(&centre, &create(&centre, &source, "--wait")).await;
    assert!(printed.contains("a revision may have 8"), "{printed}");
}
