//! Data has one guard, whatever the route. `routes.txt` classifies every operation. The tests send those that read to
//! items whose data has markers, and those that discard to items that the caller may not change.

mod marked_site;

use std::collections::BTreeSet;

use serde_json::{Value, json};

use self::marked_site::MarkedSite;
use super::{all_roles, operations};
use crate::access::read_only::CONFIG;
use crate::cumulocity::uplink::text;
use crate::harness::{Gateway, PASSWORD, TestRequest};

const CLASSES: [&str; 7] = ["reads", "discards", "streams", "no-user", "exports", "deletes", "writes"];

/// A user with all roles but these, and the markers that this user must not see. Plugins quote a marker in upper case.
/// None of the users is an operator, who may download everything.
const BLIND_USERS: [(&str, &[&str]); 7] = [
    ("TIDEGATE_AUDIT_READ", &["marker-audit", "MARKER-AUDIT"]),
    ("TIDEGATE_INPUT_ADMIN TIDEGATE_MQTT_ADMIN", &["marker-raw", "MARKER-RAW"]),
    ("NOTIFICATION_2_ADMIN", &["MARKER-EVENT"]),
    ("NOTIFICATION_2_ADMIN TIDEGATE_NOTIFICATION_READ EVENT_READ", &["marker-event"]),
    ("MEASUREMENT_READ", &["marker-history", "MARKER-HISTORY", "MARKER-VALUE"]),
    ("TIDEGATE_RULE_ADMIN", &["MARKER-VALUE"]),
    ("INVENTORY_READ TIDEGATE_AUDIT_READ", &["marker-device"]),
];

/// A request in `routes.txt`.
struct ClassifiedRequest {
    class: &'static str,
    method: &'static str,
    template: String,
    query: &'static str,
    body: &'static str,
}

impl ClassifiedRequest {
    fn all() -> Vec<Self> {
        let mut requests = Vec::new();
        let mut class = "";
        for line in include_str!("routes.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if let Some(name) = line.strip_prefix('[') {
                class = name.trim_end_matches(']');
                assert!(CLASSES.contains(&class), "{line}");
                continue;
            }
            let (methods, rest) = line.split_once(' ').unwrap();
            let (target, body) = rest.split_once(' ').unwrap_or((rest, ""));
            let (path, query) = target.split_once('?').unwrap_or((target, ""));
            let template = path.replace('~', "/tidegate/v1");
            requests.extend(methods.split(',').map(|method| Self {
                class,
                method,
                template: template.clone(),
                query,
                body,
            }));
        }
        requests
    }

    fn of_class(class: &str) -> Vec<Self> {
        Self::all().into_iter().filter(|request| request.class == class).collect()
    }

    /// One path for each item. `items` returns the items that follow a segment, such as the outputs for `consumers`.
    fn paths(&self, items: impl Fn(&str) -> Vec<String>) -> Vec<String> {
        let segments: Vec<_> = self.template.split('/').collect();
        let mut paths = vec![String::new()];
        for pair in segments.windows(2) {
            let values = match pair[1] {
                "{tenant}" => vec!["edge".to_owned()],
                "{namespace}" => vec!["relnotif".to_owned()],
                "{persistence}" => vec!["persistent".to_owned()],
                "{version}" | "{messageId}" => vec!["1".to_owned()],
                name @ ("{topic}" | "{consumer}" | "{subscriber}") => items(name),
                name if name.starts_with('{') => items(pair[0]),
                fixed => vec![fixed.to_owned()],
            };
            paths = paths.iter().flat_map(|path| values.iter().map(move |value| format!("{path}/{value}"))).collect();
        }
        paths
    }

    /// `device` is the source of a sample message.
    fn build(&self, gateway: &Gateway, path: &str, device: &str) -> TestRequest {
        let request = gateway.call(self.method, &format!("{path}?{}", self.query));
        if self.body.is_empty() {
            return request;
        }
        let sample = json!({"body": crate::harness::measurement(device, "t", 1)});
        request.json(&serde_json::from_str::<Value>(&self.body.replace("$SAMPLE", &sample.to_string())).unwrap())
    }
}

/// Adds a user who has all roles but `missing` and the operator's, and returns its name.
async fn add_user_without(gateway: &Gateway, missing: &str) -> String {
    let mut roles = all_roles(gateway, "edge/admin").await;
    roles.retain(|role| missing.split(' ').chain(["TIDEGATE_OPERATOR"]).all(|name| role[5..] != *name));
    let name = format!("no-{}", missing.replace(' ', "-"));
    gateway.add_user("edge", &name, &roles.join(",")).await;
    name
}

#[tokio::test]
async fn every_operation_is_classified() {
    let requests = ClassifiedRequest::all();
    let classified: BTreeSet<_> = requests.iter().map(|it| (it.method.to_owned(), it.template.clone())).collect();
    let served: BTreeSet<_> = operations(&Gateway::shared().await).await.into_keys().collect();
    let differences: Vec<_> = served.symmetric_difference(&classified).collect();
    assert!(differences.is_empty(), "decide what these do with data, and put them into routes.txt: {differences:?}");
    for ClassifiedRequest { class, method, template, .. } in requests {
        assert!(method != "GET" || ["reads", "streams", "no-user"].contains(&class), "GET {template} reads");
    }
}

#[tokio::test]
async fn no_response_has_a_marker_that_its_user_may_not_read() {
    let mut gateway = Gateway::with_config(CONFIG).await;
    gateway.reuse_connections();
    let mut users = Vec::new();
    for (missing, markers) in BLIND_USERS {
        users.push((add_user_without(&gateway, missing).await, markers));
    }
    let site = MarkedSite::create(&gateway).await;
    let mut unseen: BTreeSet<_> = BLIND_USERS.iter().flat_map(|(_, markers)| *markers).collect();
    let mut leaks = Vec::new();
    for request in ClassifiedRequest::of_class("reads") {
        for path in request.paths(|collection| site.items(collection)) {
            let build = || request.build(&gateway, &path, &site.described_device);
            // Nobody sees more than the administrator, so most paths need no further request.
            let everything = build().await.text();
            unseen.retain(|marker| !everything.contains(**marker));
            for (user, markers) in users.iter().filter(|(_, markers)| markers.iter().any(|it| everything.contains(it)))
            {
                let seen = build().user(user, PASSWORD).await.text();
                if markers.iter().any(|marker| seen.contains(marker)) {
                    leaks.push(format!("{} {path} as {user}: {seen:.600}", request.method));
                }
            }
        }
    }
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
    assert!(unseen.is_empty(), "not even the administrator sees {unseen:?}");
    let live = gateway.get("/tidegate/v1/live?topic=output.converted").user(&users[0].0, PASSWORD);
    live.await.expect_error(403, "ROLE_TIDEGATE_AUDIT_READ");
}

#[tokio::test]
async fn a_user_who_may_not_change_an_item_cannot_discard_its_data() {
    let gateway = Gateway::start().await;
    let user = add_user_without(&gateway, "TIDEGATE_STREAM_DATA").await;
    let site = json!({
        "streams": {"archive": {}},
        "inputs": {"box": {"host": {"seconds": 600}}},
        "subscriptions": {"All": {"apis": ["events"]}},
        "outputs": {
            "shared": {"uri": "stream:archive/shared", "subscription": "All"},
            "own": {"uri": "stream:archive/own", "apis": ["events"]},
        },
    });
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    let outputs = gateway.get("/tidegate/v1/consumers").await.expect(200).json();
    let outputs: Vec<_> = outputs["consumers"].as_array().unwrap().iter().map(|output| text(&output["id"])).collect();
    let subscription = text(&gateway.get("/tidegate/v1/subscriptions/All").await.expect(200).json()["id"]);
    for request in ClassifiedRequest::of_class("discards") {
        let has_own_queues = request.template.starts_with("/tidegate/");
        let paths = request.paths(|collection| match collection {
            "consumers" => outputs.clone(),
            "subscriptions" if has_own_queues => vec![subscription.clone(), "own".to_owned()],
            "subscriptions" => vec![subscription.clone()],
            "inputs" => vec!["box".to_owned()],
            "{topic}" => vec!["All".to_owned()],
            "{consumer}" | "{subscriber}" => vec!["shared".to_owned()],
            _ => panic!("add an item for {}", request.template),
        });
        for path in paths {
            let (status, reason) = match &request.template {
                template if template.contains("{consumer}") => (404, "This is an output"),
                template if template.contains("/inputs/") => (403, "ROLE_TIDEGATE_OPERATOR"),
                _ => (403, "ROLE_TIDEGATE_STREAM_DATA"),
            };
            let response = request.build(&gateway, &path, "1").user(&user, PASSWORD).await;
            assert_eq!(response.status, status, "{} {path}: {}", request.method, response.text());
            response.expect_error(status, reason);
        }
    }
    // Reading needs less.
    gateway.get("/tidegate/v1/subscriptions/own/held").user(&user, PASSWORD).await.expect(200);
    gateway.get("/tidegate/v1/inputs/box/held").user(&user, PASSWORD).await.expect(200);
}
