//! Runs the commands in the first section of `docs/compatibility/dsh/kafka.md`, which use curl and kcat.

use std::fs;
use std::process::Command;

use super::broker::{broker, source};
use super::fixture::{StreamFixture, default_config};
use crate::harness::{ChildProcess, Gateway, PASSWORD, USER, binary, eventually};

/// Runs one block of commands against the test's broker, and returns its output.
async fn paste(gateway: &Gateway, commands: &str) -> String {
    let commands = commands.replace("localhost:9092", &broker().plaintext.to_string());
    let mut bash = Command::new("bash");
    // `tidegate status` may report a problem, because the gateway can still be connecting.
    bash.args(["-c", &format!("set -eo pipefail\ntidegate() {{ '{}' \"$@\" || true; }}\n{commands}", binary())]);
    let url = format!("http://{}", gateway.addr);
    let env = [("TIDEGATE_URL", &*url), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut shell = ChildProcess::spawn_command(bash, &env, &gateway.path("."), "pasted");
    assert!(shell.wait().await.success(), "{commands}\n{}", shell.stdout());
    shell.stdout()
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn first_records_travel_in_both_directions() {
    let manual = fs::read_to_string(source("docs/compatibility/dsh/kafka.md")).unwrap();
    let section = manual.split("\n## Send the first records\n").nth(1).unwrap().split("\n## ").next().unwrap();
    let blocks: Vec<_> = section.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let [write, consume, produce, read] = blocks[..] else { panic!("expected four blocks: {blocks:#?}") };
    let gateway = Gateway::with_config(&default_config()).await;
    let fixture = StreamFixture { gateway, stream: "weather".to_owned(), api_key: String::new() };
    let gateway = &fixture.gateway;

    let printed = paste(gateway, write).await;
    assert!(printed.contains("\nkafka "), "{printed}");
    fixture.wait_for_status(&["spool empty"]).await;
    let printed = paste(gateway, consume).await;
    assert!(printed.contains("house/kitchen\n") && printed.ends_with("21\n"), "{printed}");
    fs::copy(source("docs/compatibility/dsh/envelopes.proto"), gateway.path("envelopes.proto")).unwrap();
    paste(gateway, produce).await;
    eventually("the value arrives", async || {
        (fixture.latest().await == ["house/hall=19", "house/kitchen=21"]).then_some(())
    })
    .await;
    let printed = paste(gateway, read).await;
    assert!(printed.contains(r#""payload":"19""#), "{printed}");
}
