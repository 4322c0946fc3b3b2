//! Uploaded plugins: versions, access control, validation and limits (`docs/reference/plugins.md#manage-plugins`).

use std::fs;

use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::harness::{
    Gateway, PASSWORD, TestRequest, USER, browser_module, component, leb128, length_prefixed, measurement,
    measurement_subscription, section, tenant_subscription, unique_filter, value_of,
};
use crate::plugins::faults::start_with_faulty_plugin;
use crate::plugins::processors::wait_for_held;

pub(crate) const PATH: &str = "/tidegate/v1/plugins";
const WASM: &str = "application/wasm";

/// Uploads a component. `query` is the plugin name, optionally followed by more parameters.
pub(crate) fn upload(gateway: &Gateway, query: &str, wasm: &[u8]) -> TestRequest {
    gateway.call("POST", &format!("{PATH}?name={query}")).body(WASM, wasm.to_vec())
}

/// A subscription to the device's measurements, with `extension` as its `tidegate` field.
pub(crate) fn subscription_with(topic: &str, device: &str, extension: Value) -> Value {
    let mut subscription = measurement_subscription(topic, device);
    subscription["tidegate"] = extension;
    subscription
}

fn versions(plugin: &Value) -> Vec<u64> {
    plugin["versions"].as_array().unwrap().iter().map(|version| version["version"].as_u64().unwrap()).collect()
}

#[tokio::test]
async fn versions_are_immutable_and_their_numbers_never_reused() {
    let gateway = Gateway::start().await;
    let wasm = component("type-filter");
    let response = upload(&gateway, "by-type", &wasm).await.expect(201);
    let first = response.json();
    let self_url = format!("http://{}{PATH}/by-type/versions/1", gateway.addr);
    assert_eq!(response.header("location"), Some(self_url.as_str()));
    for (name, value) in [
        ("name", json!("by-type")),
        ("version", json!(1)),
        ("self", json!(self_url)),
        ("world", json!("filter")),
        ("language", json!("wasm")),
        ("size", json!(wasm.len())),
        ("author", json!("admin")),
        ("subscriptions", json!(0)),
    ] {
        assert_eq!(first[name], value, "{name}");
    }
    assert_eq!(first["digest"].as_str().unwrap().len(), 64);
    assert!(first["creationTime"].as_str().unwrap().ends_with('Z') && first.get("configure").is_none(), "{first}");

    let second = upload(&gateway, "by-type", &wasm).await.expect(201).json();
    assert_eq!(
        (&second["version"], &second["digest"]),
        (&json!(2), &first["digest"]),
        "identical bytes get a new version"
    );
    assert_eq!(gateway.get(&format!("{PATH}/by-type/versions/1")).await.expect(200).json(), first);
    let plugin_json = gateway.get(&format!("{PATH}/by-type")).await.expect(200).json();
    assert_eq!(
        (versions(&plugin_json), &plugin_json["builtIn"], &plugin_json["world"]),
        (vec![1, 2], &json!(false), &json!("filter"))
    );
    let downloaded = gateway.get(&format!("{PATH}/by-type/versions/2/wasm")).await.expect(200);
    assert_eq!(downloaded.header("content-type"), Some(WASM));
    assert!(downloaded.body == wasm);

    gateway.delete(&format!("{PATH}/by-type/versions/2")).await.expect(204);
    gateway.get(&format!("{PATH}/by-type/versions/2")).await.expect_error(404, "no plugin 'by-type' in version 2");
    assert_eq!(upload(&gateway, "by-type", &wasm).await.expect(201).json()["version"], 3);
    gateway.delete(&format!("{PATH}/by-type")).await.expect(204);
    for (path, reason) in [
        ("by-type", "no plugin 'by-type'."),
        ("by-type/versions/1", "no plugin 'by-type' in version 1"),
        ("by-type/versions/x", "version must be a number"),
        ("by-type/versions/3/wasm", "no plugin 'by-type' in version 3"),
        ("other", "no plugin 'other'"),
    ] {
        gateway.get(&format!("{PATH}/{path}")).await.expect_error(404, reason);
    }
    gateway.delete(&format!("{PATH}/by-type")).await.expect_error(404, "no plugin 'by-type'");
    assert_eq!(upload(&gateway, "by-type", &wasm).await.expect(201).json()["version"], 4);
}

#[tokio::test]
async fn list_is_paged_and_includes_built_in_plugins() {
    let gateway = Gateway::start().await;
    for name in ["zz", "aa"] {
        upload(&gateway, name, &component("type-filter")).await.expect(201);
    }
    let all = gateway.get(&format!("{PATH}?pageSize=2000")).await.expect(200).json();
    let plugins = all["plugins"].as_array().unwrap();
    let names: Vec<_> = plugins.iter().map(|plugin| plugin["name"].as_str().unwrap()).collect();
    assert!(names.is_sorted() && names[0] == "aa" && names.contains(&"type-filter"), "{names:?}");
    for plugin in plugins {
        let built_in = !["aa", "zz"].contains(&plugin["name"].as_str().unwrap());
        assert_eq!((&plugin["builtIn"], versions(plugin).is_empty()), (&json!(built_in), built_in), "{plugin}");
        let link = plugin["self"].as_str().unwrap().strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
        assert_eq!(gateway.get(link).await.expect(200).json(), *plugin);
    }
    let last = gateway.get(&format!("{PATH}?pageSize=1&currentPage={}", plugins.len())).await.expect(200).json();
    assert_eq!(last["plugins"], json!([plugins[plugins.len() - 1]]));
}

#[tokio::test]
async fn subscription_runs_the_version_it_names() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    let uploaded = upload(&gateway, "cut", &component("fragments-to-copy")).await.expect(201).json();
    assert_eq!(uploaded["configure"], "fragmentsToCopy: an array of names is expected");
    // The filter treats unquoted text as one exact type, so these settings match only the type `1.50`.
    let extension = r#"{"filters":[{"plugin":"by-type","version":"latest","settings":1.50}],"transforms":[{"plugin":"cut","settings":["c8y_Other"]}]}"#;
    let mut request = measurement_subscription("Sub1", &device).to_string();
    request.truncate(request.len() - 1);
    let call = gateway.call("POST", "/notification2/subscriptions").header("Accept", "application/json");
    let created = call.body("application/json", format!("{request},\"tidegate\":{extension}}}")).await.expect(201);
    let text = created.text();
    assert!(text.contains(r#"{"plugin":"by-type","version":2,"settings":1.50}"#), "{text}");
    assert!(text.contains(r#"{"plugin":"cut","version":1,"settings":["c8y_Other"]}"#), "{text}");
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let mut expected = Vec::new();
    for kind in ["1.5", "1.50", "t", "1.50"] {
        let measured = gateway.measure(&device, kind, 1).await;
        expected.extend((kind == "1.50").then(|| measured["id"].clone()));
    }
    for id in expected {
        let body = consumer.receive().await.json();
        assert_eq!((&body["id"], body.get("c8y_Reading")), (&id, None), "{body}");
    }
    consumer.close().await;

    // The subscription does not switch to a newer version, even after a restart.
    upload(&gateway, "by-type", &component("faulty/loop")).await.expect(201);
    gateway.restart().await;
    let path = format!("/notification2/subscriptions/{}", created.json()["id"].as_str().unwrap());
    assert_eq!(gateway.get(&path).await.expect(200).text(), text);
    let plugin_json = gateway.get(&format!("{PATH}/by-type")).await.expect(200).json();
    let users: Vec<_> =
        plugin_json["versions"].as_array().unwrap().iter().map(|version| &version["subscriptions"]).collect();
    assert_eq!(users, [&json!(0), &json!(1), &json!(0)]);
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    let measured = gateway.measure(&device, "1.50", 5).await;
    assert_eq!(consumer.receive().await.json()["id"], measured["id"]);
}

#[tokio::test]
async fn version_in_use_cannot_be_deleted() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    for _ in 0..2 {
        upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    }
    let mut ids = Vec::new();
    for number in 1..=11 {
        let extension = json!({"filters": [{"plugin": "by-type", "settings": "t"}]});
        let created = gateway.subscribe(&subscription_with(&format!("Sub{number}"), &device, extension)).await;
        ids.push(created["id"].as_str().unwrap().to_owned());
    }
    let version = format!("{PATH}/by-type/versions/2");
    for path in [version.as_str(), &format!("{PATH}/by-type")] {
        let refused = gateway.delete(path).await;
        assert_eq!(refused.json()["error"], "plugin/In Use");
        let text = refused.expect_error(409, "Version 2 of plugin 'by-type' is used by subscriptions: ");
        assert!(text.contains(&format!("{} (Sub1)", ids[0])) && text.ends_with(" and 1 more."), "{text}");
    }
    gateway.delete(&format!("{PATH}/by-type/versions/1")).await.expect(204);
    gateway.delete(&format!("/notification2/subscriptions?source={device}")).await.expect(204);
    gateway.delete(&version).await.expect(204);
}

#[tokio::test]
async fn invalid_upload_is_rejected_with_a_reason() {
    let gateway = Gateway::start().await;
    let wasm = component("type-filter");
    let core = b"\0asm\x01\0\0\0".to_vec();
    for (query, body, text) in [
        ("mine", browser_module(), "it imports __wbindgen_placeholder__, which only browsers have"),
        ("mine", core, "core module"),
        ("mine", b"hello".to_vec(), "not a WebAssembly component"),
        ("mine", wasm[..wasm.len() / 2].to_vec(), "The plugin cannot be used: "),
        ("mine", Vec::new(), "the file is empty"),
        ("Mine", wasm.clone(), "name: must have 1 to 64 lowercase letters"),
        ("1st", wasm.clone(), "name: "),
        ("", wasm.clone(), "name: must name the plugin"),
        ("type-filter", wasm.clone(), "is built in"),
        ("mine&world=transform", wasm.clone(), "world: is 'transform', but the component is of the kind 'filter'"),
        (
            "mine&world=x",
            wasm.clone(),
            "world: must be 'filter', 'transform', 'decoder', 'driver', 'processor', 'rule' or 'metadata'",
        ),
        (
            "mine&settings={",
            wasm.clone(),
            "settings: must be JSON text: EOF while parsing an object at line 1 column 1",
        ),
        ("mine&setting={}", wasm.clone(), "setting: is not a parameter"),
        (
            "mine&settings={}",
            component("fragments-to-copy"),
            "settings: fragmentsToCopy: an array of names is expected",
        ),
    ] {
        upload(&gateway, query, &body).await.expect_error(422, text);
    }
    let post = || gateway.call("POST", &format!("{PATH}?name=mine"));
    post().body("application/json", wasm.clone()).await.expect_error(415, "application/wasm");
    post().body("text/javascript", "x").await.expect_error(422, "world: must say");
    gateway.get(&format!("{PATH}/mine")).await.expect_error(404, "no plugin 'mine'");
    // Rejected uploads did not consume a version number.
    assert_eq!(upload(&gateway, "mine&settings=true", &wasm).await.expect(201).json()["version"], 1);
    let other = upload(&gateway, "mine", &component("fragments-to-copy")).await;
    other.expect_error(422, "name: belongs to a filter (version 1); this upload is a transform");
}

#[tokio::test]
async fn invalid_plugin_reference_is_rejected_with_its_path() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    upload(&gateway, "cut", &component("fragments-to-copy")).await.expect(201);
    for (extension, text) in [
        (json!({"filters": [{"plugin": "none"}]}), "tidegate.filters[0].plugin: There is no plugin 'none'."),
        (
            json!({"filters": [{"plugin": "by-type", "version": 2}]}),
            "tidegate.filters[0].plugin: There is no plugin 'by-type' in version 2.",
        ),
        (
            json!({"filters": [{"plugin": "by-type"}, {"plugin": "cut", "settings": ["a"]}]}),
            "tidegate.filters[1].plugin: 'cut' is a transform, but a filter is required here",
        ),
        (
            json!({"transforms": [{"plugin": "cut", "settings": {}}]}),
            "tidegate.transforms[0].settings: fragmentsToCopy: an array of names is expected",
        ),
        (json!({"transforms": [{"plugin": "fragments-to-copy"}]}), "tidegate.transforms[0]: needs fragmentsToCopy"),
        (
            json!({"transforms": [{"plugin": "fragments-to-copy", "settings": ["a"]}]}),
            "tidegate.transforms[0]: stands for 'fragmentsToCopy', and has neither version nor settings",
        ),
        (
            json!({"filters": [{"plugin": "type-filter"}]}),
            "tidegate.filters[0].plugin: use subscriptionFilter.typeFilter instead",
        ),
        (
            json!({"filters": [{"plugin": "by-type", "settings": "x".repeat(40_000)}]}),
            "tidegate.filters[0].settings: the settings are longer than",
        ),
    ] {
        gateway
            .post("/notification2/subscriptions", &subscription_with("Sub1", &device, extension))
            .await
            .expect_error(422, text);
    }
    let twice =
        r#"{"context":"tenant","subscription":"s","tidegate":{"filters":[{"plugin":"by-type","plugin":"none"}]}}"#;
    let call = gateway.call("POST", "/notification2/subscriptions").body("application/json", twice);
    call.await.expect_error(422, "tidegate.filters[0].plugin: occurs twice");
    assert_eq!(gateway.get("/notification2/subscriptions").await.json()["subscriptions"], json!([]));
}

#[tokio::test]
async fn plugins_are_per_tenant_and_deleted_with_it() {
    let mut gateway = Gateway::start().await;
    let tenant_admin = gateway.tenant("plant1").await;
    let wasm = component("type-filter");
    let own = upload(&gateway, "by-type", &wasm).user(&tenant_admin, PASSWORD).await.expect(201).json();
    assert_eq!(own["author"], "keeper");
    for path in ["by-type", "by-type/versions/1", "by-type/versions/1/wasm"] {
        gateway.get(&format!("{PATH}/{path}")).await.expect_error(404, "no plugin 'by-type'");
    }
    gateway.delete(&format!("{PATH}/by-type/versions/1")).await.expect_error(404, "no plugin 'by-type' in version 1");
    let device = gateway.device("pump").await;
    let foreign = subscription_with("Sub1", &device, json!({"filters": [{"plugin": "by-type"}]}));
    gateway.post("/notification2/subscriptions", &foreign).await.expect_error(422, "There is no plugin 'by-type'.");

    // Subscription administrators may read plugins. Plugin administrators may also upload them.
    gateway.add_user("plant1", "subscriber", "ROLE_NOTIFICATION_2_ADMIN").await;
    gateway.add_user("plant1", "author", "ROLE_TIDEGATE_PLUGIN_ADMIN").await;
    for (user, status) in [("plant1/subscriber", 403), ("plant1/author", 201)] {
        upload(&gateway, "by-type", &wasm).user(user, PASSWORD).await.expect(status);
        gateway.get(&format!("{PATH}/by-type")).user(user, PASSWORD).await.expect(200);
    }
    gateway.delete("/tidegate/v1/tenants/plant1").await.expect(204);
    gateway.stop().await;
    let mut database = gateway.database().await;
    for table in ["plugin", "plugin_name"] {
        let count: i64 = sqlx::query_scalar(sqlx::AssertSqlSafe(format!("SELECT count(*) FROM {table}")))
            .fetch_one(&mut database)
            .await
            .unwrap();
        assert_eq!(count, 0, "{table}");
    }
}

#[tokio::test]
async fn compiled_code_is_deleted_with_its_last_version() {
    let mut gateway = Gateway::start().await;
    let built_in = gateway.compiled_files();
    let [one, two] = [gateway.tenant("plant1").await, gateway.tenant("plant2").await];
    let wasm = unique_filter("shared");
    for user in [&one, &one, &two] {
        upload(&gateway, "by-type", &wasm).user(user, PASSWORD).await.expect(201);
    }
    assert_eq!(gateway.compiled_files().len(), built_in.len() + 1, "equal bytes are compiled once");
    let delete = |user: &str, path: &str| gateway.delete(&format!("{PATH}/by-type{path}")).user(user, PASSWORD);
    delete(&one, "/versions/1").await.expect(204);
    delete(&one, "").await.expect(204);
    assert_eq!(gateway.compiled_files().len(), built_in.len() + 1, "another tenant still has the same bytes");
    let mut subscription = tenant_subscription("Sub1", &["measurements"]);
    subscription["tidegate"] = json!({"filters": [{"plugin": "by-type", "settings": 1}]});
    gateway.post("/notification2/subscriptions", &subscription).user(&two, PASSWORD).await.expect(201);
    gateway.restart().await;
    assert_eq!(gateway.metric("tidegate_plugin_compilations_total").await, 0.0, "the compiled code is still cached");
    let subscriptions = gateway.get("/notification2/subscriptions").user(&two, PASSWORD).await.expect(200).json();
    let id = subscriptions["subscriptions"][0]["id"].as_str().unwrap();
    gateway.delete(&format!("/notification2/subscriptions/{id}")).user(&two, PASSWORD).await.expect(204);
    gateway.delete(&format!("{PATH}/by-type")).user(&two, PASSWORD).await.expect(204);
    assert_eq!(gateway.compiled_files(), built_in);

    // Removing a tenant also deletes its compiled code.
    upload(&gateway, "by-type", &wasm).user(&two, PASSWORD).await.expect(201);
    gateway.delete("/tidegate/v1/tenants/plant2").await.expect(204);
    assert_eq!(gateway.compiled_files(), built_in);
}

#[tokio::test]
async fn versions_and_bytes_per_tenant_are_limited() {
    let wasm = component("type-filter");
    let gateway = Gateway::with_config(&format!(
        "[plugins]\nversions_per_tenant = 2\nmax_bytes = 70000\ntenant_bytes = {}\n",
        wasm.len() * 2
    ))
    .await;
    assert!(wasm.len() < 70_000);
    upload(&gateway, "one", &wasm).await.expect(201);
    upload(&gateway, "two", &wasm).await.expect(201);
    upload(&gateway, "one", &wasm)
        .await
        .expect_error(422, "at most 2 versions of plugins (plugins.versions_per_tenant)");
    gateway.delete(&format!("{PATH}/two")).await.expect(204);
    upload(&gateway, "two", &vec![b'x'; 69_999]).await.expect_error(422, "plugins.tenant_bytes");
    upload(&gateway, "two", &vec![b'x'; 70_001]).await.expect_error(413, "at most 70000 bytes (plugins.max_bytes).");
    upload(&gateway, "two", &wasm).await.expect(201);
    let tenant_admin = gateway.tenant("plant1").await;
    upload(&gateway, "one", &wasm).user(&tenant_admin, PASSWORD).await.expect(201);
}

// The version counter of a name outlives its versions, so the number of names must be limited.
#[tokio::test]
async fn names_per_tenant_are_limited() {
    let mut gateway = Gateway::start().await;
    let wasm = component("type-filter");
    upload(&gateway, "one", &wasm).await.expect(201);
    gateway.stop().await;
    let mut database = gateway.database().await;
    let names = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 9999)
                 INSERT INTO plugin_name SELECT 'edge', 'n' || i, 1 FROM n";
    sqlx::query(names).execute(&mut database).await.unwrap();
    drop(database);
    gateway.start_process().await;
    upload(&gateway, "two", &wasm).await.expect_error(422, "name: must be a name that was used before");
    assert_eq!(upload(&gateway, "one", &wasm).await.expect(201).json()["version"], 2);
    assert_eq!(upload(&gateway, "n1", &wasm).await.expect(201).json()["version"], 2);
}

#[tokio::test]
async fn concurrent_uploads_get_distinct_versions() {
    let gateway = Gateway::start().await;
    let wasm = component("type-filter");
    let upload = || upload(&gateway, "by-type", &wasm).into_future();
    let (a, b, c) = tokio::join!(upload(), upload(), upload());
    let mut versions = [a, b, c].map(|response| response.expect(201).json()["version"].as_u64().unwrap());
    versions.sort_unstable();
    assert_eq!(versions, [1, 2, 3]);
}

// An external change to the database must not prevent startup.
#[tokio::test]
async fn gateway_starts_although_a_plugin_is_missing() {
    let mut gateway = Gateway::start().await;
    let (affected_device, plain_device) = (gateway.device("needs").await, gateway.device("plain").await);
    upload(&gateway, "by-type", &component("type-filter")).await.expect(201);
    let extension = json!({"filters": [{"plugin": "by-type", "settings": "t"}]});
    let created = gateway.subscribe(&subscription_with("Needs", &affected_device, extension)).await;
    gateway.subscribe(&measurement_subscription("Plain", &plain_device)).await;
    gateway.consumer("Plain", "subA").await.close().await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::query("DELETE FROM plugin").execute(&mut database).await.unwrap();
    drop(database);
    gateway.start_process().await;
    let path = format!("/notification2/subscriptions/{}", created["id"].as_str().unwrap());
    assert_eq!(gateway.get(&path).await.expect(200).json(), created);
    assert!(gateway.stderr().contains("by-type"), "the log names the plugin:\n{}", gateway.stderr());
    let mut consumer = gateway.reconnect("Plain", "subA").await;
    gateway.measure(&plain_device, "t", 1).await;
    assert_eq!(value_of(&consumer.receive().await.json()), 1);
}

// After a restore there is no compiled code, and the JavaScript interpreter takes seconds to compile.
#[tokio::test]
async fn messages_are_held_while_plugins_compile_at_startup() {
    const TOPICS: [&str; 4] = ["Drop", "Pass", "Canary", "Plain"];
    let mut gateway = Gateway::start().await;
    for remainder in [1, 0] {
        let text = format!("(message) => message.body.c8y_Reading.R.value % 2 === {remainder}");
        let upload = gateway.call("POST", &format!("{PATH}?name=some&world=filter")).body("text/javascript", text);
        upload.await.expect(201);
    }
    let filters = |version: u32| json!([{"plugin": "some", "version": version}]);
    let (device, mut ids) = (gateway.device("pump").await, Vec::new());
    for (topic, extension) in TOPICS.into_iter().zip([
        json!({"filters": filters(1), "onFault": "drop"}),
        json!({"filters": filters(1), "onFault": "pass"}),
        json!({"filters": filters(1)}),
        json!({}),
    ]) {
        let created = gateway.subscribe(&subscription_with(topic, &device, extension)).await;
        ids.push(created["id"].as_str().unwrap().to_owned());
        gateway.consumer(topic, "subA").await.close().await;
    }
    let canary = format!("/tidegate/v1/subscriptions/{}/canary", ids[2]);
    gateway.put(&canary, &json!({"plugin": "some", "version": 2, "share": 1})).await.expect(200);

    // The second round kills the gateway while it is still compiling.
    for first in [0, 10] {
        gateway.kill9();
        gateway.clear_plugin_cache();
        gateway.start_process().await;
        for value in first..first + 10 {
            gateway.measure(&device, "t", value).await;
        }
        for topic in ["Drop", "Pass", "Canary"] {
            let topic = gateway.get(&format!("/tidegate/v1/topics/persistent/{topic}")).await.expect(200).json();
            assert_eq!(topic["figures"]["heldMessages"], first + 10, "nothing is compiled yet: {topic}");
        }
        let message = json!({"body": measurement(&device, "t", 0)});
        let path = format!("/tidegate/v1/subscriptions/{}/explain", ids[0]);
        let explained = gateway.post(&path, &message).await.expect(200).json();
        let fault = &explained["steps"][0]["fault"]["kind"];
        assert_eq!((&explained["outcome"], fault), (&json!("held"), &json!("loading")), "{explained}");
    }
    let mut consumers = Vec::new();
    for topic in TOPICS {
        consumers.push(gateway.reconnect(topic, "subA").await);
    }
    for value in 0..20 {
        assert_eq!(value_of(&consumers[3].receive().await.json()), value, "a topic without plugins is not delayed");
    }
    let expected = |topic: usize, value: &u64| topic == 3 || value % 2 == u64::from(topic < 2);
    for (topic, consumer) in consumers.iter_mut().enumerate().take(3) {
        for value in (0..20).filter(|value| expected(topic, value)) {
            assert_eq!(value_of(&consumer.receive().await.json()), value, "{}", TOPICS[topic]);
        }
    }
    for value in 20..30 {
        gateway.measure(&device, "t", value).await;
    }
    for (topic, consumer) in consumers.iter_mut().enumerate() {
        for value in (20..30).filter(|value| expected(topic, value)) {
            assert_eq!(value_of(&consumer.receive().await.json()), value, "{}", TOPICS[topic]);
        }
        wait_for_held(&gateway, TOPICS[topic], 0).await;
        assert_eq!(consumer.drain().await, [], "{}: no message is delivered twice", TOPICS[topic]);
    }
    let canary_state = gateway.get(&canary).await.expect(200).json();
    assert!(
        canary_state.get("rolledBack").is_none() && canary_state["comparison"]["canary"]["faults"] == 0,
        "{canary_state}"
    );
}

// A small machine needs minutes to compile a large component. Plugins that are already compiled keep working meanwhile.
#[tokio::test]
async fn compiled_plugins_do_not_wait_for_others_at_startup() {
    let mut gateway = Gateway::start().await;
    upload(&gateway, "compiled", &component("threshold")).await.expect(201);
    let script =
        gateway.call("POST", &format!("{PATH}?name=script&world=filter")).body("text/javascript", "() => true");
    script.await.expect(201);
    let device = gateway.device("pump").await;
    // Subscribe in the order in which the plugins would be loaded.
    let settings = json!({"value": "/c8y_Reading/R/value", "above": 0});
    for (topic, filter) in
        [("Script", json!({"plugin": "script"})), ("Compiled", json!({"plugin": "compiled", "settings": settings}))]
    {
        gateway.subscribe(&subscription_with(topic, &device, json!({"filters": [filter]}))).await;
        gateway.consumer(topic, "subA").await.close().await;
    }
    gateway.stop().await;
    // The JavaScript interpreter is by far the largest file in the cache.
    let size = |path: &std::path::PathBuf| fs::metadata(path).unwrap().len();
    let files = fs::read_dir(gateway.data_dir().join("plugin-cache")).unwrap().map(|file| file.unwrap().path());
    fs::remove_file(files.max_by_key(size).unwrap()).unwrap();
    gateway.start_process().await;
    gateway.measure(&device, "t", 1).await;
    assert_eq!(value_of(&gateway.reconnect("Compiled", "subA").await.receive().await.json()), 1);
    let topic = gateway.get("/tidegate/v1/topics/persistent/Script").await.expect(200).json();
    assert_eq!(topic["figures"]["heldMessages"], 1, "the script is not compiled yet: {topic}");
    assert_eq!(value_of(&gateway.reconnect("Script", "subA").await.receive().await.json()), 1);
}

/// A component with a core module of `functions` functions, each of which mixes its parameter `times` times.
fn busywork_component(functions: usize, times: usize) -> Vec<u8> {
    // x = rotl(x, 5) ^ x. The body declares no locals and returns x.
    let mix = [0x20, 0, 0x41, 5, 0x77, 0x20, 0, 0x73, 0x21, 0];
    let body = length_prefixed(&[&[0], &mix.repeat(times)[..], &[0x20, 0, 0x0b]].concat());
    let module = [
        b"\0asm\x01\0\0\0".to_vec(),
        section(1, &[1, 0x60, 1, 0x7f, 1, 0x7f]),
        section(3, &[leb128(functions), vec![0; functions]].concat()),
        section(10, &[leb128(functions), body.repeat(functions)].concat()),
    ];
    [b"\0asm\x0d\0\x01\0".to_vec(), section(1, &module.concat())].concat()
}

// A module that is expensive to compile is stopped at the compiler's limits, and has no other effect.
#[tokio::test]
async fn compiler_time_and_memory_are_limited() {
    let valid = component("type-filter");
    // The small component compiles within the limits, and is then rejected because it is not a plugin.
    let small = busywork_component(1, 10);
    for (limit, large) in [
        // This module takes several seconds to compile, even on a fast machine.
        ("compile_seconds = 1", busywork_component(1_000, 2_000)),
        ("compile_bytes = 134217728", busywork_component(1, 100_000)),
    ] {
        let gateway = Gateway::with_config(&format!("[plugins]\n{limit}\n")).await;
        let text = upload(&gateway, "mine", &large).await.expect_error(422, "the compiler was terminated");
        assert!(text.contains("plugins.compile_seconds") && text.contains("plugins.compile_bytes"), "{limit}: {text}");
        let text = upload(&gateway, "mine", &small).await.expect_error(422, "The plugin cannot be used");
        assert!(!text.contains("was terminated"), "{limit}: {text}");
        upload(&gateway, "mine", &valid).await.expect(201);
    }
}

#[tokio::test]
async fn core_instances_per_component_are_limited() {
    let gateway = Gateway::with_config("[plugins]\nmax_instances = 10\n").await;
    upload(&gateway, "mine", &component("threshold")).await.expect(201);
    // A script includes its interpreter, which needs one more instance.
    let script =
        gateway.call("POST", &format!("{PATH}?name=script&world=filter")).body("text/javascript", "() => true");
    script.await.expect_error(422, "too many core instances (plugins.max_instances)");
}

// Settings are checked outside the lock that guards the creation of subscriptions, so an infinite loop blocks no other
// request.
#[tokio::test]
async fn endless_configure_call_blocks_no_other_tenant() {
    const LOOPS: usize = 30;
    let (gateway, _components) = start_with_faulty_plugin("type-filter", "loop-start", "").await;
    let tenant_admin = gateway.tenant("plant1").await;
    let device = gateway.device("pump").await;
    let mut looping = tenant_subscription("Sub1", &["measurements"]);
    looping["subscriptionFilter"]["typeFilter"] = json!("'t'");
    let mut looping_requests = JoinSet::new();
    for _ in 0..LOOPS {
        let call = gateway.post("/notification2/subscriptions", &looping).user(&tenant_admin, PASSWORD);
        looping_requests.spawn(call.into_future());
    }
    looping_requests.join_next().await.unwrap().unwrap().expect_error(500, "exceeded its time limit");
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut transformed = measurement_subscription("Sub2", &device);
    transformed["fragmentsToCopy"] = json!(["c8y_Reading"]);
    gateway.subscribe(&transformed).await;
    let mut ended = 1;
    while let Some(response) = looping_requests.try_join_next() {
        response.unwrap().expect_error(500, "exceeded its time limit");
        ended += 1;
    }
    assert!(ended < LOOPS / 2, "{ended} of {LOOPS} looping requests finished first");
}

#[tokio::test]
async fn plugins_are_managed_from_the_cli() {
    let gateway = Gateway::with_config("[plugins]\nmax_bytes = 3000000\n").await;
    let file = |name: &str| gateway.path(name);
    let wasm = component("type-filter");
    fs::write(file("hot_pumps.wasm"), &wasm).unwrap();
    let url = format!("http://{}", gateway.addr);
    let env = [("TIDEGATE_URL", &*url), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let run = async |arguments: &str| {
        let arguments: Vec<_> = ["plugin"].into_iter().chain(arguments.split(' ')).collect();
        gateway.command(&arguments, &env, "plugin").await
    };
    let (succeeded, out, error) = run("upload hot_pumps.wasm").await;
    assert!(succeeded && out.contains("name: hot-pumps\n") && out.contains("version: 1\n"), "{out}{error}");
    // The settings start with a byte order mark, as when the shell inserts a file saved on Windows.
    assert!(run("upload hot_pumps.wasm --name other --settings \u{feff}true").await.0);
    let (_, out, _) = run("list").await;
    assert!(out.lines().any(|line| line.starts_with("hot-pumps") && line.contains("filter")), "{out}");
    assert!(out.lines().any(|line| line.starts_with("type-filter") && line.contains("built-in")), "{out}");
    let (_, out, _) = run("show hot-pumps --version 1 --json").await;
    let plugin_json: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(plugin_json, gateway.get(&format!("{PATH}/hot-pumps/versions/1")).await.json());
    let (succeeded, _, error) = run("download hot-pumps").await;
    assert!(succeeded && fs::read(file("hot-pumps.wasm")).unwrap() == wasm, "{error}");
    let (succeeded, _, error) = run("download hot-pumps").await;
    assert!(!succeeded && error.contains("already exists"), "{error}");
    assert!(run("upload hot_pumps.wasm").await.0);
    let (_, out, error) = run("show hot-pumps --version latest").await;
    assert!(out.contains("version: 2\n"), "{out}{error}");
    assert!(run("download hot-pumps --version latest --output newest.wasm").await.0);
    assert!(fs::read(file("newest.wasm")).unwrap() == wasm);
    for (arguments, text) in [
        ("show hot-pumps --version new", "expected a version number starting at 1, or 'latest'"),
        ("download threshold", "'threshold' is built in, and has no versions."),
        ("show none --version latest", "There is no plugin 'none'."),
    ] {
        let (succeeded, _, error) = run(arguments).await;
        assert!(!succeeded && error.contains(text), "{arguments}: {error}");
    }
    fs::write(file("hot.js"), "(message) => true").unwrap();
    let (succeeded, _, error) = run("upload hot.js").await;
    assert!(
        !succeeded && error.contains("world: must say whether the script is a 'filter', a 'transform', a 'decoder'"),
        "{error}"
    );
    fs::write(file("hot.js"), "export default function filter(message) { return true; }").unwrap();
    let (succeeded, out, error) = run("upload hot.js").await;
    assert!(succeeded && out.contains("world: filter\n"), "{out}{error}");
    assert!(run("delete hot-pumps --version latest").await.0);
    fs::write(file("large.wasm"), vec![0; 40_000_000]).unwrap();
    // The gateway responds before it stops reading, often while the client is still writing.
    for _ in 0..5 {
        let (succeeded, _, error) = run("upload large.wasm").await;
        assert!(!succeeded && error.contains("at most 3000000 bytes (plugins.max_bytes). ("), "{error}");
    }
    assert!(run("delete hot-pumps --version 1").await.0);
    let (succeeded, _, error) = run("show hot-pumps").await;
    assert!(!succeeded && error.contains("There is no plugin 'hot-pumps'."), "{error}");
}
