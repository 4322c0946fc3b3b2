//! What site files do to disabled items, and to those that have left the file that is applied at startup.

use serde_json::json;

use super::{ALLOW_LOOPBACK, MockEndpoint, write};
use crate::harness::Gateway;

const RULE: &str = "/tidegate/v1/rules/heat";
const INPUT: &str = "/tidegate/v1/inputs/room";

fn site(rule: &str, rule_fields: &str) -> String {
    format!(
        "[inputs.room]\nenabled = true\ntopic = 'room/+'\ndecoder = {{ plugin = 'json' }}\n\
         [rules.{rule}]\nvalues = {{ t = 'room/t' }}\nthen = [{{ event = 'cold' }}]\n{rule_fields}"
    )
}

async fn start_with(site: &str) -> Gateway {
    let mut gateway = Gateway::start().await;
    gateway.set_env("TIDEGATE_SITE", "site.toml");
    restart_with(&mut gateway, site).await;
    gateway
}

async fn restart_with(gateway: &mut Gateway, site: &str) {
    write(gateway, "site.toml", site);
    gateway.kill9();
    gateway.start_process().await;
}

async fn is_enabled(gateway: &Gateway, path: &str) -> bool {
    gateway.get(path).await.expect(200).json()["enabled"] != json!(false)
}

fn run(gateway: &Gateway, arguments: &[&str]) -> String {
    let (has_succeeded, output, error) = gateway.run(arguments, "");
    assert!(has_succeeded, "{output}{error}");
    output
}

#[tokio::test]
async fn a_start_enables_only_what_the_file_itself_has_disabled() {
    let enabled = site("heat", "when = 't < 5'");
    let mut gateway = start_with(&site("heat", "when = 't < 5'\nenabled = false")).await;
    restart_with(&mut gateway, &enabled).await;
    assert!(is_enabled(&gateway, RULE).await);

    run(&gateway, &["rule", "disable", "heat"]);
    run(&gateway, &["input", "disable", "room"]);
    for _ in 0..2 {
        restart_with(&mut gateway, &enabled).await;
        assert!(!is_enabled(&gateway, RULE).await);
        assert!(!is_enabled(&gateway, INPUT).await);
    }
    assert!(gateway.stderr().contains("rules.heat: stays disabled"), "{}", gateway.stderr());
    run(&gateway, &["apply", gateway.path("site.toml").to_str().unwrap()]);
    assert!(!is_enabled(&gateway, RULE).await);
    assert!(!is_enabled(&gateway, INPUT).await);
}

#[tokio::test]
async fn apply_enables_only_what_a_file_has_disabled() {
    let gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let endpoint = MockEndpoint::start().await;
    let apply = |fields: &str| {
        let others = format!("[outputs.cloud]\nuri = '{}'\napis = ['alarms']\n", endpoint.url("/"));
        write(&gateway, "site.toml", &(others + &site("heat", &format!("when = 't < 5'\n{fields}"))));
        let (has_succeeded, output, error) = gateway.run(&["apply", "site.toml"], "");
        assert!(has_succeeded, "{output}{error}");
        output + &error
    };
    apply("enabled = false");
    apply("");
    assert!(is_enabled(&gateway, RULE).await);

    // A file's disabling ends when a person enables the rule.
    apply("enabled = false");
    run(&gateway, &["rule", "enable", "heat"]);
    let stopped = [("rule", "heat"), ("input", "room"), ("output", "cloud")];
    for (kind, name) in stopped {
        run(&gateway, &[kind, "disable", name]);
    }
    // The first of these is what an export says.
    for fields in ["enabled = false", "", "enabled = true"] {
        assert!(apply(fields).contains("no changes"), "{fields}");
    }
    let report = apply("label = 'Heating'");
    assert!(report.contains("update rule heat: label\n"), "{report}");
    for (kind, name) in stopped {
        assert!(report.contains(&format!("stays disabled until you run `tidegate {kind} enable {name}`")), "{report}");
    }
}

#[tokio::test]
async fn files_of_other_tenants_also_enable_only_what_a_file_has_disabled() {
    let gateway = Gateway::shared().await;
    let rule = |is_enabled: bool| json!({"enabled": is_enabled, "every": "1h", "then": [{"event": "tick"}]});
    let apply = |is_enabled: bool| gateway.put("/tidegate/v1/site", &json!({"rules": {"heat": rule(is_enabled)}}));
    apply(false).await.expect(200);
    apply(true).await.expect(200);
    assert!(is_enabled(&gateway, RULE).await);

    apply(false).await.expect(200);
    gateway.put(RULE, &rule(true)).await.expect(200);
    gateway.put(RULE, &rule(false)).await.expect(200);
    assert!(apply(true).await.expect(200).text().contains("stays disabled"));
    assert!(!is_enabled(&gateway, RULE).await);
}

#[tokio::test]
async fn an_item_that_has_left_the_file_is_a_problem_until_it_is_deleted_or_kept() {
    let mut gateway = start_with(&site("heat", "when = 't < 5'")).await;
    let file = gateway.path("site.toml").to_str().unwrap().to_owned();
    let leftovers = |gateway: &Gateway| {
        let (_, status, _) = gateway.run(&["status"], "");
        status.lines().find_map(|line| Some(line.split_once("but not deleted: ")?.1.to_owned()))
    };
    let by_hand = json!({"every": "1h", "then": [{"event": "tick"}]});
    gateway.put("/tidegate/v1/rules/by-hand", &by_hand).await.expect(201);
    for _ in 0..2 {
        restart_with(&mut gateway, &site("warm", "when = 't < 5'")).await;
        assert_eq!(leftovers(&gateway).as_deref(), Some("rule 'heat'"));
    }
    gateway.delete(RULE).await.expect(204);
    assert_eq!(leftovers(&gateway), None);

    let renamed = site("cosy", "when = 't < 5'");
    restart_with(&mut gateway, &renamed).await;
    run(&gateway, &["apply", &file]);
    assert_eq!(leftovers(&gateway).as_deref(), Some("rule 'warm'"));
    run(&gateway, &["apply", "--keep", &file]);
    assert_eq!(leftovers(&gateway), None);
    restart_with(&mut gateway, &renamed).await;
    assert_eq!(leftovers(&gateway), None);
    gateway.get("/tidegate/v1/rules/warm").await.expect(200);
}

#[tokio::test]
async fn a_dry_run_shows_old_and_new_values_but_no_secrets() {
    let gateway = Gateway::start().await;
    let file = gateway.path("site.toml").to_str().unwrap().to_owned();
    let site = |limit: u8| {
        let output = format!(
            "[outputs.chat]\npaused = true\nuri = 'https://chat{limit}.example/hidden{limit}'\n\
             headers = {{ name = 'hidden{limit}' }}\n\
             filters = [{{ plugin = 'threshold', settings = {{ value = 'hidden{limit}', above = 1 }} }}]\n"
        );
        output + &site("heat", &format!("when = 't < {limit}'"))
    };
    write(&gateway, "site.toml", &site(5));
    run(&gateway, &["apply", &file]);
    write(&gateway, "site.toml", &site(8));
    let plan = run(&gateway, &["apply", "--dry-run", &file]);
    assert!(plan.contains("update rule heat: when\n  when: \"t < 5\" -> \"t < 8\"\n"), "{plan}");
    assert!(plan.contains("  uri: \"https://chat5.example/***\" -> \"https://chat8.example/***\"\n"), "{plan}");
    assert!(!run(&gateway, &["apply", "--dry-run", "--json", &file]).contains("hidden"));
}
