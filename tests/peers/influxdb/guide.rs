//! Follows the README's examples, `docs/guide/tutorial.md` and `docs/guide/consumers.md`, one code block at a time.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Output};

use serde_json::{Value, json};

use super::InfluxDb;
use crate::harness::{Gateway, MockEndpoint, binary, eventually};

const README: &str = include_str!(concat!(repository_root!(), "/README.md"));
const TUTORIAL: &str = include_str!(concat!(repository_root!(), "/docs/guide/tutorial.md"));
const CONSUMERS_PAGE: &str = include_str!(concat!(repository_root!(), "/docs/guide/consumers.md"));
const SITE_FILE_PAGE: &str = include_str!(concat!(repository_root!(), "/docs/guide/site-file.md"));

/// The code blocks in `language`. Their number is fixed, so that a block that is added to a page cannot go untested.
fn blocks<'a, const N: usize>(text: &'a str, language: &str) -> [&'a str; N] {
    let fenced = text.split("```").skip(1).step_by(2);
    let found: Vec<_> = fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect();
    found.try_into().expect("the page has another number of code blocks")
}

fn section<'a>(page: &'a str, heading: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).unwrap();
    rest.split("\n## ").next().unwrap()
}

/// The reader's second terminal, in a checkout whose gateway has started for the first time.
struct Terminal {
    gateway: Gateway,
    /// Each block runs in a new shell, after these lines.
    prelude: Vec<String>,
}

impl Terminal {
    async fn open() -> Self {
        let gateway = Gateway::builder().without_password().start().await;
        fs::create_dir_all(gateway.path("target/release")).unwrap();
        symlink(binary(), gateway.path("target/release/tidegate")).unwrap();
        let login = eventually("the first start prints the login", async || {
            gateway.stdout().lines().find(|line| line.contains("export TIDEGATE_URL")).map(str::to_owned)
        })
        .await;
        let path = README.lines().find(|line| line.starts_with("export PATH=")).unwrap();
        // Tests run in parallel, so the broker is not on the client's default port.
        let mqtt = gateway.listener_addr("mqtt");
        let clients = ["mosquitto_pub", "mosquitto_sub"]
            .map(|name| format!("{name}() {{ timeout 60 {name} -h {} -p {} \"$@\"; }}\n", mqtt.ip(), mqtt.port()));
        // `tidegate listen` would wait forever for a missing message.
        let program = r#"tidegate() { timeout 120 tidegate "$@"; }"#;
        Self { gateway, prelude: vec![login, path.to_owned(), clients.concat(), program.to_owned()] }
    }

    fn execute(&self, commands: &str) -> Output {
        let script = format!("{}\n{commands}", self.prelude.join("\n"));
        Command::new("bash").args(["-ec", &script]).current_dir(self.gateway.path(".")).output().unwrap()
    }

    /// Runs commands that must succeed, and returns their output.
    fn paste(&self, commands: &str) -> String {
        let output = self.execute(commands);
        assert!(output.status.success(), "{commands}\n{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Repeats commands until they print `expected`, because decoding and delivery follow the acknowledgement.
    async fn paste_until(&self, commands: &str, expected: &str) -> String {
        eventually(&format!("{commands} prints {expected}"), async || {
            let printed = String::from_utf8(self.execute(commands).stdout).unwrap();
            printed.contains(expected).then_some(printed)
        })
        .await
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn readme_filter_passes_only_the_hot_reading_to_an_offline_consumer() {
    let [subscribe, create_input, publish, receive, replay] =
        blocks(section(README, "Filter readings and consume them"), "sh");
    let [show_device] = blocks(section(README, "Run a whole site"), "sh");
    let mut terminal = Terminal::open().await;
    terminal.paste(&[subscribe, create_input, publish].concat());

    // The README says that the message waits on disk.
    terminal.gateway.kill9();
    terminal.gateway.start_process().await;
    // Messages arrive in order, so the colder reading would be printed if it had passed the filter.
    let printed = terminal.paste(receive);
    assert!(printed.contains(r#""value":28.5"#), "{printed}");
    assert_eq!(terminal.paste(replay), printed);
    assert_eq!(terminal.paste("tidegate consumer list 2>&1"), "there are no consumers\n");
    terminal.paste_until(show_device, "28.5 °C").await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn guide_consumer_receives_over_websocket_mqtt_and_http() {
    let mut endpoint = MockEndpoint::start().await;
    let page = CONSUMERS_PAGE.replace("127.0.0.1:9000", &endpoint.addr.to_string());
    let [subscribe, publish, listen, receive_mqtt, print_history, replay, create_output, clean_up] =
        blocks(&page, "sh");
    let [create_input] = blocks(section(TUTORIAL, "3. Create an input"), "sh");
    let terminal = Terminal::open().await;
    terminal.paste(&[create_input, subscribe].concat());

    let printed = terminal.paste(&[publish, listen].concat());
    assert!(printed.contains(r#""value":21.5"#), "{printed}");

    // Each transport gets another value, so that a redelivered message cannot pass for a new one.
    terminal.paste(&publish.replace("21.5", "22.5"));
    terminal.paste_until(receive_mqtt, r#""values":{"temperature":22.5}"#).await;

    assert_eq!(terminal.paste(print_history).lines().count(), 2);

    terminal.paste(&[replay, &publish.replace("21.5", "23.5"), create_output].concat());
    let mut missing = vec![21.5, 22.5, 23.5];
    while !missing.is_empty() {
        let body = endpoint.next().await.json();
        missing.retain(|value| body["temperature"]["temperature"]["value"] != *value);
    }

    terminal.paste(clean_up);
    let leftovers = terminal.paste("tidegate subscription list 2>&1\ntidegate consumer list 2>&1");
    assert_eq!(leftovers, "there are no subscriptions\nthere are no consumers\n");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn tutorial_forwards_a_zigbee_temperature_across_an_outage() {
    let mut influx = InfluxDb::start().await;
    let address = influx.addr.to_string();
    let page = TUTORIAL.replace("127.0.0.1:8086", &address);
    let [add_user, create_input, first, show_device, create_output, test, second, query, third, show_output] =
        blocks(&page, "sh");
    let mut terminal = Terminal::open().await;
    terminal.prelude.push("export TIDEGATE_NEW_PASSWORD=THE_PASSWORD".to_owned());

    let mut printed = terminal.paste(&[add_user, create_input, first].concat());
    printed += &terminal.paste_until(show_device, "21.5 °C").await;
    assert!(printed.contains("48 %"), "{printed}");
    printed += &terminal.paste(&[create_output, test, second].concat());
    terminal.paste_until(query, ",22.5,").await;

    influx.process = None;
    terminal.paste(third);
    printed += &terminal.paste_until(show_output, "onnection refused").await;
    terminal.gateway.kill9();
    influx.start_process().await;
    terminal.gateway.start_process().await;
    let response: Value = serde_json::from_str(&terminal.paste_until(query, ",23.5,").await).unwrap();
    let series = &response["results"][0]["series"][0];
    assert_eq!(series["columns"], json!(["time", "device", "temperature", "type"]));
    let points: Value = series["values"].as_array().unwrap().iter().map(|row| json!([row[1], row[2]])).collect();
    assert_eq!(points, json!([["inside", 22.5], ["inside", 23.5]]));

    // The guide's site file describes the same setup, so it only changes the output.
    let site_section = section(SITE_FILE_PAGE, "Write and apply a site file");
    let [site] = blocks(site_section, "toml");
    let [apply] = blocks(site_section, "sh");
    fs::write(terminal.gateway.path("site.toml"), site.replace("127.0.0.1:8086", &address)).unwrap();
    let changes = terminal.paste(apply);
    assert!(changes.contains("influx") && !changes.contains("create"), "{changes}");

    for word in ["subscription", "fragment", "managed object", "c8y_"] {
        assert!(!printed.to_lowercase().contains(word), "the commands print {word:?}:\n{printed}");
    }
}
