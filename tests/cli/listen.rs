//! The `tidegate listen` command.

use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::json;

use super::shell::lines_in_terminal;
use crate::harness::{
    ChildProcess, Gateway, PASSWORD, eventually, measurement, measurement_subscription, own_admin, own_tenant,
    tenant_subscription, value_of,
};

fn cli_env(gateway: &Gateway) -> Vec<(String, String)> {
    let url = format!("http://{}", gateway.addr);
    [("TIDEGATE_URL", url.as_str()), ("TIDEGATE_USER", own_admin()), ("TIDEGATE_PASSWORD", PASSWORD)]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// Starts `tidegate listen` for the consumer `subA` of the topic `Sub1`.
fn spawn_listen(gateway: &Gateway, name: &str, flags: &[&str]) -> ChildProcess {
    let mut arguments = vec!["listen", "--subscription", "Sub1", "--subscriber", "subA"];
    arguments.extend(flags);
    ChildProcess::spawn(&arguments, &cli_env(gateway), &gateway.path("."), name)
}

/// Starts the command and waits until it is connected.
async fn start_listening(gateway: &Gateway, name: &str, flags: &[&str]) -> ChildProcess {
    let mut process = spawn_listen(gateway, name, flags);
    eventually("tidegate listen is connected", async || {
        assert!(process.exit_status().is_none(), "the command exited: {}", process.stderr());
        process.stderr().contains("listening to Sub1 as subA").then_some(())
    })
    .await;
    process
}

async fn wait_for_lines(process: &ChildProcess, count: usize) -> Vec<String> {
    eventually("enough lines are printed", async || {
        let lines: Vec<_> = process.stdout().lines().map(str::to_owned).collect();
        (lines.len() >= count).then_some(lines)
    })
    .await
}

/// Waits for a line with this value. Around a kill, the line may be printed more than once.
async fn wait_for_value(process: &ChildProcess, value: u64) {
    let field = format!("\"value\":{value}");
    eventually("the value is printed", async || process.stdout().contains(&field).then_some(())).await;
}

async fn set_up_topic(gateway: Gateway) -> (Gateway, String) {
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    (gateway, device)
}

#[tokio::test]
async fn listen_prints_and_acknowledges_messages() {
    prints_and_acknowledges(&["--count", "3"]).await;
}

#[tokio::test]
async fn listen_over_mqtt_prints_and_acknowledges_messages() {
    prints_and_acknowledges(&["--count", "3", "--mqtt"]).await;
}

async fn prints_and_acknowledges(flags: &[&str]) {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut process = start_listening(&gateway, "listen", flags).await;
    let mut posted = Vec::new();
    for value in 1..=4 {
        posted.push(gateway.measure(&device, "t", value).await);
    }
    assert!(process.wait().await.success());
    let lines = wait_for_lines(&process, 3).await;
    assert_eq!(lines.len(), 3);
    for (line, posted) in lines.iter().zip(&posted) {
        let body = line.strip_prefix(&format!("/{}/measurements/{device} CREATE ", own_tenant())).unwrap();
        assert_eq!(&serde_json::from_str::<serde_json::Value>(body).unwrap(), posted);
    }
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    assert_eq!(value_of(&consumer.next().await.json()), 4, "three are acknowledged");
}

#[tokio::test]
async fn subscribe_flag_creates_the_subscription_once() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let flags = ["--subscribe", "--source", &device, "--apis", "measurements", "--type-filter", "'t' or 'u'"];
    let all = [&flags[..], &["--fragments", "c8y_Reading,c8y_Other", "--count", "1"]].concat();
    let mut process = start_listening(&gateway, "first", &all).await;
    let list = gateway.get("/notification2/subscriptions").await.expect(200).json();
    let created = &list["subscriptions"][0];
    assert_eq!((&created["context"], &created["source"]["id"]), (&json!("mo"), &json!(device)));
    let expected = format!("subscription Sub1 created, with the id {}\n", created["id"].as_str().unwrap());
    assert!(process.stderr().contains(&expected), "{}", process.stderr());
    assert_eq!(created["subscriptionFilter"], json!({"apis": ["measurements"], "typeFilter": "'t' or 'u'"}));
    assert_eq!(created["fragmentsToCopy"], json!(["c8y_Reading", "c8y_Other"]));
    gateway.measure(&device, "v", 1).await;
    gateway.measure(&device, "u", 2).await;
    assert!(process.wait().await.success());
    assert!(process.stdout().contains("\"value\":2"), "{}", process.stdout());

    let process = start_listening(&gateway, "second", &["--subscribe", "--source", &device]).await;
    assert!(process.stderr().contains("already exists"), "{}", process.stderr());
    assert_eq!(gateway.get("/notification2/subscriptions").await.expect(200).json(), list);
}

#[tokio::test]
async fn unquoted_type_list_gets_a_warning() {
    let gateway = Gateway::start().await;
    for (filter, warns) in [("t or u", true), ("'t' or 'u'", false), ("t", false)] {
        let device = gateway.device("pump").await;
        let flags = ["--subscribe", "--source", &device, "--type-filter", filter];
        let process = start_listening(&gateway, &device, &flags).await;
        assert_eq!(
            process
                .stderr()
                .contains("t or u is one type, since it has no quotes; for several types, write 't' or 'u'\n"),
            warns,
            "{filter}: {}",
            process.stderr()
        );
        assert_eq!(process.stdout(), "");
    }
}

#[tokio::test]
async fn tenant_subscription_warns_about_measurements() {
    for (flags, warns) in [
        (&["--subscribe", "--apis", "measurements"][..], false),
        (&["--subscribe"], true),
        (&["--subscribe", "--apis", "*"], true),
    ] {
        let gateway = Gateway::start().await;
        let stderr = start_listening(&gateway, "tenant", flags).await.stderr();
        assert_eq!(
            stderr.contains("a tenant subscription gets no measurements unless you list them"),
            warns,
            "{stderr}"
        );
    }
}

#[tokio::test]
async fn topic_without_subscriptions_gets_one_warning() {
    let (mut gateway, device) = set_up_topic(Gateway::start().await).await;
    let warnings = |process: &ChildProcess, kind: &str| {
        process.stderr().matches(&format!("no subscription of the tenant sends to the {kind} queue Sub1 yet")).count()
    };
    let silent = start_listening(&gateway, "fed", &[]).await;
    assert_eq!((silent.stderr().lines().count(), silent.stdout()), (1, String::new()), "{}", silent.stderr());
    // The non-persistent topic with the same name has no subscription.
    let process = start_listening(&gateway, "unfed", &["--non-persistent"]).await;
    assert_eq!(warnings(&process, "non-persistent"), 1, "{}", process.stderr());
    gateway.restart().await;
    eventually("the command reconnects", async || {
        (process.stderr().matches("listening to").count() == 2).then_some(())
    })
    .await;
    assert_eq!((warnings(&process, "non-persistent"), process.stdout()), (1, String::new()), "{}", process.stderr());
    drop((silent, process));
    gateway.delete(&format!("/notification2/subscriptions?source={device}")).await.expect(204);
    gateway.subscribe(&measurement_subscription("sub11", &device)).await;
    let process = start_listening(&gateway, "deleted", &[]).await;
    assert_eq!(warnings(&process, "persistent"), 1, "{}", process.stderr());
    let hint = "yet (did you mean sub11?); 'tidegate consumer delete --queue Sub1 subA' removes the new consumer";
    assert!(process.stderr().contains(hint), "{}", process.stderr());
    drop(process);
    // With 100 subscriptions for the non-persistent topic, the command cannot be sure and does not warn.
    for _ in 0..100 {
        let mut other = measurement_subscription("Sub1", &gateway.device("pump").await);
        other["nonPersistent"] = json!(true);
        gateway.subscribe(&other).await;
    }
    let process = start_listening(&gateway, "many", &[]).await;
    assert_eq!(warnings(&process, "persistent"), 0, "{}", process.stderr());
}

#[tokio::test]
async fn raw_flag_prints_whole_frames() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut process = start_listening(&gateway, "listen", &["--raw", "--count", "2"]).await;
    gateway.measure(&device, "t", 1).await;
    gateway.measure(&device, "t", 2).await;
    assert!(process.wait().await.success());
    let out = process.stdout();
    let parts: Vec<_> = out.split("\n\n").collect();
    assert_eq!(parts.len(), 5, "{out}");
    for headers in [parts[0], parts[2]] {
        let lines: Vec<_> = headers.lines().collect();
        assert_eq!((lines[1], lines[2]), (format!("/edge/measurements/{device}").as_str(), "CREATE"));
        assert!(lines[3].starts_with("message-id:"));
    }
    assert!(parts[1].starts_with('{') && parts[3].ends_with('}') && parts[4].is_empty(), "{out}");
}

#[tokio::test]
async fn listen_reconnects_and_exits_on_sigterm() {
    let stderr = run_across_restarts(&[]).await;
    assert!(stderr.contains("1001") && stderr.contains("connection lost"), "the reason is printed: {stderr}");
}

#[tokio::test]
async fn listen_over_mqtt_reconnects() {
    let stderr = run_across_restarts(&["--mqtt"]).await;
    assert!(
        stderr.contains("the gateway closed the connection (see its log for the reason); trying again"),
        "the reason is printed: {stderr}"
    );
}

/// Runs the command across a restart and a kill of the gateway. Returns its standard error.
async fn run_across_restarts(flags: &[&str]) -> String {
    let (mut gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut process = start_listening(&gateway, "listen", flags).await;
    gateway.measure(&device, "t", 1).await;
    wait_for_value(&process, 1).await;
    gateway.restart().await;
    gateway.measure(&device, "t", 2).await;
    wait_for_value(&process, 2).await;
    gateway.kill9();
    gateway.start_process().await;
    gateway.measure(&device, "t", 3).await;
    wait_for_value(&process, 3).await;
    process.signal("TERM");
    assert!(process.wait().await.success());
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    gateway.measure(&device, "t", 4).await;
    assert_eq!(value_of(&consumer.next().await.json()), 4, "all printed messages are acknowledged");
    process.stderr()
}

#[tokio::test]
async fn listen_supports_shared_and_non_persistent_consumers() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let first = ["--shared", "--consumer", "a b", "--non-persistent"];
    let mut process =
        start_listening(&gateway, "first", &[&first[..], &["--subscribe", "--source", &device]].concat()).await;
    let list = gateway.get("/notification2/subscriptions").await.expect(200).json();
    assert_eq!(
        (&list["subscriptions"][1]["nonPersistent"], &list["subscriptions"][1]["source"]["id"]),
        (&json!(true), &json!(device))
    );
    let second = spawn_listen(&gateway, "second", &first);
    eventually("the name is taken", async || second.stderr().contains("409").then_some(())).await;
    let mut third = start_listening(&gateway, "third", &["--shared", "--non-persistent", "--mqtt"]).await;
    gateway.measure(&device, "t", 1).await;
    eventually("one client prints the message", async || {
        let lines = process.stdout().lines().count() + third.stdout().lines().count();
        assert!(lines < 2);
        (lines == 1).then_some(())
    })
    .await;
    drop(second);
    for process in [&mut process, &mut third] {
        process.signal("TERM");
        assert!(process.wait().await.success());
    }
}

#[tokio::test]
async fn listen_waits_for_a_busy_consumer_and_warns_once() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let other = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 1).await;
    let processes = [spawn_listen(&gateway, "listen", &[]), spawn_listen(&gateway, "mqtt", &["--mqtt"])];
    const REASON: &str = "another client of this consumer is connected";
    for process in &processes {
        eventually("the command is refused", async || process.stderr().contains(REASON).then_some(())).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    for process in &processes {
        assert_eq!(process.stderr().matches(REASON).count(), 1, "{}", process.stderr());
    }
    other.close().await;
    let has_printed = async || processes.iter().any(|process| process.stdout().ends_with('\n')).then_some(());
    eventually("one client connects", has_printed).await;
}

#[tokio::test]
async fn unsubscribe_leaves_no_consumer_behind() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    let mut process = start_listening(&gateway, "listen", &["--count", "1", "--unsubscribe"]).await;
    gateway.measure(&device, "t", 1).await;
    assert!(process.wait().await.success(), "{}", process.stderr());
    let token = gateway.token("Sub1", "subA").await;
    assert!(gateway.unsubscribe(&token).await.status >= 500);
}

// Reconnecting would recreate the consumer, and its backlog would grow.
#[tokio::test]
async fn listen_exits_when_unsubscribed() {
    let (gateway, _) = set_up_topic(Gateway::start().await).await;
    let mut process = start_listening(&gateway, "listen", &[]).await;
    let token = gateway.token("Sub1", "subA").await;
    gateway.unsubscribe(&token).await.expect(200);
    assert!(!process.wait().await.success());
    assert!(process.stderr().contains("the consumer was unsubscribed"), "{}", process.stderr());
    assert!(gateway.unsubscribe(&token).await.status >= 500, "the consumer no longer exists");
}

// A message that could not be printed is not acknowledged.
#[tokio::test]
async fn listen_exits_on_a_closed_pipe_without_acknowledging() {
    let (gateway, device) = set_up_topic(Gateway::shared().await).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    gateway.measure(&device, "t", 1).await;
    let mut child = Command::new(crate::harness::binary())
        .args(["listen", "--subscription", "Sub1", "--subscriber", "subA"])
        .envs(cli_env(&gateway))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    drop(child.stdout.take());
    let status = eventually("the command exits", async || child.try_wait().unwrap()).await;
    assert!(status.success(), "{status}");
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    assert_eq!(value_of(&consumer.next().await.json()), 1);
}

#[tokio::test]
async fn listen_exits_immediately_on_permanent_errors() {
    let (gateway, device) = set_up_topic(Gateway::start().await).await;
    gateway.add_user("edge", "reader", "ROLE_INVENTORY_READ").await;
    let env_with = |name: &str, value: &str| {
        let mut env = cli_env(&gateway);
        env.retain(|(known, _)| known != name);
        env.push((name.to_owned(), value.to_owned()));
        env
    };
    let valid = ["--subscription", "Sub1", "--subscriber", "subA"];
    let bad_name = ["--subscription", "Sub-1", "--subscriber", "subA"];
    let secure = [&valid[..], &["--url", "https://127.0.0.1:1"]].concat();
    let no_device = [&valid[..], &["--subscribe", "--source", "1"]].concat();
    for (number, (env, flags, expected)) in [
        (env_with("TIDEGATE_PASSWORD", "wrong"), &valid[..], "401"),
        (env_with("TIDEGATE_USER", "edge/reader"), &valid, "403"),
        (env_with("TIDEGATE_URL", &format!("http://{}/elsewhere", gateway.addr)), &valid, "404"),
        (env_with("TIDEGATE_URL", "ftp://127.0.0.1:1"), &valid, "must look like"),
        (env_with("TIDEGATE_CA", "none.pem"), &secure, "none.pem"),
        (cli_env(&gateway), &bad_name, "subscription"),
        (cli_env(&gateway), &no_device, "There is no managed object '1'"),
        (
            cli_env(&gateway).into_iter().filter(|(name, _)| name != "TIDEGATE_PASSWORD").collect(),
            &valid,
            "TIDEGATE_PASSWORD",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let arguments: Vec<_> = ["listen"].into_iter().chain(flags.iter().copied()).collect();
        let mut process = ChildProcess::spawn(&arguments, &env, &gateway.path("."), &format!("bad{number}"));
        let status = process.wait().await;
        assert_eq!(status.code(), Some(1), "{flags:?}: {}", process.stderr());
        assert!(process.stderr().contains(expected), "{expected} is not in {}", process.stderr());
        assert_eq!(process.stdout(), "");
    }
    gateway.post_measurement(&measurement(&device, "t", 1)).await.expect(201);
}

#[tokio::test]
async fn terminal_shows_the_name_and_values_and_a_pipe_gets_the_body() {
    let gateway = Gateway::shared().await;
    let body = json!({"name": "Cold\u{1b}room", "c8y_IsDevice": {}});
    let device = gateway.post("/inventory/managedObjects", &body).await.expect(201).json()["id"].take();
    gateway.subscribe(&tenant_subscription("Sub1", &["measurements", "alarms"])).await;
    for consumer in ["socket", "mqtt", "pipe"] {
        gateway.consumer("Sub1", consumer).await.close().await;
    }
    let time = format!("{:.3}", jiff::Timestamp::now());
    let reading = json!({
        "source": {"id": device}, "type": "climate", "time": time,
        "temperature": {"temperature": {"value": 28.5, "unit": "°C"}}, "door": {"count": {"value": 3}},
    });
    gateway.post_measurement(&reading).await.expect(201);
    let alarm =
        json!({"source": {"id": device}, "type": "warm", "time": time, "text": "Too warm", "severity": "MAJOR"});
    gateway.post("/alarm/alarms", &alarm).await.expect(201);

    let expected = [
        format!(r"{time}  Cold\u001broom  door.count=3  temperature=28.5 °C"),
        format!(r"{time}  Cold\u001broom  alarm MAJOR ACTIVE warm: Too warm"),
    ];
    let listen = ["listen", "--subscription", "Sub1", "--count", "2"];
    for options in [&["--subscriber", "socket"][..], &["--subscriber", "mqtt", "--mqtt"]] {
        assert_eq!(lines_in_terminal(&gateway, &[&listen, options].concat(), 2), expected, "{options:?}");
    }
    // A replay has no alarms.
    assert_eq!(lines_in_terminal(&gateway, &[&listen[..], &["--from", "-1h"]].concat(), 1), expected[..1]);
    let (_, piped, _) = gateway.run(&[&listen[..], &["--subscriber", "pipe"]].concat(), "");
    let start = format!("/{}/measurements/{} CREATE {{", own_tenant(), device.as_str().unwrap());
    assert!(piped.starts_with(&start), "{piped}");
}
