//! Runs the gateway, its commands and third-party programs.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use super::eventually;

/// A child process whose output goes to files. Dropping it kills the process.
pub(crate) struct ChildProcess {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl ChildProcess {
    /// Starts `tidegate` without inheriting any `TIDEGATE_*` variables.
    pub(crate) fn spawn(
        arguments: &[impl AsRef<OsStr>],
        env: &[(String, String)],
        directory: &Path,
        name: &str,
    ) -> Self {
        let mut command = Command::new(super::binary());
        command.args(arguments);
        Self::spawn_command(command, env, directory, name)
    }

    /// Starts any command in `directory`, and redirects its output to `<name>.out` and `<name>.err` there.
    pub(crate) fn spawn_command(mut command: Command, env: &[(String, String)], directory: &Path, name: &str) -> Self {
        super::wait_for_cpu();
        let (stdout, stderr) = (directory.join(format!("{name}.out")), directory.join(format!("{name}.err")));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TIDEGATE_")) {
            command.env_remove(name);
        }
        // A site takes the machine's time zone.
        let child = command
            .env("TZ", "UTC")
            .envs(env.iter().map(|(name, value)| (name, value)))
            .current_dir(directory)
            .stdin(Stdio::null())
            .stdout(File::create(&stdout).unwrap())
            .stderr(OpenOptions::new().create(true).append(true).open(&stderr).unwrap())
            .spawn()
            .unwrap();
        Self { child, stdout, stderr }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn stdout(&self) -> String {
        read_lossy(&self.stdout)
    }

    /// The standard error of all runs with this name.
    pub(crate) fn stderr(&self) -> String {
        read_lossy(&self.stderr)
    }

    pub(crate) fn signal(&self, signal: &str) {
        // Use the shell builtin, because not every machine has a `kill` binary.
        let kill = Command::new("sh").args(["-c", &format!("kill -{signal} {}", self.pid())]).status().unwrap();
        assert!(kill.success());
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    pub(crate) async fn wait(&mut self) -> ExitStatus {
        eventually("the process exits", async || self.exit_status()).await
    }

    pub(super) fn print_log_if_panicking(&self) {
        if std::thread::panicking() {
            const SHOWN_LINES: usize = 30;
            let log = self.stderr();
            let lines: Vec<_> = log.lines().rev().take(SHOWN_LINES).collect();
            let mut out = std::io::stderr().lock();
            let _ = writeln!(out, "--- last lines of {}:", self.stderr.display());
            for line in lines.into_iter().rev() {
                let _ = writeln!(out, "{line}");
            }
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        self.print_log_if_panicking();
    }
}

fn read_lossy(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}
