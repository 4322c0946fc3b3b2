//! Runs the gateway under test: the real binary, with a temporary data directory.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::process::ChildGuard;

/// The user that sends all requests.
pub(crate) const USER: &str = "edge/admin";
pub(crate) const PASSWORD: &str = "a password of the benchmark";

const READY_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The binary to measure, unless several are compared.
static DEFAULT_BINARY: LazyLock<GatewayBinary> = LazyLock::new(GatewayBinary::default_binary);

/// The cargo profile that the binary was built with.
pub(crate) fn profile() -> &'static str {
    let dir = crate::binary().parent().and_then(Path::file_name).and_then(|name| name.to_str());
    dir.unwrap_or("unknown")
}

/// A gateway binary to measure, and how to run it.
pub(crate) struct GatewayBinary {
    /// Empty if only one binary is measured.
    pub(crate) name: String,
    /// The path of the binary. For another architecture, it is preceded by the emulator and its options.
    command_line: Vec<PathBuf>,
    /// The directory of its compiled plugins, set on first use.
    plugins: OnceLock<PathBuf>,
}

impl GatewayBinary {
    pub(crate) fn default_binary() -> Self {
        Self { name: String::new(), command_line: vec![crate::binary().to_owned()], plugins: OnceLock::new() }
    }

    /// The binaries that `BENCH_BINARIES` lists, as in `native=target/dist/tidegate,arm=qemu-arm -L
    /// /usr/arm-linux-gnueabihf PATH`.
    pub(crate) fn all() -> Result<Vec<Self>> {
        let Ok(list) = std::env::var("BENCH_BINARIES") else { return Ok(vec![Self::default_binary()]) };
        let programs: Option<Vec<Self>> = list.split(',').map(Self::parse).collect();
        programs.with_context(|| format!("BENCH_BINARIES must be NAME=PATH,NAME=PATH, not {list:?}"))
    }

    /// Parses `NAME=PATH`.
    pub(crate) fn parse(entry: &str) -> Option<Self> {
        let (name, command_line) = entry.split_once('=')?;
        let command_line: Vec<PathBuf> = command_line.split_whitespace().map(PathBuf::from).collect();
        (!command_line.is_empty()).then(|| Self {
            name: name.trim().to_owned(),
            command_line,
            plugins: OnceLock::new(),
        })
    }

    pub(crate) fn file(&self) -> &Path {
        self.command_line.last().expect("invariant: there is a binary")
    }

    /// The plugins of a binary that has no compiler, in the directory `compiled` next to it.
    pub(crate) fn precompiled_dir(&self) -> Option<PathBuf> {
        Some(self.file().with_file_name("compiled")).filter(|dir| dir.is_dir())
    }

    /// Compiles the built-in plugins once, and returns the environment variable that points to the result.
    pub(crate) fn compile_plugins(&self) -> Result<(&str, &str)> {
        let dir = match self.plugins.get().cloned().or_else(|| self.precompiled_dir()) {
            Some(dir) => dir,
            None => self.compile_plugins_if_changed()?,
        };
        let dir = self.plugins.get_or_init(|| dir).to_str().context("the path of the binary is not UTF-8")?;
        Ok(("TIDEGATE_PLUGINS__COMPILED_DIR", dir))
    }

    /// Returns the directory with this binary's compiled plugins. They are reused until the binary is modified.
    fn compile_plugins_if_changed(&self) -> Result<PathBuf> {
        let dir = self.file().with_added_extension("plugins");
        let stamp_file = dir.join("binary-modified");
        let stamp = format!("{:?}", self.file().metadata()?.modified()?);
        if std::fs::read_to_string(&stamp_file).is_ok_and(|stored| stored == stamp) {
            return Ok(dir);
        }
        let mut command = Command::new(&self.command_line[0]);
        command.args(&self.command_line[1..]).args(["plugin", "compile", "--built-in", "--output"]).arg(&dir);
        let output = command.output()?;
        ensure!(output.status.success(), "plugins do not compile: {}", String::from_utf8_lossy(&output.stderr));
        std::fs::write(stamp_file, stamp)?;
        Ok(dir)
    }

    /// Under an emulator, only binary size, startup and message figures are meaningful.
    pub(crate) fn is_emulated(&self) -> bool {
        self.command_line.len() > 1
    }
}

/// A running gateway, which is killed on drop.
pub(crate) struct Gateway {
    pub(crate) process: ChildGuard,
    pub(crate) http: SocketAddr,
    /// The MQTT address, if the listener is enabled.
    pub(crate) mqtt: Option<SocketAddr>,
    #[allow(dead_code, reason = "used by `compare`")]
    pub(crate) https: Option<SocketAddr>,
    pub(crate) spawned: Instant,
    pub(crate) ready_after: Duration,
    log: PathBuf,
}

impl Gateway {
    /// Starts the gateway on `data` and waits until it is ready.
    pub(crate) fn start(data: &Path) -> Result<Self> {
        Self::start_with(data, &[])
    }

    /// Starts the gateway with extra environment variables. Its plugins are precompiled, as in the packages; otherwise
    /// it would compile them during the first rounds.
    pub(crate) fn start_with(data: &Path, variables: &[(&str, &str)]) -> Result<Self> {
        Self::start_precompiled(&DEFAULT_BINARY, data, variables)
    }

    /// Like [`Self::start_with`], for any binary.
    pub(crate) fn start_precompiled(program: &GatewayBinary, data: &Path, variables: &[(&str, &str)]) -> Result<Self> {
        Self::start_program(program, data, &[variables, &[program.compile_plugins()?]].concat())
    }

    pub(crate) fn start_program(program: &GatewayBinary, data: &Path, variables: &[(&str, &str)]) -> Result<Self> {
        let ready = data.with_extension("ready");
        let log = data.with_extension("log");
        let _ = std::fs::remove_file(&ready);
        let mut command = Command::new(&program.command_line[0]);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TIDEGATE_")) {
            command.env_remove(name);
        }
        command
            .args(&program.command_line[1..])
            .args(["serve", "--http", "127.0.0.1:0", "--data"])
            .arg(data)
            .arg("--ready-file")
            .arg(&ready)
            .env("TIDEGATE_ADMIN_PASSWORD", PASSWORD)
            .env("TIDEGATE_BACKLOG__QUOTA_BYTES", (4u64 << 30).to_string())
            .envs(program.precompiled_dir().map(|dir| ("TIDEGATE_PLUGINS__COMPILED_DIR", dir)))
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?);
        let spawned = Instant::now();
        let mut process = ChildGuard::spawn(&mut command)?;
        let written = wait_until_ready(&ready, &mut process)
            .with_context(|| format!("the gateway is not ready: {}", tail(&log)))?;
        let ready_after = spawned.elapsed();
        let addresses: Value = serde_json::from_str(&written)?;
        let http = addresses["http"].as_str().context("the ready file has no HTTP address")?.parse()?;
        let mqtt = addresses["mqtt"].as_str().map(str::parse).transpose()?;
        let https = addresses["https"].as_str().map(str::parse).transpose()?;
        Ok(Self { process, http, mqtt, https, spawned, ready_after, log })
    }

    /// The last lines of the gateway's log.
    pub(crate) fn log_tail(&self) -> String {
        tail(&self.log)
    }

    /// Stops the gateway cleanly.
    pub(crate) fn stop(self) -> Result<()> {
        self.process.terminate(STOP_TIMEOUT).context("the gateway did not stop cleanly")
    }
}

fn wait_until_ready(ready: &Path, process: &mut ChildGuard) -> Result<String> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        if let Ok(text) = std::fs::read_to_string(ready) {
            return Ok(text);
        }
        if let Some(status) = process.child().try_wait()? {
            bail!("it exited with {status}");
        }
        ensure!(Instant::now() < deadline, "timed out after {READY_TIMEOUT:?}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(5)..].join(" | ")
}
