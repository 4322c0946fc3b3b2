//! Unmodified NGSI-LD client libraries: ngsildclient and filip. The scripts check the result of each call.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::compatibility::ngsi::{PUSH_CONFIG, temperatures};
use crate::harness::{ChildProcess, Gateway, MockEndpoint, PASSWORD};

/// Runs a script against a gateway with `ngsi.auth` set to `auth`. The environment variable `variable` names the Python
/// interpreter.
async fn run(variable: &str, script: &str, auth: &str) {
    let gateway = Gateway::with_config(&format!("{PUSH_CONFIG}[ngsi]\nauth = '{auth}'")).await;
    let mut endpoint = MockEndpoint::start().await;
    let mut command = Command::new(std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set")));
    command.arg(Path::new(repository_root!()).join("tests/peers").join(script));
    // With a login, the user's tenant is used. Without one, the client creates a tenant.
    let password = if auth == "basic" { PASSWORD } else { "" };
    command.args([&format!("http://{}", gateway.addr), password, &endpoint.url("/")]);
    command.env("NO_PROXY", "*").env("PYTHONDONTWRITEBYTECODE", "1");
    let mut program = ChildProcess::spawn_command(command, &[], &gateway.path("."), script);
    assert!(program.wait().await.success(), "{script}, auth = {auth}:\n{}", program.stderr());
    let notification = endpoint.next().await.json();
    assert_eq!(notification["data"][0]["id"], json!("urn:ngsi-ld:Room:1"));
    assert_eq!(temperatures(&notification), [35]);
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn ngsildclient_works_unmodified() {
    for auth in ["basic", "none"] {
        run("TIDEGATE_PYTHON_NGSILDCLIENT", "ngsi_ngsildclient.py", auth).await;
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn filip_works_unmodified() {
    for auth in ["basic", "none"] {
        run("TIDEGATE_PYTHON_FILIP", "ngsi_filip.py", auth).await;
    }
}
