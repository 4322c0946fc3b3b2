//! Runs scripts that use third-party client libraries and report events as JSON lines.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::Value;

use crate::harness::{ChildProcess, Gateway, PASSWORD, TestCa, eventually};

/// The connection settings that a script needs to reach a gateway.
pub(crate) struct ScriptTarget {
    url: String,
    ca: Option<PathBuf>,
    /// The working directory for scripts.
    directory: PathBuf,
}

impl ScriptTarget {
    pub(crate) fn plain(gateway: &Gateway) -> Self {
        Self { url: format!("http://{}", gateway.addr), ca: None, directory: gateway.path(".") }
    }

    pub(crate) fn secure(gateway: &Gateway, test_ca: &TestCa) -> Self {
        let url = format!("https://{}", gateway.listener_addr("https"));
        Self { url, ca: Some(test_ca.file("ca.pem")), directory: gateway.path(".") }
    }

    /// Connects to the plain HTTP listener that has this name in the ready file.
    pub(crate) fn listener(gateway: &Gateway, name: &str) -> Self {
        Self { url: format!("http://{}", gateway.listener_addr(name)), ..Self::plain(gateway) }
    }

    /// Connects through the proxy at `addr`.
    pub(crate) fn via_proxy(gateway: &Gateway, addr: std::net::SocketAddr) -> Self {
        Self { url: format!("http://{addr}"), ..Self::plain(gateway) }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }
}

/// A running script.
pub(crate) struct ClientScript {
    program: ChildProcess,
    name: String,
}

impl ClientScript {
    /// Starts `script` with `leading_args`, the gateway's URL, the administrator's password and `extra_args`.
    pub(crate) fn run(site: &ScriptTarget, script: &str, leading_args: &[&str], extra_args: &[&str]) -> Self {
        let variable = |name: &str| std::env::var_os(name).unwrap_or_else(|| panic!("{name} is not set"));
        let scripts = Path::new(repository_root!()).join("tests/peers").canonicalize().unwrap();
        let mut command = if script.ends_with(".py") {
            Command::new(variable("TIDEGATE_PYTHON"))
        } else {
            let mut node = Command::new("node");
            node.env("NODE_PATH", variable("TIDEGATE_NODE_MODULES"));
            node
        };
        command.arg(scripts.join(script)).args(leading_args).args([&*site.url, PASSWORD]).args(extra_args);
        command.env("NO_PROXY", "*").env("PYTHONDONTWRITEBYTECODE", "1");
        if let Some(ca) = &site.ca {
            for name in ["REQUESTS_CA_BUNDLE", "SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"] {
                command.env(name, ca);
            }
        }
        // A script may run several times.
        static RUNS: AtomicUsize = AtomicUsize::new(0);
        let name = format!("{}-{}", leading_args.first().unwrap_or(&script), RUNS.fetch_add(1, Ordering::Relaxed));
        Self { program: ChildProcess::spawn_command(command, &[], &site.directory, &name), name }
    }

    /// Starts the listener of the library `client` and waits until it is connected.
    pub(crate) async fn listener(site: &ScriptTarget, client: &str, topic: &str, subscriber: &str, kind: &str) -> Self {
        let mut listener = Self::run(site, "listen.py", &[client], &[topic, subscriber, kind]);
        listener.wait_for("connected", 1).await;
        listener
    }

    /// The events called `name` that the script has reported so far.
    pub(crate) fn events(&self, name: &str) -> Vec<Value> {
        let out = self.program.stdout();
        let complete = out.rfind('\n').map_or("", |end| &out[..end]);
        let all = complete.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        all.filter(|event| event["event"] == name).collect()
    }

    /// Waits for `count` events called `name`, and returns them.
    pub(crate) async fn wait_for(&mut self, name: &str, count: usize) -> Vec<Value> {
        eventually(&format!("{count} events '{name}' of {}", self.name), async || {
            assert!(self.program.exit_status().is_none(), "{} ended:\n{}", self.name, self.program.stdout());
            let events = self.events(name);
            (events.len() >= count).then_some(events)
        })
        .await
    }

    pub(crate) fn signal(&self, signal: &str) {
        self.program.signal(signal);
    }

    /// Waits for the script to exit, and asserts that it succeeded.
    pub(crate) async fn wait_for_success(&mut self) {
        let status = self.program.wait().await;
        assert!(status.success(), "{} ended with {status}", self.name);
    }

    /// Stops a listener, and asserts that it unsubscribed without an error.
    pub(crate) async fn stop(&mut self) {
        self.signal("TERM");
        self.wait_for_success().await;
        let stderr = self.program.stderr();
        assert!(!stderr.contains("could not be unsubscribed"), "{}: {stderr}", self.name);
    }

    /// Waits for the script to exit with any status.
    pub(crate) async fn wait_for_exit(&mut self) {
        self.program.wait().await;
    }
}
