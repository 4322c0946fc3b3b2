//! Operating inputs: their REST API, `tidegate input`, the status and the metrics, and what recovery and the removal of
//! tenants do to their data.

use std::fs;
use std::net::TcpListener;
use std::process::Output;

use rusqlite::Connection;

use super::*;
use crate::harness::tenant_subscription;
use crate::rules::StoppedClock;
use crate::storage::recover::recover;

/// Runs `tidegate input` with the words of `line`. Returns whether it succeeded, and its standard output and error with
/// runs of spaces collapsed.
fn try_command(gateway: &Gateway, line: &str, env: &[(&str, &str)]) -> (bool, String) {
    let arguments: Vec<_> = ["input"].into_iter().chain(line.split(' ')).collect();
    let Output { status, stdout, stderr } =
        gateway.cli_command(&arguments, "").envs(env.iter().copied()).output().unwrap();
    let text = String::from_utf8([stdout, stderr].concat()).unwrap();
    (status.success(), text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" "))
}

#[track_caller]
fn command(gateway: &Gateway, line: &str) -> String {
    let (succeeded, output) = try_command(gateway, line, &[]);
    assert!(succeeded, "{line}: {output}");
    output
}

#[track_caller]
fn json_command(gateway: &Gateway, line: &str) -> Value {
    serde_json::from_str(&command(gateway, &format!("{line} --json"))).unwrap()
}

#[track_caller]
fn assert_command_fails(gateway: &Gateway, line: &str, expected: &str) {
    let (succeeded, output) = try_command(gateway, line, &[]);
    assert!(!succeeded && output.contains(expected), "{line}: {output}");
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(text.contains(part), "{part:?} is not in:\n{text}"));
}

fn open_database(gateway: &Gateway) -> Connection {
    Connection::open(gateway.data_dir().join("tidegate.db")).unwrap()
}

/// The URL of a local port on which nothing listens.
fn closed_port_url() -> String {
    format!("mqtt://{}", TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap())
}

#[tokio::test]
async fn inputs_are_validated_rendered_and_kept_apart_by_tenant() {
    const DEFAULT_QUOTA: u64 = 1 << 20;
    let mut gateway = Gateway::with_config("[backlog]\nquota_bytes = 1048576").await;
    for (fields, expected) in [
        (json!({"topic": "a/#/b"}), "topic: is not a valid MQTT filter"),
        (json!({"decoder": {"plugin": "nothing"}}), "nothing"),
        (json!({"decoder": {"plugin": "type-filter"}}), "decoder"),
        (json!({"decoder": {"plugin": "json", "settings": {"device": 1}}}), "decoder"),
    ] {
        put_input(&gateway, "plugs", &with_fields(json_input("tele/+"), &fields)).await.expect_error(422, expected);
    }
    for name in ["a.b", &"a".repeat(65)] {
        put_input(&gateway, name, &json_input("tele/+")).await.expect_error(422, "name: ");
    }
    let path = format!("{INPUTS}/plugs");
    gateway.get(&path).await.expect_error(404, "no such input");

    let response = put_input(&gateway, "plugs", &json_input("tele/+")).await.expect(201);
    let (created, url) = (response.json(), format!("http://{}{path}", gateway.addr));
    assert_eq!(response.header("location"), Some(&*url));
    let status = json!({
        "received": 0, "decoded": 0, "objects": 0, "faults": 0, "dropped": {"fault": 0, "quota": 0, "discarded": 0},
        "refused": 0, "waitingMessages": 0, "heldMessages": 0, "bytes": 0, "sourcesWithState": 0, "createdDevices": 0,
        "notices": [],
    });
    let defaults = json!({
        "name": "plugs", "self": url, "onFault": "set-aside", "createDevices": true, "maxDevices": 10_000,
        "enabled": true,
        "quotaBytes": DEFAULT_QUOTA, "onFull": "evict-oldest", "status": status,
    });
    assert_eq!(created, with_fields(json_input("tele/+"), &defaults));
    assert_eq!(put_input(&gateway, "plugs", &created).await.expect(200).json(), created);
    gateway.get(&format!("{path}/held?limit=1001")).await.expect_error(422, "limit: ");
    gateway.delete(&format!("{path}/held?all=yes")).await.expect_error(422, "all: ");
    gateway.delete(&format!("{path}/held?everything=true")).await.expect_error(422, "everything");

    // Others can keep or lower a quota that an operator has raised.
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_INPUT_ADMIN").await;
    let put_quota = |user: &str, bytes: u64| {
        let input = with_fields(json_input("large/+"), &json!({"quotaBytes": bytes}));
        put_input(&gateway, "large", &input).user(user, PASSWORD)
    };
    put_quota("edge/ann", DEFAULT_QUOTA + 1).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
    put_quota(USER, 4 * DEFAULT_QUOTA).await.expect(201);
    put_quota("edge/ann", 4 * DEFAULT_QUOTA).await.expect(200);
    put_quota("edge/ann", 3 * DEFAULT_QUOTA).await.expect(200);
    put_quota("edge/ann", 4 * DEFAULT_QUOTA).await.expect(403);

    let other = gateway.tenant("plant1").await;
    gateway.get(&path).user(&other, PASSWORD).await.expect(404);
    gateway.delete(&path).user(&other, PASSWORD).await.expect(404);
    put_input(&gateway, "plugs", &json_input("other/+")).user(&other, PASSWORD).await.expect(201);
    for (number, name, is_last) in [(1, "large", false), (2, "plugs", true)] {
        let page = gateway.get(&format!("{INPUTS}?pageSize=1&currentPage={number}")).await.expect(200).json();
        assert_eq!((page["inputs"][0]["name"].as_str(), page["next"].is_null()), (Some(name), is_last), "{page}");
    }

    // Sending an input back has not pinned its quota.
    gateway.set_env("TIDEGATE_BACKLOG__QUOTA_BYTES", "2048");
    gateway.restart().await;
    let restarted = gateway.get(&path).await.expect(200).json();
    assert_eq!([&restarted["topic"], &restarted["quotaBytes"]], [&json!("tele/+"), &json!(2048)]);
    gateway.delete(&path).await.expect(204);
    gateway.delete(&path).await.expect(404);
}

#[tokio::test]
async fn commands_change_only_the_given_options_and_handle_secrets() {
    const SECRET: &str = "a-secret-from-the-environment";
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'").await;
    assert_contains(&command(&gateway, "list"), &["there are no inputs"]);
    assert_command_fails(&gateway, "create plugs --topic tele/+", "--decoder is required");
    assert_command_fails(&gateway, "create plugs --topic tele/+ --decoder codec.py", ".js or .wasm");
    assert_command_fails(&gateway, "update plugs --topic tele/+", "no such input");
    let options = "--on-fault drop --source-key {1} --create-devices false --max-devices 7 --on-full reject";
    let create = format!(r#"create plugs --topic tele/+ --decoder json --settings {{"device":"{{1}}"}} {options}"#);
    assert_eq!(command(&gateway, &create), "created the input plugs\n");
    assert_command_fails(&gateway, &create, "already exists");
    let created = json_command(&gateway, "show plugs");
    let expected =
        json!({"onFault": "drop", "sourceKey": "{1}", "createDevices": false, "maxDevices": 7, "onFull": "reject"});
    assert!(has_fields(&created, &with_fields(json_input("tele/+"), &expected)), "{created}");
    let updated = json_command(&gateway, "update plugs --quota-bytes 2048");
    assert_eq!(updated, with_fields(created.clone(), &json!({"quotaBytes": 2048})));
    let reset = json_command(&gateway, "update plugs --quota-bytes default --source-key default");
    assert_eq!([&reset["quotaBytes"], &reset["sourceKey"]], [&created["quotaBytes"], &Value::Null]);
    assert_command_fails(&gateway, "update plugs --broker-user ann", "add --broker");
    assert_command_fails(&gateway, "update plugs --new-secret", "add --webhook");

    let post = async |secret: &str| {
        gateway.post("/tidegate/v1/webhooks/edge/hook", &json!({"t": 1})).anonymous().bearer(secret).await.status
    };
    let secret_in = |output: String| output.split("secret: ").nth(1).unwrap().split(' ').next().unwrap().to_owned();
    let first = secret_in(command(&gateway, "create hook --webhook --decoder json"));
    let env = [("TIDEGATE_WEBHOOK_SECRET", SECRET), ("TIDEGATE_BROKER_PASSWORD", "first-password")];
    let (succeeded, output) = try_command(&gateway, "update hook --max-devices 5", &env);
    assert!(succeeded && !output.contains("secret"), "{output}");
    assert_eq!([post(&first).await, post(SECRET).await], [202, 401]);
    let second = secret_in(command(&gateway, "update hook --new-secret"));
    assert_eq!([post(&first).await, post(&second).await], [401, 202]);
    assert!(try_command(&gateway, "update hook --webhook", &env).0);
    assert_eq!([post(&second).await, post(SECRET).await], [401, 202]);

    // No response shows a password, so this looks at what is stored.
    let stored = || {
        let sql = "SELECT body FROM input WHERE name = 'plugs'";
        open_database(&gateway).query_row(sql, [], |row| row.get::<_, String>(0)).unwrap()
    };
    let url = closed_port_url();
    let line = format!("update plugs --broker {url} --broker-user ann --broker-client-id box --broker-version mqtt5.0");
    let (succeeded, output) = try_command(&gateway, &line, &env);
    assert!(succeeded, "{output}");
    command(&gateway, "update plugs --max-devices 8");
    assert_contains(&stored(), &["\"first-password\""]);
    fs::write(gateway.path("password"), "second-password\n").unwrap();
    command(&gateway, "update plugs --broker-password-file password");
    assert_contains(&stored(), &["\"second-password\""]);
    eventually("the connection fails", async || input_status(&gateway, "plugs").await.get("connectionError").cloned())
        .await;
    let shown = command(&gateway, "show plugs");
    assert_contains(
        &shown,
        &["broker.user: ann\nbroker.clientId: box\nbroker.version: mqtt5.0\n", "connectionError: "],
    );
    assert!(!shown.contains("-password"), "{shown}");
    assert_contains(&status_lines(&gateway, "inputs", USER).await, &["failing: plugs: cannot read its broker"]);
    assert_eq!(gateway.metric("tidegate_input_failing").await, 1.0);
    assert_contains(&command(&gateway, "list"), &["hook webhook # json 3 ", &format!("plugs {url} tele/+ json 0 ")]);

    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    command(&gateway, "update plugs --stream weather");
    command(&gateway, "update hook --local --topic hall/+");
    assert_contains(&command(&gateway, "list"), &["hook local hall/+ json", "plugs stream weather tele/+ json"]);
    assert_eq!(command(&gateway, "delete plugs"), "deleted the input plugs\n");
    assert_eq!(json_command(&gateway, "list")["inputs"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn set_changes_any_field_and_the_kind() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'").await;
    let created = command(&gateway, "create in --decoder json --set webhook={} --set maxDevices=7");
    assert_contains(&created, &["webhook URL: http://", "webhook secret: "]);
    assert_eq!(json_command(&gateway, "show in")["maxDevices"], 7);
    for (options, error) in [
        ("--set maxDevice=1", "maxDevice: is not a known field"),
        ("--set maxDevices=many", "maxDevices: must be a whole number"),
        ("--set decoder.plugin=senml", "use --decoder"),
        ("--new-secret --set webhook.secret=a-secret-of-some-length", "use only one of them"),
    ] {
        assert_command_fails(&gateway, &format!("update in {options}"), error);
    }
    let url = closed_port_url();
    command(&gateway, &format!("update in --set broker.url={url} --set broker.clientId=box --set maxDevices=null"));
    let expected = format!(
        "name: in\nenabled: true\ntopic: #\nbroker.url: {url}\nbroker.clientId: box\nbroker.version: mqtt3.1.1\n\
         decoder: json\nsettings: {{}}\nonFault: set-aside\ncreateDevices: true\nmaxDevices: 10000\n"
    );
    assert_contains(&command(&gateway, "show in"), &[&expected]);
}

#[tokio::test]
async fn commands_show_held_messages_and_decode_them_with_an_uploaded_file() {
    const SETTINGS: &str = r#"{"id":89490200000123456781}"#;
    let gateway = Gateway::shared().await;
    let write_decoder = |pattern: &str| {
        let script = format!(
            "export function onMessage(msg) {{
               const text = new TextDecoder().decode(msg.payload);
               if (!{pattern}.test(text)) throw new Error('cannot read ' + text);
               return [];
             }}"
        );
        fs::write(gateway.path("my_scale.js"), script).unwrap();
    };
    write_decoder(r"/^\d+$/");
    let created = command(
        &gateway,
        &format!("create scales --topic scales/+ --on-fault hold --decoder my_scale.js --settings {SETTINGS}"),
    );
    assert_contains(&created, &["uploaded my_scale.js as my-scale 1"]);
    assert_contains(&command(&gateway, "samples scales"), &["has not received a message"]);
    let mut client = connect(&gateway, "terminal").await;
    for (scale, payload) in [("a", "2 kg"), ("a", "3"), ("b", "\x1b[2J"), ("b", "4"), ("c", "x\n\u{202e}y")] {
        publish(&mut client, &format!("scales/{scale}"), payload).await;
    }
    wait_for_status(&gateway, "scales", &json!({"heldMessages": 5})).await;

    let (held, shown) = (command(&gateway, "held scales"), command(&gateway, "show scales"));
    assert_contains(&held, &["scales/a from terminal\n payload: 2 kg\n error: ", "payload: 3\n waits behind"]);
    assert_contains(&held, &["payload (hex): 1b 5b 32 4a\n", r"payload: x\n\u202ey"]);
    assert_contains(&shown, &["decoder: my-scale 1\n", "heldMessages: 5\n", "last fault: ", r"payload: x\n\u202ey"]);
    assert!(!(held + &shown).contains(['\x1b', '\u{202e}']));
    assert_eq!(json_command(&gateway, "held scales --limit 2")["messages"].as_array().unwrap().len(), 2);
    assert_eq!(command(&gateway, "samples scales").matches("from terminal").count(), 5);
    assert_contains(
        &command(&gateway, "release scales"),
        &["held messages: 0 decoded, 5 still held\n", "input update scales"],
    );

    write_decoder(r"/^\d+( kg)?$/");
    let updated = command(&gateway, "update scales --decoder my_scale.js");
    assert_contains(&updated, &["held messages: 2 decoded, 0 dropped, 3 still held; see `tidegate input held scales`"]);
    assert_eq!(command(&gateway, "discard-held scales"), "held messages: 2 discarded\n");
    assert_contains(&command(&gateway, "held scales"), &["no messages are held"]);
    for (option, version) in [("--decoder my-scale@1", 1), ("--max-devices 1", 1), ("--decoder my-scale", 2)] {
        let updated = command(&gateway, &format!("update scales {option} --json"));
        assert_contains(&updated, &[&format!(r#""version":{version},"settings":{SETTINGS}"#)]);
    }
    for (line, expected) in [
        ("discard-held scales --all", "held messages: 2 discarded"),
        ("update scales --on-fault drop", "held messages: 1 decoded, 1 dropped, 0 still held\n"),
    ] {
        publish(&mut client, "scales/a", "heavy").await;
        publish(&mut client, "scales/a", "5").await;
        wait_for_status(&gateway, "scales", &json!({"heldMessages": 2})).await;
        assert_contains(&command(&gateway, line), &[expected]);
    }
}

#[tokio::test]
async fn status_and_metrics_report_problems_without_showing_payloads_to_everybody() {
    let gateway = Gateway::with_config("[metrics]\ntopics = 4").await;
    gateway.add_user("edge", "monitor", "ROLE_TIDEGATE_METRICS_READ").await;
    assert_eq!(status_lines(&gateway, "inputs", USER).await, "");
    let small = json!({"quotaBytes": 1024});
    for (name, fields) in [
        ("calm", json!({})),
        ("evicting", small.clone()),
        ("holding", json!({"createDevices": false})),
        ("lossy", json!({"onFault": "drop"})),
        ("strict", with_fields(small, &json!({"onFull": "reject"}))),
    ] {
        create_input(&gateway, name, &with_fields(json_input(&format!("{name}/+")), &fields)).await;
    }
    let mut client = connect(&gateway, "sensors").await;
    publish(&mut client, "calm/a", reading(1)).await;
    wait_for_status(&gateway, "calm", &json!({"decoded": 1, "waitingMessages": 0})).await;
    let summary = "ok: 5 inputs, 0 messages waiting; since startup 1 decoded, 0 dropped, 0 refused";
    assert_eq!(status_lines(&gateway, "inputs", USER).await, summary);

    publish(&mut client, "holding/serial-4711", reading(1)).await;
    publish(&mut client, "lossy/a", "{bad").await;
    publish(&mut client, "evicting/a", "{".repeat(2_000)).await;
    publish(&mut client, "strict/a", "{".repeat(2_000)).await;
    assert_eq!(client.publish("strict/a", 1, "1").await, 0x97);
    wait_for_status(&gateway, "holding", &json!({"heldMessages": 1})).await;
    wait_for_status(&gateway, "lossy", &json!({"dropped": {"fault": 1}})).await;
    wait_for_status(&gateway, "evicting", &json!({"dropped": {"quota": 1}})).await;
    let lines = status_lines(&gateway, "inputs", USER).await;
    assert_contains(&lines, &["held: holding: 1 message held", "serial-4711", "see `tidegate input held holding`"]);
    assert_contains(&lines, &["dropped: lossy: 1 message dropped since startup because decoding failed"]);
    assert_contains(&lines, &["dropped: evicting: 1 message dropped", "refused: strict: 1 message refused"]);
    let restricted = status_lines(&gateway, "inputs", "edge/monitor").await;
    assert!(restricted.contains("held: holding: 1 message held") && !restricted.contains("4711"), "{restricted}");
    assert_eq!(status_lines(&gateway, "inputs", &gateway.tenant("plant1").await).await, "");

    let metrics = gateway.get("/metrics").await.expect(200).text();
    assert_contains(
        &metrics,
        &[
            "tidegate_inputs 5\n",
            "tidegate_inputs_left_out 1\n",
            r#"tidegate_input_held_messages{tenant="edge",input="holding"} 1"#,
            r#"tidegate_input_faults_total{tenant="edge",input="lossy"} 1"#,
            r#"tidegate_input_messages_dropped_total{tenant="edge",input="lossy",reason="fault"} 1"#,
            r#"tidegate_input_messages_dropped_total{tenant="edge",input="evicting",reason="quota"} 1"#,
            r#"tidegate_input_messages_refused_total{tenant="edge",input="strict"} 1"#,
            r#"tidegate_input_quota_bytes{tenant="edge",input="strict"} 1024"#,
        ],
    );
    assert!(!metrics.contains("calm"), "the input without problems is left out");
}

#[tokio::test]
async fn messages_for_a_processor_are_reported_only_after_some_seconds() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let gateway = clock.gateway().start().await;
    let script = "export function onMessage() { throw new Error('broken') }";
    upload_script(&gateway, "broken&world=processor", script).await.expect(201);
    let mut subscription = tenant_subscription("Sums", &["measurements"]);
    subscription["tidegate"] = json!({"transforms": [{"plugin": "broken"}]});
    gateway.subscribe(&subscription).await;
    gateway.consumer("Sums", "reader").await.close().await;
    gateway.measure(&gateway.device("pump").await, "t", 1).await;
    eventually("the message is reported", async || {
        let line = status_lines(&gateway, "topics", USER).await;
        let reported = [line.starts_with("held: Sums"), gateway.metric("tidegate_messages_held").await == 1.0];
        let topic = gateway.get("/tidegate/v1/topics/persistent/Sums").await.expect(200).json();
        let age = topic["held"][0]["oldestAgeSeconds"].as_u64().unwrap();
        assert!(age >= 5 || reported == [false; 2], "{reported:?} after {age} s");
        clock.advance(1_000);
        (reported == [true; 2]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn removing_a_tenant_deletes_its_inputs_with_their_messages() {
    let mut gateway = Gateway::start().await;
    for tenant in ["online", "offline", "kept"] {
        let admin = gateway.tenant(tenant).await;
        let input = json!({"webhook": {"secret": "sixteen-characters"}, "decoder": {"plugin": "json"}});
        put_input(&gateway, "hook", &input).user(&admin, PASSWORD).await.expect(201);
        let post = gateway.call("POST", &format!("/tidegate/v1/webhooks/{tenant}/hook")).anonymous();
        post.bearer("sixteen-characters").body("text/plain", "{bad").await.expect(202);
    }
    let is_held = async || (gateway.metric("tidegate_input_held_messages").await == 3.0).then_some(());
    eventually("each input holds its message", is_held).await;
    gateway.delete("/tidegate/v1/tenants/online").await.expect(204);
    assert_eq!(gateway.metric("tidegate_inputs").await, 2.0);
    gateway.stop().await;
    let (succeeded, _, errors) =
        gateway.command(&["tenant", "delete", "offline", "--data", "data"], &[], "remove").await;
    assert!(succeeded, "{errors}");
    for table in ["input", "input_message", "input_held"] {
        let count = open_database(&gateway).query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0));
        assert_eq!(count, Ok(1), "{table}");
    }
}

#[tokio::test]
async fn recovery_keeps_held_messages_and_removes_the_rows_of_lost_inputs() {
    let mut gateway = Gateway::start().await;
    let mut client = connect(&gateway, "sensors").await;
    for name in ["kept", "lost"] {
        create_input(&gateway, name, &holding(json_input(&format!("{name}/+")))).await;
        publish(&mut client, &format!("{name}/a"), [0xff, 0, 0xfe]).await;
        publish(&mut client, &format!("{name}/a"), reading(1)).await;
        wait_for_status(&gateway, name, &json!({"heldMessages": 2})).await;
    }
    gateway.stop().await;
    let damage = "INSERT INTO plugin_state SELECT id, 1, x'' FROM input UNION SELECT 999999, 1, x'';
                  INSERT INTO input_held SELECT 999999, seq, source, error, message FROM input_held LIMIT 1;
                  UPDATE input SET body = 'garbled' WHERE name = 'lost';
                  UPDATE input SET position = 0;
                  UPDATE meta SET v = 1000 WHERE k = 'object_id'";
    open_database(&gateway).execute_batch(damage).unwrap();
    let (is_intact, findings, errors) = gateway.command(&["check", "--data", "data"], &[], "check").await;
    assert!(!is_intact);
    assert_contains(
        &(findings + &errors),
        &[
            "an input that cannot be read",
            "an input whose id would be assigned again",
            "messages of an input that does not exist: input 999999",
            "an input that holds a message beyond its position",
            "plugin state of an input or subscription that does not exist: owner 999999",
        ],
    );
    let file = gateway.data_dir().join("tidegate.db");
    let mut content = fs::read(&file).unwrap();
    // The file header and the pointer map.
    content[..100].fill(0);
    content[4096..8192].fill(0);
    fs::write(&file, content).unwrap();
    let report = recover(&gateway).await;
    assert_contains(&report, &["\ninputs 1 1", "raw messages removed because their input is lost: 5"]);

    gateway.start_process().await;
    gateway.get(&format!("{INPUTS}/lost")).await.expect(404);
    assert_eq!(held_messages(&gateway, "kept").await[0]["payloadBase64"], "/wD+");
    publish(&mut connect(&gateway, "sensors").await, "kept/a", reading(2)).await;
    wait_for_status(&gateway, "kept", &json!({"heldMessages": 3, "waitingMessages": 0})).await;
    gateway.delete(&format!("{INPUTS}/kept/held")).await.expect(200);
    assert_eq!(wait_for_values(&gateway, "a", 2).await, [1, 2]);
}
