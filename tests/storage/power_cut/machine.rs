//! A directory that serves as the simulated disk, and helpers to start gateways on it.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};
use serde_json::json;

use super::disk::Image;
use super::promises::decoding::DECODER;
use super::scenarios::Scenario;
use crate::devices::inputs::upload_script;
use crate::harness::{ChildProcess, Gateway, eventually, measurement_subscription};
use crate::storage::upgrades::write_old_database;

/// The data directory on the disk. It has two levels, so that a gateway that creates it must flush two parents.
pub(super) const DATA: &str = "var/data";
/// In a directory of its own, since flushing that directory would otherwise hide a missing flush of another name.
pub(super) const LOGIN_FILE: &str = "etc/login";

pub(super) struct Machine {
    /// A stopped gateway. It provides the address, the HTTP client and compiled plugins to the processes that run on
    /// the disk.
    pub(super) gateway: Gateway,
    /// What that gateway left in its data directory.
    installed: Image,
}

impl Machine {
    pub(super) async fn new() -> Self {
        let mut gateway = Gateway::start().await;
        // The old databases and the workloads use these plugins. They are compiled once here, and not for each image.
        let mut subscription = measurement_subscription("Sub1", &gateway.device("pump").await);
        subscription["tidegate"] = json!({
            "filters": [{"plugin": "threshold", "settings": {"value": "/a", "above": 0}}],
            "transforms": [{"plugin": "window", "settings": {"seconds": 60}}],
        });
        gateway.subscribe(&subscription).await;
        let input = json!({"topic": "unused", "decoder": {"plugin": "json"}});
        gateway.put("/tidegate/v1/inputs/unused", &input).await.expect(201);
        upload_script(&gateway, "unused", DECODER).await.expect(201);
        gateway.stop().await;
        Self { installed: Self::on_disk(&gateway), gateway }
    }

    fn on_disk(gateway: &Gateway) -> Image {
        let files = read_image(&gateway.data_dir()).into_iter().filter(|(path, _)| !path.starts_with("plugin-cache"));
        let mut image = directories(&[DATA]);
        image.extend(files.map(|(path, content)| (Path::new(DATA).join(path), content)));
        image
    }

    /// A disk after a first start and a clean stop.
    pub(super) fn installed(&self) -> Image {
        self.installed.clone()
    }

    /// Like [`Self::installed`], but with the database of an earlier release whose newest migration is `format`.
    pub(super) async fn installed_earlier(&self, format: i64) -> Image {
        // The old push consumer sends nothing, because the default settings forbid loopback. The address is our own.
        write_old_database(&self.gateway, &format!("http://{}/in", self.gateway.addr), format).await;
        // The workloads need a role that the oldest release did not have.
        let mut database = self.gateway.database().await;
        let grant = "UPDATE user SET roles = roles || ',' || ?1 WHERE NOT instr(roles, ?1)";
        sqlx::query(grant).bind("ROLE_TIDEGATE_STREAM_DATA").execute(&mut database).await.unwrap();
        sqlx::Connection::close(database).await.unwrap();
        Self::on_disk(&self.gateway)
    }

    /// The root of the disk, without symbolic links, as strace shows it.
    pub(super) fn root(&self) -> PathBuf {
        self.path("disk")
    }

    /// The path of a file outside the simulated disk.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.gateway.path(".").canonicalize().unwrap().join(name)
    }

    /// Adds the compiled plugins that the data directory lacks, as hard links. Compiling would take most of the time.
    pub(super) fn link_compiled_plugins(&self) {
        let cache = self.root().join(DATA).join("plugin-cache");
        DirBuilder::new().recursive(true).mode(0o700).create(&cache).unwrap();
        for name in self.gateway.compiled_files().into_iter().filter(|name| !cache.join(name).exists()) {
            fs::hard_link(self.gateway.data_dir().join("plugin-cache").join(&name), cache.join(name)).unwrap();
        }
    }

    /// Starts `tidegate serve` on the disk. `command` is the binary, or strace with the binary as its last argument.
    pub(super) fn serve(&self, mut command: Command, scenario: &Scenario) -> ChildProcess {
        for leftover in ["ready.json", "gateway.err"] {
            let _ = fs::remove_file(self.path(leftover));
        }
        // The workloads use fixed dates, which retention must never expire.
        let retention = ["measurements", "events", "alarms", "operations"].map(|kind| format!("{kind}_days = 36500\n"));
        // A slow decoder must not be a fault.
        let limits = "[dsh]\nmessages_per_second = 1000\n[plugins]\ncall_ms = 60000";
        let config = format!("{}\n[retention]\n{}{limits}", scenario.config, retention.concat());
        fs::write(self.path("config.toml"), config).unwrap();
        let mut arguments = self.gateway.serve_arguments();
        let data = arguments.iter().position(|argument| argument == "--data").unwrap() + 1;
        arguments[data] = self.root().join(DATA).into_os_string().into_string().unwrap();
        command.args(arguments);
        if scenario.login_file {
            command.arg("--login-file").arg(self.root().join(LOGIN_FILE));
        }
        ChildProcess::spawn_command(command, &[], &self.path(""), "gateway")
    }

    pub(super) async fn wait_until_ready(&self, program: &mut ChildProcess) -> Result<()> {
        let ready = self.path("ready.json");
        eventually("the gateway is ready", async || (program.exit_status().is_some() || ready.exists()).then_some(()))
            .await;
        if let Some(status) = program.exit_status() {
            bail!("the gateway did not start ({status}): {}", program.stderr().trim());
        }
        Ok(())
    }

    /// The password in the login file, if there is one.
    pub(super) fn password_in_file(&self) -> Option<String> {
        find_password(&fs::read_to_string(self.root().join(LOGIN_FILE)).ok()?)
    }
}

/// Finds the last password in the output of first starts, or in a login file.
pub(super) fn find_password(text: &str) -> Option<String> {
    Some(text.rsplit_once("TIDEGATE_PASSWORD=")?.1.split_whitespace().next()?.to_owned())
}

/// An image with these directories and their parents.
pub(super) fn directories(paths: &[&str]) -> Image {
    let all = paths.iter().flat_map(|path| Path::new(path).ancestors());
    all.filter(|path| *path != Path::new("")).map(|path| (path.to_owned(), None)).collect()
}

/// Replaces the directory `root` with the image.
pub(super) fn write_image(root: &Path, image: &Image) {
    let _ = fs::remove_dir_all(root);
    fs::create_dir_all(root).unwrap();
    for (path, content) in image {
        let path = root.join(path);
        let written = match content {
            None => DirBuilder::new().mode(0o700).create(path),
            Some(bytes) => {
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).unwrap().write_all(bytes)
            }
        };
        written.unwrap();
    }
}

/// Everything below `root`, except for the hard links of [`Machine::link_compiled_plugins`].
pub(super) fn read_image(root: &Path) -> Image {
    let (mut image, mut unvisited) = (Image::new(), vec![root.to_owned()]);
    while let Some(directory) = unvisited.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let (path, metadata) = (entry.path(), entry.metadata().unwrap());
            let name = path.strip_prefix(root).unwrap().to_owned();
            if metadata.is_dir() {
                image.insert(name, None);
                unvisited.push(path);
            } else if metadata.nlink() == 1 {
                image.insert(name, Some(fs::read(path).unwrap()));
            }
        }
    }
    image
}
