//! The plugin tools for decoders and processors: `try`, `explain`, canaries, quarantine and `plugin new`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::{Value, json};
use tokio::net::TcpSocket;

use crate::devices::inputs::{
    INPUTS, connect, create_input, find_device, holding, input, input_status, json_input, measurements_of, publish,
    put_input, register_device, upload_script, wait_for_measurements, wait_for_status, wait_for_values, with_fields,
};
use crate::harness::{
    Gateway, PASSWORD, TestRequest, binary, eventually, loopback, measurement, own_admin, tenant_subscription,
};
use crate::plugins::registry::PATH as PLUGINS;

/// Decodes a number, and counts the messages of each source. `check` is a statement that may use `value`.
fn counting_decoder(version: u32, check: &str) -> String {
    format!(
        "export function onMessage(msg, context) {{
          const text = new TextDecoder().decode(msg.payload), value = Number(text) || 0;
          console.log('got ' + text);
          {check};
          const count = (context.state.count = (context.state.count ?? 0) + 1);
          const payload = {{ type: 't', c8y_Reading: {{ R: {{ value }} }}, version: {version}, count }};
          if (text === 'untyped') delete payload.type;
          const externalId = (context.settings.prefix ?? '') + msg.wildcards[0];
          return [{{ cumulocityType: 'measurement', externalSource: [{{ externalId }}], payload }}];
        }}"
    )
}

async fn upload_decoder(gateway: &Gateway, version: u32, check: &str) {
    let uploaded = upload_script(gateway, "count&world=decoder", &counting_decoder(version, check)).await.expect(201);
    assert_eq!((&uploaded.json()["version"], &uploaded.json()["world"]), (&json!(version), &json!("decoder")));
}

fn try_plugin(gateway: &Gateway, plugin: &str, body: &Value) -> TestRequest {
    gateway.post(&format!("{PLUGINS}/{plugin}/versions/latest/try"), body)
}

fn raw(topic: &str, payload: &str) -> Value {
    json!({"topic": topic, "payload": payload})
}

/// The value at `pointer` in each element of an array.
fn column(array: &Value, pointer: &str) -> Value {
    array.as_array().unwrap().iter().map(|element| element.pointer(pointer).cloned().unwrap_or_default()).collect()
}

fn json_lines(out: &str) -> Value {
    out.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect()
}

/// A value for `XDG_CACHE_HOME` that lets local trials use the code that the gateway has compiled.
pub(crate) fn shared_cache(gateway: &Gateway) -> PathBuf {
    let cache = gateway.path("cache");
    if !cache.exists() {
        fs::create_dir_all(cache.join("tidegate")).unwrap();
        symlink(gateway.data_dir().join("plugin-cache"), cache.join("tidegate/plugins")).unwrap();
    }
    cache
}

/// A command whose arguments are separated by spaces.
fn command(gateway: &Gateway, arguments: &str, input: &str) -> Command {
    let mut command = gateway.cli_command(&arguments.split(' ').collect::<Vec<_>>(), input);
    command.env("XDG_CACHE_HOME", shared_cache(gateway));
    command
}

fn output(command: &mut Command) -> (bool, String, String) {
    let Output { status, stdout, stderr } = command.output().unwrap();
    (status.success(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub(crate) fn run(gateway: &Gateway, arguments: &str, input: &str) -> String {
    let (succeeded, out, error) = output(&mut command(gateway, arguments, input));
    assert!(succeeded, "{arguments}: {out}{error}");
    out
}

#[track_caller]
fn assert_fails(gateway: &Gateway, arguments: &str, text: &str) {
    let (succeeded, out, error) = output(&mut command(gateway, arguments, ""));
    assert!(!succeeded && error.contains(text), "{arguments}: {out}{error}");
}

#[track_caller]
fn assert_contains(out: &str, parts: &[&str]) {
    for part in parts {
        assert!(out.contains(part), "{part:?} is not in:\n{out}");
    }
}

#[tokio::test]
async fn decoders_are_tried_on_given_messages_and_on_samples() {
    let gateway = Gateway::start().await;
    upload_decoder(&gateway, 1, "if (text === 'bad') throw new Error('unreadable')").await;
    let messages = [raw("in/a", "1"), raw("in/b", "2"), raw("in/a", "3"), raw("in/a", "bad"), raw("in/c", "untyped")];
    let report =
        try_plugin(&gateway, "count", &json!({"topic": "in/+", "messages": messages})).await.expect(200).json();
    let results = &report["results"];
    assert_eq!(report["verdicts"], json!({"decoded": 3, "fault": 2}), "{report}");
    assert_eq!(column(results, "/source"), json!(["in/a", "in/b", "in/a", "in/a", "in/c"]));
    assert_eq!(column(results, "/objects/0/externalId"), json!(["a", "b", "a", null, "c"]));
    assert_eq!(column(results, "/objects/0/body/count"), json!([1, 1, 2, null, 1]), "each source has its own state");
    assert!(results[0]["stateBytes"].as_u64() > Some(0) && results[0]["log"][0]["text"] == "got 1", "{report}");
    assert_contains(results[3]["fault"]["reason"].as_str().unwrap(), &["unreadable"]);
    assert_contains(results[4]["fault"]["reason"].as_str().unwrap(), &["the API refuses"]);
    assert_eq!(find_device(&gateway, "a").await, None);

    let decoder = json!({"decoder": {"plugin": "count", "settings": {"prefix": "x-"}}, "sourceKey": "{1}"});
    create_input(&gateway, "in", &with_fields(input("in/+", "count"), &decoder)).await;
    let (_, _, error) = output(&mut command(&gateway, "plugin try count --input in", ""));
    assert_contains(&error, &["has not received a message yet"]);
    let mut client = connect(&gateway, "sender").await;
    publish(&mut client, "in/a", "7").await;
    publish(&mut client, "in/b", "8").await;
    fs::write(gateway.path("next.js"), counting_decoder(2, "")).unwrap();
    for (plugin, version) in [("count", 1), ("next.js", 2)] {
        let results = json_lines(&run(&gateway, &format!("plugin try {plugin} --input in"), ""));
        assert_eq!(column(&results, "/objects/0/externalId"), json!(["x-a", "x-b"]), "the input's settings and filter");
        assert_eq!(column(&results, "/source"), json!(["a", "b"]), "the input's source key");
        assert_eq!(column(&results, "/message/payload"), json!(["7", "8"]));
        assert_eq!(results[0]["objects"][0]["body"]["version"], version);

        let saved = gateway.get(&format!("{INPUTS}/in/samples")).await.expect(200).text();
        let results = json_lines(&run(&gateway, &format!("plugin try {plugin} --filter +/#"), &saved));
        assert_eq!(column(&results, "/objects/0/externalId"), json!(["in", "in"]));
        let results =
            json_lines(&run(&gateway, &format!("plugin try {plugin} --input in --topic in/c --hex 2d35"), ""));
        assert_eq!(column(&results, "/objects/0/body/c8y_Reading/R/value"), json!([-5]));
        assert_fails(&gateway, &format!("plugin try {plugin} --topic t --payload untyped"), "failed on 1 message");
        assert_fails(&gateway, &format!("plugin try {plugin} --filter a/+ --topic t --payload 1"), "does not match");
    }

    for (plugin, body, text) in [
        ("count", json!({}), "messages: is missing; set either 'messages' or 'input'"),
        ("count", json!({"subscription": "1"}), "subscription: is not for decoders"),
        ("count", json!({"messages": [{"topic": "t"}]}), "messages[0].payload: is required"),
        ("count", json!({"messages": [], "topic": "#/a"}), "topic: is not a valid MQTT filter"),
        ("window", json!({"input": "in"}), "input: is only for decoders"),
    ] {
        try_plugin(&gateway, plugin, &body).await.expect_error(422, text);
    }
    try_plugin(&gateway, "count", &json!({"input": "none"})).await.expect_error(404, "no such input");
    gateway.add_user("edge", "author", "ROLE_TIDEGATE_PLUGIN_ADMIN").await;
    try_plugin(&gateway, "count", &json!({"input": "in"})).user("author", PASSWORD).await.expect(403);
    assert_fails(&gateway, "plugin try json --topic t", "add its --payload or --hex");
    assert_fails(&gateway, "plugin try json --topic t --hex 1", "pairs of hexadecimal digits");
    assert_fails(&gateway, "plugin try window --topic t --payload 1", "are for decoders");

    // A built-in decoder also runs without a login, and if nothing listens at the gateway's address.
    let quick = "plugin try json --topic hall/temp --payload -21.5 --client-id hall";
    let unused = TcpSocket::new_v4().unwrap();
    unused.bind(loopback()).unwrap();
    let unused_url = format!("http://{}", unused.local_addr().unwrap());
    for ((succeeded, out, error), is_unreachable) in [
        (output(&mut command(&gateway, quick, "")), false),
        (output(command(&gateway, quick, "").env_remove("TIDEGATE_PASSWORD")), false),
        (output(command(&gateway, quick, "").env("TIDEGATE_URL", unused_url)), true),
    ] {
        assert!(succeeded && error.ends_with("1 decoded, 0 fault\n"), "{out}{error}");
        assert_eq!(error.contains("runs locally"), is_unreachable, "{error}");
        let object = &json_lines(&out)[0]["objects"][0];
        assert_eq!((&object["externalId"], &object["body"]["temp"]["temp"]["value"]), (&json!("hall"), &json!(-21.5)));
    }
}

#[tokio::test]
async fn explain_shows_what_an_input_would_do() {
    let gateway = Gateway::start().await;
    let known = register_device(&gateway, "Known", "known").await;
    create_input(&gateway, "in", &holding(json_input("in/+"))).await;
    let explain = async |body: Value| gateway.post(&format!("{INPUTS}/in/explain"), &body).await.expect(200).json();
    assert_fails(&gateway, "explain --input in", "has not received a message yet");
    assert_fails(&gateway, "explain --topic in/a --payload 1", "name its input with --input");

    let new = explain(raw("in/new", "21.5")).await;
    assert_eq!((&new["outcome"], &new["source"]), (&json!("decoded"), &json!("in/new")), "{new}");
    assert_eq!(new["devices"], json!([{"externalId": "new", "externalIdType": "c8y_Serial", "exists": false}]));
    assert_eq!(new["steps"][0]["objects"][0]["body"]["new"]["new"]["value"], 21.5);
    assert_eq!(explain(raw("in/known", "1")).await["devices"][0]["id"], known);
    let other = explain(raw("out/a", "1")).await;
    assert_eq!((&other["outcome"], &other["steps"]), (&json!("not-selected"), &json!([])), "{other}");
    let out = run(&gateway, "explain --input in --topic in/new --payload 21.5", "");
    assert_contains(&out, &["selected: by in/+, as the source in/new\n", "decoder json: decoded ("]);
    assert_contains(
        &out,
        &["  measurements of new: {", "device new (c8y_Serial): would be created\noutcome: decoded\n"],
    );
    let out = run(&gateway, "explain --input in --stdin", &format!("{}\n{}", raw("in/known", "1"), raw("out/a", "1")));
    assert_contains(&out, &[&format!("exists with the id {known}\n"), "selected: no, the topic does not match in/+"]);
    assert!(find_device(&gateway, "new").await.is_none() && measurements_of(&gateway, "known").await.is_empty());
    assert_eq!(input_status(&gateway, "in").await["received"], 0);

    let mut client = connect(&gateway, "sender").await;
    publish(&mut client, "in/known", "1").await;
    publish(&mut client, "in/known", "{\u{9b}2J").await;
    wait_for_status(&gateway, "in", &json!({"heldMessages": 1})).await;
    let out = run(&gateway, "explain --input in", "");
    assert_contains(&out, &["client sender", "decoder json: fault, ", "outcome: held, the plugin refused: "]);
    assert!(!out.contains('\u{9b}'), "{out}");
    assert_contains(&run(&gateway, "explain --input in --topic in/known --payload 2", ""), &["it waits behind a held"]);
    assert_eq!(explain(raw("in/new", "2")).await["waits"], false);

    let strict = with_fields(json_input("in/+"), &json!({"createDevices": false, "onFault": "drop"}));
    put_input(&gateway, "in", &strict).await.expect(200);
    let refused = explain(raw("in/new", "21.5")).await;
    assert_eq!((&refused["outcome"], &refused["steps"][0]["verdict"]), (&json!("dropped"), &json!("decoded")));
    assert_contains(refused["reason"].as_str().unwrap(), &["createDevices is false"]);
}

/// Emits as many events as the value says, and fails on 13.
const REPEAT: &str = "
export function onMessage({ body }) {
  const count = body.c8y_Reading.R.value;
  if (count === 13) throw new Error('that is unlucky');
  const event = { ...body, text: 'again' };
  return Array.from({ length: count }, () => ({ api: 'events', body: event }));
}";

#[tokio::test]
async fn processors_are_tried_with_their_timers_and_explained_with_all_results() {
    let gateway = Gateway::builder().config("[plugins]\nresults_per_message = 50").long_plugin_calls().start().await;
    let device = gateway.device("pump").await;
    let readings = [("7", 10), ("8", 5), ("7", 20)].map(|(source, value)| measurement(source, "t", value).to_string());
    let arguments = r#"plugin try window --settings {"seconds":60}"#;
    let online = output(&mut command(&gateway, arguments, &readings.join("\n")));
    let offline = output(command(&gateway, arguments, &readings.join("\n")).env_remove("TIDEGATE_PASSWORD"));
    for (succeeded, out, error) in [online, offline] {
        assert!(succeeded && error == "0 fault, 3 processed, 2 woken\n", "{out}{error}");
        let results = json_lines(&out);
        assert_eq!(column(&results, "/timer/source"), json!([null, null, null, "7", "8"]));
        assert_eq!(column(&results, "/messages/0/body/c8y_Reading/R/count"), json!([null, null, null, 2, 1]));
        assert_eq!(results[3]["messages"][0]["body"]["c8y_Reading"]["R"]["value"].as_f64(), Some(15.0));
    }

    upload_script(&gateway, "repeat&world=processor", REPEAT).await.expect(201);
    let subscribe = async |topic: &str, transforms: Value| {
        let subscription = with_fields(
            tenant_subscription(topic, &["measurements"]),
            &json!({"tidegate": {"transforms": transforms}}),
        );
        gateway.subscribe(&subscription).await["id"].as_str().unwrap().to_owned()
    };
    let explain = |id: &str, value| {
        gateway.post(
            &format!("/tidegate/v1/subscriptions/{id}/explain"),
            &json!({"body": measurement(&device, "t", value)}),
        )
    };
    let double =
        json!({"plugin": "unit-conversion", "settings": {"series": "/c8y_Reading/R", "factor": 2, "unit": "u"}});
    let chain = subscribe("chain", json!([{"plugin": "repeat"}, double, {"plugin": "repeat"}])).await;
    let explained = explain(&chain, 2).await.expect(200).json();
    let verdicts = json!(["processed", "shaped", "shaped", "processed", "processed"]);
    assert_eq!(column(&explained["steps"], "/verdict"), verdicts, "{explained}");
    assert_eq!(column(&explained["forwarded"], "/body/c8y_Reading/R/value"), json!(vec![4; 8]));
    assert_eq!(column(&explained["frames"], "/headers/0"), json!(vec![format!("/edge/events/{device}"); 8]));
    assert_eq!((&explained["outcome"], explained.get("body")), (&json!("forwarded"), None));
    for (value, outcome, text) in
        [(0, "consumed", ""), (13, "held", "unlucky"), (6, "held", "plugins.results_per_message")]
    {
        let explained = explain(&chain, value).await.expect(200).json();
        assert_eq!((&explained["outcome"], &explained["frames"]), (&json!(outcome), &json!([])), "{explained}");
        assert_contains(&explained["steps"].to_string(), &[text]);
    }
    let out = run(&gateway, &format!("explain {chain}"), &measurement(&device, "t", 1).to_string());
    assert_eq!((out.matches("\n  events: {").count(), out.matches("\nbody: {").count()), (3, 2), "{out}");

    upload_script(&gateway, "pad&world=transform", "() => 'x'.repeat(500_000)").await.expect(201);
    let large = subscribe("large", json!([{"plugin": "repeat"}, {"plugin": "pad"}])).await;
    explain(&large, 50).await.expect_error(422, "The processors emit too much to explain");

    let window = subscribe("window", json!([{"plugin": "window", "settings": {"seconds": 60}}])).await;
    let out = run(&gateway, &format!("explain {window}"), &measurement(&device, "t", 1).to_string());
    assert_contains(&out, &["processor window: processed (", " bytes of state, timer in ", "outcome: consumed, "]);
    let other_plugin = json!({"plugin": "repeat", "place": "transforms[0]", "share": 1});
    let canary = format!("/tidegate/v1/subscriptions/{window}/canary");
    gateway.put(&canary, &other_plugin).await.expect_error(422, "plugin: must be 'window'");
    gateway.put(&canary, &json!({"plugin": "window", "settings": {"seconds": 10}, "share": 1})).await.expect(200);
}

/// The version of the decoder and the source's count in each measurement of a device.
async fn versions_and_counts(gateway: &Gateway, device: &str, count: usize) -> Value {
    let measurements = wait_for_measurements(gateway, device, count).await;
    measurements.iter().map(|measurement| json!([measurement["version"], measurement["count"]])).collect()
}

#[tokio::test]
async fn decoder_canary_is_compared_promoted_and_rolled_back() {
    let mut gateway = Gateway::with_config("[plugins]\ncanary_messages = 2\n").await;
    let canary = format!("{INPUTS}/in/canary");
    upload_decoder(&gateway, 1, "if (value === 13) throw new Error('that is unlucky')").await;
    create_input(&gateway, "in", &input("in/+", "count")).await;
    upload_decoder(&gateway, 2, "").await;
    upload_decoder(&gateway, 3, "throw new Error('not finished')").await;
    gateway.get(&canary).await.expect_error(404, "The input has no canary");
    for (body, text) in [
        (json!({"plugin": "count", "version": 1, "share": 1}), "is already the input's version"),
        (json!({"plugin": "json", "share": 1}), "plugin: must be 'count'"),
        (json!({"plugin": "window", "share": 1}), "a decoder is required here"),
        (json!({"plugin": "count", "share": 1, "place": "filters[0]"}), "place: must be absent"),
    ] {
        gateway.put(&canary, &body).await.expect_error(422, text);
    }
    assert_fails(&gateway, "plugin promote --input in", "has no canary");
    assert_fails(&gateway, "plugin canary --input none", "no such input");
    assert_fails(&gateway, "plugin roll --input in count new", "expected a version number");
    let mut client = connect(&gateway, "sender").await;
    publish(&mut client, "in/a", "1").await;
    publish(&mut client, "in/held", "13").await;
    wait_for_status(&gateway, "in", &json!({"decoded": 1, "heldMessages": 1})).await;

    // The current version decodes what a failing canary cannot, until the gateway removes that canary.
    let out = run(&gateway, "plugin roll --input in count 3 --share 1", "");
    assert_eq!(out, "input in uses count 3 for 1 of its sources, count 1 for the rest\n");
    let explained = gateway.post(&format!("{INPUTS}/in/explain"), &raw("in/a", "1")).await.expect(200).json();
    assert_eq!(column(&explained["steps"], "/canary"), json!([true, null]));
    assert_eq!(column(&explained["steps"], "/verdict"), json!(["fault", "decoded"]));
    publish(&mut client, "in/a", "2").await;
    publish(&mut client, "in/a", "3").await;
    let rolled_back =
        eventually("the rollback", async || gateway.get(&canary).await.json().get("rolledBack").cloned()).await;
    assert!(rolled_back["version"] == 3 && rolled_back["reason"].to_string().contains("not finished"), "{rolled_back}");
    assert_eq!(versions_and_counts(&gateway, "a", 3).await, json!([[1, 1], [1, 2], [1, 3]]));

    // A canary survives a restart, and its version cannot be deleted. This share covers almost no source.
    run(&gateway, "plugin roll --input in count 2 --share 0.00001", "");
    gateway.restart().await;
    let mut client = connect(&gateway, "sender").await;
    publish(&mut client, "in/a", "4").await;
    assert_eq!(versions_and_counts(&gateway, "a", 4).await[3], json!([1, 4]));
    assert_contains(&run(&gateway, "plugin canary --input in", ""), &["version: 2\n", "place: decoder\n"]);
    for version in [1, 2] {
        gateway
            .delete(&format!("{PLUGINS}/count/versions/{version}"))
            .await
            .expect_error(409, "is used by inputs: in.");
    }
    let current = gateway.get(&format!("{PLUGINS}/count/versions/1")).await.expect(200).json();
    assert_eq!((&current["inputs"], &current["heldMessages"]), (&json!(1), &json!(1)), "{current}");
    run(&gateway, "plugin promote --input in", "");
    assert_eq!(wait_for_values(&gateway, "held", 1).await, [13]);
    gateway.delete(&format!("{PLUGINS}/count/versions/1")).await.expect(204);

    // Both versions share each source's state.
    upload_decoder(&gateway, 4, "").await;
    gateway.put(&canary, &json!({"plugin": "count", "share": 1})).await.expect(200);
    publish(&mut client, "in/a", "5").await;
    assert_eq!(versions_and_counts(&gateway, "a", 5).await[4], json!([4, 5]));
    let comparison = gateway.get(&canary).await.expect(200).json()["comparison"].take();
    assert_eq!((&comparison["messages"], &comparison["bodiesDiffer"]), (&json!(1), &json!(1)), "{comparison}");
    run(&gateway, "plugin rollback --input in", "");
    publish(&mut client, "in/a", "6").await;
    assert_eq!(versions_and_counts(&gateway, "a", 6).await[5], json!([2, 6]));
    assert_eq!(run(&gateway, "plugin roll --input in count latest", ""), "input in uses count 4 (was count 2)\n");
    gateway.get(&canary).await.expect(404);

    // Without a canary, a rollback undoes the roll, once.
    gateway.restart().await;
    assert_eq!(run(&gateway, "plugin rollback --input in", ""), "input in uses count 2 (was count 4)\n");
    assert_fails(&gateway, "plugin rollback --input in", "no roll to undo");
}

#[tokio::test]
async fn lifting_a_quarantine_decodes_the_held_messages() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 1\n").await;
    upload_decoder(&gateway, 1, "while (text === 'loop') {}").await;
    create_input(&gateway, "in", &input("in/+", "count")).await;
    create_input(&gateway, "other", &input("other/+", "count")).await;
    let mut client = connect(&gateway, "sender").await;
    for topic in ["in/a", "in/b"] {
        publish(&mut client, topic, "loop").await;
        wait_for_status(&gateway, "in", &json!({"heldMessages": 1})).await;
        gateway.delete(&format!("{INPUTS}/in/held?all=true")).await.expect(200);
    }
    // A success in another input neither is withheld nor ends the quarantine.
    publish(&mut client, "other/c", "1").await;
    wait_for_status(&gateway, "other", &json!({"decoded": 1})).await;
    publish(&mut client, "in/a", "1").await;
    publish(&mut client, "in/a", "2").await;
    wait_for_status(&gateway, "in", &json!({"heldMessages": 2})).await;
    assert_contains(&run(&gateway, "explain --input in", ""), &["outcome: held, the plugin is in quarantine"]);

    let released = gateway.call("POST", &format!("{PLUGINS}/count/release")).await.expect(200).json();
    assert_eq!((&released["lifted"], &released["inputs"], &released["held"]), (&json!(true), &json!(2), &json!(0)));
    assert_eq!(measurements_of(&gateway, "a").await.len(), 2, "they are decoded before the response: {released}");
}

/// Runs the indented commands that follow `heading` in a project's README, and returns their standard output.
pub(crate) fn run_readme(gateway: &Gateway, project: &Path, heading: &str) -> String {
    let readme = fs::read_to_string(project.join("README.md")).unwrap();
    let below = readme.lines().skip_while(|line| !line.starts_with(heading)).skip(2);
    let commands: Vec<_> = below.map_while(|line| line.strip_prefix("    ")).collect();
    assert!(!commands.is_empty(), "{heading}: {readme}");
    let mut shell = Command::new("sh");
    let script = format!("tidegate() {{ \"$0\" \"$@\"; }}\n{}", commands.join("\n"));
    shell.args(["-ec", &script, binary()]).current_dir(project).env("XDG_CACHE_HOME", shared_cache(gateway));
    let url = format!("http://{}", gateway.addr);
    let (succeeded, out, error) =
        output(shell.envs([("TIDEGATE_URL", &*url), ("TIDEGATE_USER", own_admin()), ("TIDEGATE_PASSWORD", PASSWORD)]));
    assert!(succeeded, "{commands:?}: {out}{error}");
    out
}

#[tokio::test]
async fn javascript_templates_work_as_their_readmes_say() {
    let gateway = Gateway::start().await;
    let [decoder, processor] = ["decoder", "processor"].map(|world| {
        run(&gateway, &format!("plugin new --lang js --world {world} my-{world}"), "");
        let project = gateway.path(&format!("my-{world}"));
        run_readme(&gateway, &project, "Upload it");
        project
    });
    let results = json_lines(&run_readme(&gateway, &decoder, "Try it"));
    assert_eq!(column(&results, "/objects/0/externalId"), json!(["hall", "cellar"]));
    let results = json_lines(&run_readme(&gateway, &processor, "Try it"));
    assert_eq!(column(&results, "/messages/0/body/temperature/temperature/value"), json!([20.5, null, 23, null]));
    assert_eq!(results[3]["messages"][0]["body"]["temperature"]["mean"]["value"], 21);

    run_readme(&gateway, &processor, "Use it");
    let mut consumer = gateway.consumer("my-processor", "me").await;
    // A webhook refuses a decoder that declares commands.
    create_input(&gateway, "hook", &json!({"webhook": {}, "decoder": {"plugin": "my-decoder"}})).await;
    run_readme(&gateway, &decoder, "Use it");
    let mut client = connect(&gateway, "sender").await;
    publish(&mut client, "sensors/hall", r#"{"temperature":19}"#).await;
    publish(&mut client, "sensors/hall", r#"{"temperature":22}"#).await;
    assert_eq!(consumer.receive().await.json()["temperature"]["temperature"]["value"], 22);
    assert_eq!(run_readme(&gateway, &decoder, "After a change").lines().count(), 2);

    // The command waits for the acknowledgement of a QoS 1 subscriber, which this client could only send afterwards.
    assert_eq!(client.subscribe("sensors/hall/set", 0).await, 0);
    run_readme(&gateway, &decoder, "Once a device");
    assert_eq!(&*client.receive().await.payload, br#"{"interval":60}"#);
}
