//! Runs the manual's tutorials and clients, which use curl, Mosquitto's programs and Node.js.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use crate::harness::{ChildProcess, Gateway, PASSWORD, USER, eventually, measurement_subscription};

/// Runs `prelude` and then the commands of a section in one shell. Returns their output.
fn paste(gateway: &Gateway, page: &str, heading: &str, prelude: &str) -> String {
    let path = format!("{}/docs/{page}", repository_root!());
    let manual = fs::read_to_string(path).unwrap();
    let chapter = manual.split(&format!("\n## {heading}\n")).nth(1).unwrap().split("\n## ").next().unwrap();
    let commands: String = chapter.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(commands.contains("mosquitto_sub") && commands.contains("curl"), "{commands}");
    run_in_shell(gateway, prelude, &commands)
}

fn run_in_shell(gateway: &Gateway, prelude: &str, commands: &str) -> String {
    let output = Command::new("bash")
        // Debian installs the broker in /usr/sbin, which is not in every user's PATH.
        .args(["-c", &format!("set -e\nPATH=$PATH:/usr/sbin\n{prelude}\n{commands}")])
        .env("TIDEGATE_URL", format!("http://{}", gateway.addr))
        .envs([("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)])
        .output()
        .unwrap();
    let (stdout, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}\n{errors}");
    stdout.into_owned()
}

/// Shell functions that point Mosquitto's clients at the gateway, because the default port may be taken.
fn mosquitto_clients(gateway: &Gateway) -> String {
    let mqtt = gateway.listener_addr("mqtt");
    let wrapper = |name| format!("{name}() {{ timeout 60 {name} -h {} -p {} \"$@\"; }}\n", mqtt.ip(), mqtt.port());
    ["mosquitto_pub", "mosquitto_sub"].map(wrapper).concat()
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn first_broker_example_works() {
    let gateway = Gateway::start().await;
    let page = include_str!(concat!(repository_root!(), "/docs/guide/broker.md"));
    let commands = page.split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
    assert_eq!(run_in_shell(&gateway, &mosquitto_clients(&gateway), commands), "hall/temp 21.5\n");
}

/// Turns a part of a page into a shell script, which saves each file that the text names and runs the commands.
fn script_of(text: &str) -> String {
    let parts: Vec<_> = text.split("```").collect();
    let mut script = String::new();
    for pair in parts.as_chunks::<2>().0 {
        let (language, code) = pair[1].split_once('\n').unwrap();
        if language == "sh" {
            script.push_str(code);
            continue;
        }
        let file = pair[0].rsplit_once("Save this as `").unwrap().1.split('`').next().unwrap();
        script.push_str(&format!("cat > {file} <<'EOF'\n{code}EOF\n"));
    }
    script
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn first_plugin_examples_work() {
    let gateway = Gateway::start().await;
    let readme = include_str!(concat!(repository_root!(), "/README.md"));
    let input = readme.lines().find(|line| line.starts_with("tidegate input create zigbee")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let prelude = format!(
        "cd '{}'\nPATH=$(dirname '{}'):$PATH\nexport XDG_CACHE_HOME='{}/workbench' npm_config_audit=false\n{}{input}",
        folder.path().display(),
        crate::harness::binary(),
        env!("CARGO_TARGET_TMPDIR"),
        mosquitto_clients(&gateway),
    );
    let page = include_str!(concat!(repository_root!(), "/docs/guide/plugins.md"));
    let script = script_of(page.split("\n## Kinds of plugin").next().unwrap());
    let stdout = run_in_shell(&gateway, &prelude, &script);
    for expected in [r#""value":28.5"#, r#""value":31"#, r#"{"isHot":true}"#, r#""value":-9"#] {
        assert!(stdout.contains(expected), "{expected}: {stdout}");
    }
    assert!(!stdout.contains(r#""value":22.5"#), "{stdout}");
    gateway.get("/tidegate/v1/plugins/encode").await.expect(200);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn messaging_api_tutorial_works() {
    let gateway = Gateway::start().await;
    let program = format!("tidegate() {{ '{}' \"$@\"; }}\n", crate::harness::binary());
    let prelude = program + &mosquitto_clients(&gateway);
    let stdout = paste(&gateway, "compatibility/dsh/messaging-api.md", "The first message", &prelude);
    assert!(stdout.contains("/tt/weather/utrecht/t 21.5\n") && stdout.ends_with("22.5"), "{stdout}");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn ngsi_tutorial_works() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'\n").await;
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    // Replace the manual's port, which may be taken. The trap stops background jobs.
    let port_wrapper = |(name, run): (&str, &str)| {
        format!("{name}() {{ local all=(\"$@\"); {run} {name} \"${{all[@]//1884/{port}}}\"; }}\n")
    };
    // `exec` makes the broker itself the background job. The redirection keeps it from holding this test's pipes open.
    let broker = ("mosquitto", "exec >/dev/null 2>&1; exec");
    let clients = ["mosquitto_pub", "mosquitto_sub", "curl"].map(|name| (name, "command"));
    let programs: String = [broker].into_iter().chain(clients).map(port_wrapper).collect();
    let prelude = format!("trap 'kill $(jobs -p)' EXIT\n{programs}");
    let stdout = paste(&gateway, "compatibility/ngsi-ld.md", "The first notification", &prelude);
    assert!(stdout.contains(r#""type":"Notification""#) && stdout.contains("urn:ngsi-ld:Room:1"), "{stdout}");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn javascript_consumer_recovers_from_an_error_in_its_handler() {
    let gateway = Gateway::start().await;
    let pump = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("pumps", &pump)).await;
    gateway.consumer("pumps", "javascript").await.close().await;
    gateway.measure(&pump, "temperature", 1).await;

    let page = include_str!(concat!(repository_root!(), "/docs/compatibility/cumulocity/consuming.md"));
    let client = page.split("```js\n").nth(1).unwrap().split("```").next().unwrap();
    let fail_once = "if (!globalThis.failed) { globalThis.failed = true; throw new Error('the handler failed'); }";
    fs::write(gateway.path("consumer.mjs"), client.replace("console.log(", &format!("{fail_once} console.log(")))
        .unwrap();
    std::os::unix::fs::symlink(std::env::var("TIDEGATE_NODE_MODULES").unwrap(), gateway.path("node_modules")).unwrap();
    let mut node = Command::new("node");
    node.arg("consumer.mjs");
    let url = format!("http://{}", gateway.addr);
    let env = [("TIDEGATE_URL", &*url), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let client = ChildProcess::spawn_command(node, &env, &gateway.path("."), "consumer");

    eventually("the message is handled", async || client.stdout().contains(" CREATE ").then_some(())).await;
    assert!(client.stderr().contains("the handler failed"), "{}", client.stderr());
    gateway.wait_for_backlog("pumps", "javascript", 0).await;
}
