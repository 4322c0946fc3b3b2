//! `list`, `show`, `create`, `update` and `delete` mean the same for every noun.

use std::fs;

use serde_json::json;

use super::shell::{assert_fails, assert_prints, run, run_json};
use crate::harness::{Gateway, MockEndpoint, loopback, tenant_subscription};

const ALLOW_LOOPBACK: &str = "[push]\nallowed_networks = '127.0.0.1'\n";

#[tokio::test]
async fn create_never_overwrites_and_update_never_creates() {
    let gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let endpoint = MockEndpoint::start().await;
    let bridge = format!("--uri {} --out a/# --set enabled=false", endpoint.url("").replace("http", "mqtt"));
    let output = format!("--uri {} --apis events --disabled", endpoint.url("/hook"));
    // Each case has the options for `create` and `update`, and the texts that these leave in `show`.
    for (noun, options, change, kept, changed) in [
        ("rule", "--at 07:00 --then publish='wake',payload='up'", "--at 08:00", "wake", "08:00"),
        ("bridge", &bridge, "--in b/#", "a/#", "b/#"),
        ("chart", "hall/t --from 2026-01-01T00:00:00Z", "--range 7d", "hall/t", "range: 7d"),
        ("output", &output, "--apis alarms", "/hook", "alarms"),
        ("api-client", "--nothing", "--publish weather/#", "key: yes", "publish: weather/#"),
    ] {
        let create = format!("{noun} create head-office {options}");
        let update = format!("{noun} update head-office {change}");
        let show = format!("{noun} show head-office");
        run(&gateway, &create);
        assert_fails(&gateway, &create, "already exists");
        run(&gateway, &update);
        let shown = run(&gateway, &show);
        assert!(shown.contains(kept) && shown.contains(changed), "{shown}");
        assert!(run_json(&gateway, &show).is_object(), "{noun}");
        run(&gateway, &format!("{noun} delete head-office"));
        assert_fails(&gateway, &update, "there is no");
    }
}

#[tokio::test]
async fn queues_subscriptions_and_consumers_are_shown_and_deleted() {
    let gateway = Gateway::start().await;
    let subscription = gateway.subscribe(&tenant_subscription("doors", &["events"])).await;
    let id = subscription["id"].as_str().unwrap();
    for queue in ["doors", "pumps"] {
        gateway.consumer(queue, "archive").await.close().await;
    }
    for noun in ["queue", "subscription", "consumer"] {
        assert_prints(&gateway, &format!("{noun} list"), "QUEUE PERSISTENCE");
    }
    run(&gateway, "queue update doors --on-full park");
    assert_prints(&gateway, "queue show doors", "on full: park");
    assert_fails(&gateway, "queue show dors", "there is no persistent queue dors");

    assert_fails(&gateway, "consumer show archive", "--queue with one of doors, pumps");
    assert_eq!(run_json(&gateway, "consumer show archive --queue doors")["name"], "archive");
    assert_eq!(run(&gateway, "consumer delete archive --queue doors --json"), "");
    assert_prints(&gateway, "consumer show archive", "queue: pumps");

    assert_prints(&gateway, &format!("subscription show {id}"), "apis: events");
    assert_eq!(run(&gateway, &format!("subscription delete {id} --json")), "");
    gateway.subscribe(&tenant_subscription("doors", &["events"])).await;
    assert_prints(&gateway, "subscription delete --queue doors", "of queue doors");
    assert_eq!(run_json(&gateway, "subscription list"), json!({"subscriptions": []}));
}

#[tokio::test]
async fn odd_names_select_nothing_and_stay_on_one_line() {
    let gateway = Gateway::shared().await;
    for line in ["site show ", "plugin show ", "rule show . --json", "user show .", "session delete "] {
        assert_fails(&gateway, line, "a name must not be empty or '.'");
    }
    for line in ["queue show a\nb", "output show a\nb", "subscription delete --queue=a\nb"] {
        assert_fails(&gateway, line, r"a\nb");
    }
}

#[tokio::test]
async fn endpoint_that_is_mistaken_for_the_gateway_gets_no_request() {
    let gateway = Gateway::shared().await;
    // Nothing listens there, so a request would fail for another reason.
    let url = format!("http://{}/hook", loopback());
    let create = format!("output create hook --format values --url {url}");
    for line in [format!("{create} --uri {url}"), format!("output update hook --url {url} --uri {url}"), create] {
        assert_fails(&gateway, &line, "--url is the gateway's address");
    }
}

#[tokio::test]
async fn accounts_have_the_same_json_on_a_running_and_a_stopped_gateway() {
    let mut gateway = Gateway::start().await;
    run(&gateway, "user create ann --roles ROLE_EVENT_READ");
    run(&gateway, "user update ann --add-roles ROLE_ALARM_READ --remove-roles ROLE_EVENT_READ");
    let commands = ["user show ann", "user list", "tenant show edge", "tenant list"];
    let running = commands.map(|line| run_json(&gateway, line));
    assert_eq!(running[0], json!({"userName": "ann", "roles": ["ROLE_ALARM_READ"], "mqttOnly": false}));

    gateway.stop().await;
    let stopped = commands.map(|line| run_json(&gateway, &format!("{line} --data data")));
    assert_eq!(running, stopped);
}

#[tokio::test]
async fn output_with_a_hyphen_works_from_a_site_file_and_after_a_restart() {
    let mut gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let endpoint = MockEndpoint::start().await;
    let file = format!("[outputs.head-office]\nuri = '{}'\napis = ['measurements']\n", endpoint.url("/in"));
    fs::write(gateway.path("site.toml"), file).unwrap();
    run(&gateway, "apply site.toml");
    run(&gateway, "output disable head-office");
    gateway.measure(&gateway.device("pump").await, "t", 7).await;
    gateway.restart().await;

    assert_fails(&gateway, "consumer delete head-office --queue output.head-office", "is an output");
    assert_prints(&gateway, "export", "[outputs.head-office]");
    let waiting = gateway.get("/tidegate/v1/topics/persistent/output.head-office/messages").await.expect(200).json();
    assert_eq!(waiting["messages"].as_array().unwrap().len(), 1, "{waiting}");
    run(&gateway, "output enable head-office");
    gateway.wait_for_backlog("output.head-office", "head-office", 0).await;
    let leading_hyphen = format!("output create --uri {} --apis events -- -a", endpoint.url(""));
    assert_fails(&gateway, &leading_hyphen, "must begin with a letter");
}
