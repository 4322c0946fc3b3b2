//! Runs the demo's gateway as a child process, in a temporary directory.

use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use serde_json::Value;
use tokio::time::sleep;

use crate::access::generate_password;
use crate::base::current_process::{environment, executable_path};
use crate::cli::client::{ClientArgs, GatewayClient};

/// The timeout is generous, because the first start compiles the plugins.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How often to check for the ready file.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of log lines to show if the gateway fails to start.
const LOG_TAIL_LINES: usize = 5;

/// A gateway on a free loopback port. Dropping it kills the process and removes the directory.
pub(super) struct GatewayProcess {
    process: Option<Child>,
    directory: PrivateTempDir,
    password: String,
}

impl GatewayProcess {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self { process: None, directory: PrivateTempDir::new()?, password: generate_password() })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory.0
    }

    /// Starts the process and waits until it is ready. Returns a new client, because the port changes with each start.
    pub(super) async fn start(&mut self) -> anyhow::Result<GatewayClient> {
        let path = |name| self.directory.0.join(name);
        let (ready_file, log_file) = (path("ready.json"), path("log"));
        let _ = fs::remove_file(&ready_file);
        let mut command = Command::new(executable_path().context("cannot find the tidegate binary")?);
        // Do not inherit the settings of the user's own gateway.
        for (name, _) in environment().filter(|(name, _)| name.starts_with("TIDEGATE_")) {
            command.env_remove(name);
        }
        command
            .env("TIDEGATE_ADMIN_PASSWORD", &self.password)
            // MQTT over WebSocket is enough, and leaves the default MQTT port free for the user's own gateway.
            .args(["serve", "--http", "127.0.0.1:0", "--mqtt", "off", "--data"])
            .arg(path("data"))
            .arg("--ready-file")
            .arg(&ready_file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::options().create(true).append(true).open(&log_file).context("cannot open the log file")?)
            // Keep Ctrl-C from reaching the child: the demo still needs it to finish.
            .process_group(0);
        let process = self.process.insert(command.spawn().context("cannot start the gateway")?);
        let deadline = Instant::now() + START_TIMEOUT;
        while !ready_file.exists() {
            if let Some(status) = process.try_wait()? {
                bail!("the gateway exited with {status}:\n{}", log_tail(&log_file));
            }
            if Instant::now() > deadline {
                bail!("the gateway was not ready within {} s:\n{}", START_TIMEOUT.as_secs(), log_tail(&log_file));
            }
            sleep(POLL_INTERVAL).await;
        }
        let addresses: Value = serde_json::from_slice(&fs::read(&ready_file)?)?;
        let address = addresses["http"].as_str().context("the ready file contains no HTTP address")?;
        let gateway = ClientArgs { url: format!("http://{address}"), user: Some("edge/admin".to_owned()), ca: None };
        Ok(GatewayClient::new(&gateway, &self.password)?)
    }

    /// Kills the process with SIGKILL.
    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            // Ignore errors: the process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Drop for GatewayProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A temporary directory with mode 0700, deleted on drop.
struct PrivateTempDir(PathBuf);

impl PrivateTempDir {
    fn new() -> anyhow::Result<Self> {
        let name = format!("tidegate-demo-{:016x}", RandomState::new().hash_one(std::process::id()));
        let path = std::env::temp_dir().join(name);
        DirBuilder::new().mode(0o700).create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for PrivateTempDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove {}", self.0.display());
        }
    }
}

fn log_tail(log_file: &Path) -> String {
    let text = fs::read(log_file).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}
