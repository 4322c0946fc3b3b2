//! Finds the programs that Tidegate is compared with in `PATH`, and starts them.

use std::ffi::OsStr;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::process::ChildGuard;
use crate::slow_disk::{ensure_preloaded, traced_command};
use crate::testbed::Testbed;

/// The file in a server's directory that receives its output.
pub(crate) const LOG_FILE: &str = "log";
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// A server that Tidegate is compared with.
pub(crate) struct Peer {
    name: &'static str,
    program: &'static str,
    flush_delay: FlushDelay,
    /// The option that precedes the path of the configuration file.
    config_option: Option<&'static str>,
    version: VersionSource,
    install_command: &'static str,
}

/// How the slow disk reaches a program.
#[derive(PartialEq)]
enum FlushDelay {
    /// The program flushes through the C library.
    Preloaded,
    /// Go programs call the kernel directly.
    None,
    /// `strace` delays every flush, as long as the program runs.
    Traced,
}

enum VersionSource {
    /// The last word, before any parentheses, of the first line that the program prints for this argument.
    Option(&'static str),
    /// The `Cargo.lock` that the program is built from.
    LockFile(&'static str),
}

pub(crate) const NATS: Peer = Peer {
    name: "NATS",
    program: "nats-server",
    flush_delay: FlushDelay::None,
    config_option: Some("-c"),
    version: VersionSource::Option("--version"),
    install_command: "GOBIN=~/.local/bin go install github.com/nats-io/nats-server/v2@v2.15.3",
};

pub(crate) const MOSQUITTO: Peer = Peer {
    name: "Mosquitto",
    program: "mosquitto",
    flush_delay: FlushDelay::Preloaded,
    config_option: Some("-c"),
    version: VersionSource::Option("-h"),
    install_command: "apt-get install mosquitto",
};

pub(crate) const RUMQTTD: Peer = Peer {
    name: "rumqttd",
    program: "rumqttd",
    flush_delay: FlushDelay::Preloaded,
    config_option: None,
    version: VersionSource::LockFile(include_str!("../../../../tests/peers/rumqttd/Cargo.lock")),
    install_command: "cargo install --locked --path tests/peers/rumqttd",
};

pub(crate) const NODE_RED: Peer = Peer {
    name: "Node-RED",
    program: "node-red",
    flush_delay: FlushDelay::Preloaded,
    config_option: Some("--settings"),
    version: VersionSource::Option("--version"),
    install_command: "npm install --global node-red@4.1.18",
};

pub(crate) const TELEGRAF: Peer = Peer {
    name: "Telegraf",
    program: "telegraf",
    flush_delay: FlushDelay::None,
    config_option: Some("--config"),
    version: VersionSource::Option("--version"),
    install_command: "GOBIN=~/.local/bin go install \
                      -tags custom,inputs.modbus,inputs.opcua_listener,outputs.file,serializers.influx \
                      github.com/influxdata/telegraf/cmd/telegraf@v1.37.2",
};

pub(crate) const INFLUXDB: Peer = Peer {
    name: "InfluxDB",
    program: "influxd",
    flush_delay: FlushDelay::None,
    config_option: Some("-config"),
    version: VersionSource::Option("version"),
    install_command: "apt-get install influxdb",
};

impl Peer {
    /// The same program, permanently on the slow disk.
    pub(crate) fn traced(self) -> Self {
        Self { flush_delay: FlushDelay::Traced, ..self }
    }

    /// The peer's name and version. If the peer is missing, the error says how to install it.
    pub(crate) fn label(&self) -> Result<String> {
        let Self { name, program, install_command, .. } = self;
        let path = std::env::var_os("PATH").unwrap_or_default();
        ensure!(
            std::env::split_paths(&path).any(|dir| dir.join(program).is_file()),
            "{program} is not in PATH; install it with `{install_command}` and add its directory to PATH"
        );
        let version = match self.version {
            VersionSource::Option(option) => {
                let output = Command::new(program).arg(option).output()?;
                let text = String::from_utf8_lossy(&output.stdout);
                let word = text.lines().next().and_then(|line| line.split(" (").next()?.split(' ').next_back());
                word.map(|word| word.trim_start_matches('v').to_owned())
            }
            VersionSource::LockFile(text) => text
                .split_once(&format!("name = \"{program}\"\nversion = \""))
                .and_then(|(_, rest)| Some(rest.split_once('"')?.0.to_owned())),
        };
        let version = version.with_context(|| format!("cannot determine the version of {program}"))?;
        Ok(format!("{name} {version}"))
    }

    /// Starts the program with this configuration file in the new directory `dir`.
    pub(crate) fn spawn(&self, testbed: &Testbed<'_>, dir: &Path, config: &str) -> Result<ChildGuard> {
        std::fs::create_dir(dir)?;
        let config_path = dir.join("config");
        std::fs::write(&config_path, config)?;
        let log = File::create(dir.join(LOG_FILE))?;
        let mut command = match self.flush_delay {
            FlushDelay::Traced => traced_command(self.program),
            FlushDelay::Preloaded | FlushDelay::None => Command::new(self.program),
        };
        command.args(self.config_option.map(OsStr::new)).arg(config_path);
        command.envs(testbed.run.slow_disk.variables());
        ChildGuard::spawn(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log))
    }

    /// Starts the server in the new directory `dir`, and waits until it accepts connections. `config` returns the
    /// configuration file for a listen address.
    pub(crate) fn start(
        &self,
        testbed: &Testbed<'_>,
        dir: &Path,
        config: impl FnOnce(SocketAddr) -> String,
    ) -> Result<(ChildGuard, SocketAddr)> {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let mut server = self.spawn(testbed, dir, &config(address))?;
        let deadline = Instant::now() + READY_TIMEOUT;
        while TcpStream::connect(address).is_err() {
            ensure!(
                server.child().try_wait()?.is_none() && Instant::now() < deadline,
                "{} did not start: {}",
                self.program,
                std::fs::read_to_string(dir.join(LOG_FILE)).unwrap_or_default()
            );
            std::thread::sleep(Duration::from_millis(10));
        }
        if self.flush_delay == FlushDelay::Preloaded {
            ensure_preloaded(&server).context(self.name)?;
        }
        Ok((server, address))
    }
}
