//! What the manuals have readers paste, with curl and Mosquitto's programs.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use crate::harness::{Gateway, PASSWORD, USER};

/// Runs the commands of a chapter in one shell, behind `before`; returns what they print.
fn paste(gateway: &Gateway, page: &str, heading: &str, before: &str) -> String {
    let path = format!("{}/docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let manual = fs::read_to_string(path).unwrap();
    let chapter = manual.split(&format!("\n## {heading}\n")).nth(1).unwrap().split("\n## ").next().unwrap();
    let commands: String = chapter.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(commands.contains("mosquitto_sub") && commands.contains("curl"), "{commands}");
    let output = Command::new("bash")
        // Where Debian has the broker, it is not in everybody's path.
        .args(["-c", &format!("set -e\nPATH=$PATH:/usr/sbin\n{before}\n{commands}")])
        .env("TIDEGATE_URL", format!("http://{}", gateway.addr))
        .envs([("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)])
        .output()
        .unwrap();
    let (said, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{said}\n{errors}");
    said.into_owned()
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn the_first_message_comes_when_the_manual_is_pasted() {
    let gateway = Gateway::start().await;
    // The default port may be taken.
    let mqtt = gateway.listener("mqtt");
    let there = |name: &str| format!("{name}() {{ command {name} -h {} -p {} \"$@\"; }}\n", mqtt.ip(), mqtt.port());
    let program = format!("tidegate() {{ '{}' \"$@\"; }}\n", crate::harness::binary());
    let before = [program, there("mosquitto_pub"), there("mosquitto_sub")].concat();
    let said = paste(&gateway, "messaging-api.md", "The first message", &before);
    assert!(said.contains("/tt/weather/utrecht/t 21.5\n") && said.ends_with("22.5"), "{said}");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn the_first_notification_comes_when_the_manual_is_pasted() {
    let gateway = Gateway::with("[push]\nallowed_networks = '127.0.0.1'\n").await;
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    // The port of the manual may be taken; and nothing is left running.
    let other = |(name, run): (&str, &str)| {
        format!("{name}() {{ local all=(\"$@\"); {run} {name} \"${{all[@]//1884/{port}}}\"; }}\n")
    };
    // The broker is the job itself, and does not keep open what this test reads.
    let broker = ("mosquitto", "exec >/dev/null 2>&1; exec");
    let clients = ["mosquitto_pub", "mosquitto_sub", "curl"].map(|name| (name, "command"));
    let programs: String = [broker].into_iter().chain(clients).map(other).collect();
    let before = format!("trap 'kill $(jobs -p)' EXIT\n{programs}");
    let said = paste(&gateway, "ngsi-ld.md", "The first notification", &before);
    assert!(said.contains(r#""type":"Notification""#) && said.contains("urn:ngsi-ld:Room:1"), "{said}");
}
