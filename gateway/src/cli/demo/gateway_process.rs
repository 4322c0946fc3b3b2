//! Runs the demo's gateway as a child process, in a temporary directory.
//!
//! The demo can therefore kill the gateway, and sees only what any client would see.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;
use tidegate_base::process::current_process::{environment, executable_path};
use tidegate_server::access::generate_password;
use tokio::time::sleep;

use crate::cli::client::{ClientArgs, GatewayClient};

pub(super) const ADMIN_USER: &str = "edge/admin";
/// The timeout is generous, because the first start compiles the plugins.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// How often to check for the ready file.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often to check that the gateway is still running.
const EXIT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of log lines to show if the gateway fails.
const LOG_TAIL_LINES: usize = 5;

/// The precompiled plugins of the Debian package or the archive. A Raspberry Pi needs minutes to compile them.
fn installed_plugins() -> Option<PathBuf> {
    let program = executable_path().ok()?.canonicalize().ok()?;
    let candidates = ["../lib/tidegate/compiled", "compiled"].map(|relative| program.with_file_name(relative));
    candidates.into_iter().find(|dir| dir.is_dir())
}

/// A gateway on a free loopback port. Dropping it kills the process and removes the directory.
pub(super) struct GatewayProcess {
    process: Option<Child>,
    directory: TempDir,
    password: String,
    /// Environment variables that configure the gateway.
    settings: &'static [(&'static str, &'static str)],
    /// The contents of the ready file.
    addresses: Value,
}

impl GatewayProcess {
    pub(super) fn new(settings: &'static [(&'static str, &'static str)]) -> anyhow::Result<Self> {
        let private = Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().prefix("tidegate-demo-").permissions(private).tempdir();
        let directory = directory.context("cannot create the demo's directory")?;
        Ok(Self { process: None, directory, password: generate_password(), settings, addresses: Value::Null })
    }

    pub(super) fn password(&self) -> &str {
        &self.password
    }

    /// The address of a listener, such as `http`, since the last start.
    pub(super) fn address(&self, listener: &str) -> anyhow::Result<&str> {
        self.addresses[listener].as_str().with_context(|| format!("the ready file contains no {listener} address"))
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Starts the process and waits until it is ready. Returns a new client, because the port changes with each start.
    pub(super) async fn start(&mut self) -> anyhow::Result<GatewayClient> {
        let path = |name| self.directory.path().join(name);
        let (ready_file, log_file) = (path("ready.json"), path("log"));
        let _ = fs::remove_file(&ready_file);
        let mut command = Command::new(executable_path().context("cannot find the tidegate binary")?);
        // Do not inherit the settings of the user's own gateway.
        for (name, _) in environment().filter(|(name, _)| name.starts_with("TIDEGATE_")) {
            command.env_remove(name);
        }
        command
            .env("TIDEGATE_ADMIN_PASSWORD", &self.password)
            .envs(installed_plugins().map(|dir| ("TIDEGATE_PLUGINS__COMPILED_DIR", dir)))
            .envs(self.settings.iter().copied())
            .args(["serve", "--http", "127.0.0.1:0", "--data"])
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
        self.addresses = serde_json::from_slice(&fs::read(&ready_file)?)?;
        let url = format!("http://{}", self.address("http")?);
        Ok(GatewayClient::new(&ClientArgs { url, user: Some(ADMIN_USER.to_owned()), ca: None }, &self.password)?)
    }

    /// Shuts the gateway down cleanly.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        let Some(process) = &mut self.process else { return Ok(()) };
        kill(Pid::from_raw(process.id().try_into()?), Signal::SIGTERM).context("cannot stop the gateway")?;
        let deadline = Instant::now() + START_TIMEOUT;
        while process.try_wait()?.is_none() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.kill();
        Ok(())
    }

    /// Resolves with an error if the gateway exits by itself.
    pub(super) async fn wait_for_exit(&mut self) -> anyhow::Error {
        loop {
            if let Some(Ok(Some(status))) = self.process.as_mut().map(Child::try_wait) {
                return anyhow!("the gateway exited with {status}:\n{}", log_tail(&self.directory.path().join("log")));
            }
            sleep(EXIT_POLL_INTERVAL).await;
        }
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

fn log_tail(log_file: &Path) -> String {
    let text = fs::read(log_file).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}
