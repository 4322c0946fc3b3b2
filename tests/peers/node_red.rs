//! Runs flows in an unmodified Node-RED.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use crate::harness::{ChildProcess, Gateway, eventually};

/// A running Node-RED. Dropping it kills the process.
pub(super) struct NodeRed {
    program: ChildProcess,
}

impl NodeRed {
    /// Starts Node-RED next to the gateway's data directory, and waits until `flow` runs. `flow` is an array of nodes,
    /// as the editor exports it. `credentials` maps node ids to objects such as `{"user": …, "password": …}`.
    pub(super) async fn start(gateway: &Gateway, flow: &Value, credentials: &Value) -> Self {
        let settings = json!({
            "uiHost": "127.0.0.1",
            "uiPort": 0,
            // The editor and the palette manager are the parts that look for updates.
            "httpAdminRoot": false,
            "externalModules": {"autoInstall": false, "palette": {"allowInstall": false}},
            "telemetry": {"enabled": false, "updateNotification": false},
            "credentialSecret": false,
            "flowFile": "flows.json",
        });
        let directory = gateway.path("node-red");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("settings.js"), format!("module.exports = {settings};")).unwrap();
        fs::write(directory.join("flows.json"), flow.to_string()).unwrap();
        fs::write(directory.join("flows_cred.json"), credentials.to_string()).unwrap();

        let modules =
            PathBuf::from(std::env::var_os("TIDEGATE_NODE_MODULES").expect("TIDEGATE_NODE_MODULES is not set"));
        let mut command = Command::new("node");
        command.arg(modules.join("node-red/red.js")).args(["--userDir", ".", "--settings"]);
        // The log's language follows the locale.
        command.arg(directory.join("settings.js")).env("LC_ALL", "C").env("NO_PROXY", "*").env("no_proxy", "*");
        let mut node_red = Self { program: ChildProcess::spawn_command(command, &[], &directory, "node-red") };
        node_red.wait_for_log("Started flows").await;
        node_red
    }

    /// The log so far. It includes the output of debug nodes that have `"console": true`.
    pub(super) fn log(&self) -> String {
        self.program.stdout()
    }

    /// Waits until the log contains `text`.
    pub(super) async fn wait_for_log(&mut self, text: &str) {
        eventually(&format!("Node-RED logs {text:?}"), async || {
            assert!(self.program.exit_status().is_none(), "Node-RED ended");
            self.log().contains(text).then_some(())
        })
        .await;
    }
}

impl Drop for NodeRed {
    fn drop(&mut self) {
        // `ChildProcess` shows only standard error, but Node-RED logs to standard output.
        if std::thread::panicking() {
            let _ = writeln!(std::io::stderr(), "--- Node-RED's log:\n{}", self.log());
        }
    }
}
