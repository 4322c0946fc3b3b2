//! Runs the gateway under test: the real binary, with a temporary data directory.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::process::Guarded;

/// The user that sends all requests.
pub(crate) const USER: &str = "edge/admin";
pub(crate) const PASSWORD: &str = "a password of the benchmark";

const READY_WITHIN: Duration = Duration::from_secs(60);
const STOPPED_WITHIN: Duration = Duration::from_secs(30);

/// The cargo profile that the binary was built with.
pub(crate) fn profile() -> &'static str {
    let folder = crate::binary().parent().and_then(Path::file_name).and_then(|name| name.to_str());
    folder.unwrap_or("unknown")
}

/// A gateway binary to measure, and how to run it.
pub(crate) struct Program {
    /// Empty if only one binary is measured.
    pub(crate) name: String,
    /// The path of the binary. For another architecture, it is preceded by the emulator and its options.
    words: Vec<PathBuf>,
    /// The directory of its compiled plugins, set on first use.
    plugins: OnceLock<PathBuf>,
}

impl Program {
    fn this() -> Self {
        Self { name: String::new(), words: vec![crate::binary().to_owned()], plugins: OnceLock::new() }
    }

    /// The binaries that `BENCH_BINARIES` lists, as in `native=target/dist/tidegate,arm=qemu-arm -L
    /// /usr/arm-linux-gnueabihf PATH`.
    pub(crate) fn all() -> Result<Vec<Self>> {
        let Ok(named) = std::env::var("BENCH_BINARIES") else { return Ok(vec![Self::this()]) };
        let program = |entry: &str| {
            let (name, words) = entry.split_once('=')?;
            let words: Vec<PathBuf> = words.split_whitespace().map(PathBuf::from).collect();
            (!words.is_empty()).then(|| Self { name: name.trim().to_owned(), words, plugins: OnceLock::new() })
        };
        let programs: Option<Vec<Self>> = named.split(',').map(program).collect();
        programs.with_context(|| format!("BENCH_BINARIES must be NAME=PATH,NAME=PATH, not {named:?}"))
    }

    pub(crate) fn file(&self) -> &Path {
        self.words.last().expect("invariant: there is a binary")
    }

    /// The plugins of a binary that has no compiler, in the directory `compiled` next to it.
    pub(crate) fn compiled(&self) -> Option<PathBuf> {
        Some(self.file().with_file_name("compiled")).filter(|folder| folder.is_dir())
    }

    /// Compiles the built-in plugins once, and returns the environment variable that points to the result.
    pub(crate) fn compile_plugins(&self) -> Result<(&str, &str)> {
        let folder = match self.plugins.get().cloned().or_else(|| self.compiled()) {
            Some(folder) => folder,
            None => {
                let folder = self.file().with_file_name("compiled-for-benchmarks");
                let mut command = Command::new(&self.words[0]);
                command.args(&self.words[1..]).args(["plugin", "compile", "--built-in", "--out"]).arg(&folder);
                let said = command.output()?;
                ensure!(said.status.success(), "plugins do not compile: {}", String::from_utf8_lossy(&said.stderr));
                folder
            }
        };
        let folder = self.plugins.get_or_init(|| folder).to_str().context("the path of the binary is not UTF-8")?;
        Ok(("TIDEGATE_PLUGINS__COMPILED_DIR", folder))
    }

    /// Under an emulator, only binary size, startup and message figures are meaningful.
    pub(crate) fn is_emulated(&self) -> bool {
        self.words.len() > 1
    }
}

/// A running gateway, which is killed on drop.
pub(crate) struct Gateway {
    pub(crate) process: Guarded,
    pub(crate) http: SocketAddr,
    /// The MQTT address, if the listener is enabled.
    pub(crate) mqtt: Option<SocketAddr>,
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
        static THIS: LazyLock<Program> = LazyLock::new(Program::this);
        Self::start_program(&THIS, data, &[variables, &[THIS.compile_plugins()?]].concat())
    }

    pub(crate) fn start_program(program: &Program, data: &Path, variables: &[(&str, &str)]) -> Result<Self> {
        let ready = data.with_extension("ready");
        let log = data.with_extension("log");
        let _ = std::fs::remove_file(&ready);
        let mut command = Command::new(&program.words[0]);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TIDEGATE_")) {
            command.env_remove(name);
        }
        command
            .args(&program.words[1..])
            .args(["serve", "--http", "127.0.0.1:0", "--data"])
            .arg(data)
            .arg("--ready-file")
            .arg(&ready)
            .env("TIDEGATE_ADMIN_PASSWORD", PASSWORD)
            .env("TIDEGATE_BACKLOG__QUOTA_BYTES", (4u64 << 30).to_string())
            .envs(program.compiled().map(|folder| ("TIDEGATE_PLUGINS__COMPILED_DIR", folder)))
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?);
        let spawned = Instant::now();
        let mut process = Guarded::spawn(&mut command)?;
        let written =
            wait_for(&ready, &mut process).with_context(|| format!("the gateway is not ready: {}", tail(&log)))?;
        let ready_after = spawned.elapsed();
        let addresses: Value = serde_json::from_str(&written)?;
        let http = addresses["http"].as_str().context("the ready file has no HTTP address")?.parse()?;
        let mqtt = addresses["mqtt"].as_str().map(str::parse).transpose()?;
        Ok(Self { process, http, mqtt, spawned, ready_after, log })
    }

    /// The last lines of the gateway's log.
    pub(crate) fn last_words(&self) -> String {
        tail(&self.log)
    }

    /// Stops the gateway cleanly, and returns the bytes that it wrote to disk.
    pub(crate) fn stop_and_tell_written(self) -> Result<u64> {
        self.process.terminate_and_tell_written(STOPPED_WITHIN).context("the gateway did not stop cleanly")
    }

    /// Stops the gateway cleanly.
    pub(crate) fn stop(self) -> Result<()> {
        self.process.terminate(STOPPED_WITHIN).context("the gateway did not stop cleanly")
    }
}

fn wait_for(ready: &Path, process: &mut Guarded) -> Result<String> {
    let deadline = Instant::now() + READY_WITHIN;
    loop {
        if let Ok(text) = std::fs::read_to_string(ready) {
            return Ok(text);
        }
        if let Some(status) = process.child().try_wait()? {
            bail!("it exited with {status}");
        }
        ensure!(Instant::now() < deadline, "timed out after {READY_WITHIN:?}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(5)..].join(" | ")
}
