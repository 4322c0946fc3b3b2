//! Checks the alert rules with `promtool`, and the dashboard's queries with Prometheus. Both come from Debian's
//! `prometheus` package.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use hyper::Method;
use serde_json::Value;

use super::mosquitto::spawn_shell;
use crate::harness::{Body, Gateway, HttpClient, PASSWORD, USER, eventually};
use crate::operation::monitoring::{dashboard, gateway_with_problems, monitoring_dir, queries};

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn promtool_accepts_and_fires_the_alert_rules() {
    let gateway = Gateway::start().await;
    let cases = Path::new(repository_root!()).join("tests/peers/alerts.test.yml");
    let rules = monitoring_dir().join("alerts.yml");
    for command in [format!("check rules {}", rules.display()), format!("test rules {}", cases.display())] {
        let mut promtool = spawn_shell(&gateway, "promtool", &format!("promtool {command}"));
        let status = promtool.wait().await;
        assert!(status.success(), "{command}:\n{}{}", promtool.stdout(), promtool.stderr());
    }
    let (rules, cases) = (fs::read_to_string(rules).unwrap(), fs::read_to_string(cases).unwrap());
    for rule in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(cases.contains(&format!("alertname=\"{rule}\"")), "{rule} has no test case");
    }
}

/// Runs a query and returns its results, or nothing if Prometheus is not up yet.
async fn run_query(url: &str, query: &str) -> Vec<Value> {
    let query: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let (client, url) = (HttpClient::unpooled(), format!("{url}/api/v1/query?query={query}"));
    let Ok(response) = client.send(Method::GET, &url, &[], Body::from("")).await else { return Vec::new() };
    let response: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    assert_ne!(response["status"], "error", "{response}");
    response["data"]["result"].as_array().cloned().unwrap_or_default()
}

/// Runs the commands in docs/reference/metrics.md that write the Prometheus configuration, redirected to the test's
/// directory.
fn configure(gateway: &Gateway) {
    let page = fs::read_to_string(Path::new(repository_root!()).join("docs/reference/metrics.md")).unwrap();
    let commands =
        page.split("\n## Alert rules\n").nth(1).unwrap().split("```sh\n").nth(1).unwrap().split("```").next().unwrap();
    let directory = gateway.path(".").display().to_string();
    let commands = commands.replace("/etc/prometheus", &directory).replace("127.0.0.1:8080", &gateway.addr.to_string());
    let before = format!(
        "set -e\nsudo() {{ \"$@\"; }}\nsystemctl() {{ :; }}\ntidegate() {{ {} \"$@\"; }}\n",
        crate::harness::binary()
    );
    // The default scrape interval of one minute is too long for a test.
    let after = format!("echo 'global: {{scrape_interval: 1s}}' >> {directory}/prometheus.yml");
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("{before}{commands}{after}")]).current_dir(monitoring_dir());
    let url = format!("http://{}", gateway.addr);
    shell.envs([("TIDEGATE_URL", &*url), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)]);
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn every_dashboard_panel_has_data() {
    let gateway = gateway_with_problems().await;
    configure(&gateway);
    let prometheus_addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let command = format!(
        "prometheus --config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address={prometheus_addr}"
    );
    let _prometheus = spawn_shell(&gateway, "prometheus", &command);
    for panel in dashboard()["panels"].as_array().unwrap() {
        eventually(&format!("a result for '{}'", panel["title"]), async || {
            // Keep the error counters rising.
            gateway.get("/metrics").user(USER, "wrong password").await.expect(401);
            let mut results = 0;
            for (query, _) in queries(panel) {
                let instance = gateway.addr.to_string();
                let query =
                    query.replace("$instance", &instance).replace("$__rate_interval", "10s").replace("$__range", "1m");
                results += run_query(&format!("http://{prometheus_addr}"), &query).await.len();
            }
            (results > 0).then_some(())
        })
        .await;
    }
}
