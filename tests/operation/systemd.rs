//! The gateway as a systemd service, and the files of its package.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use sqlx::Connection as _;
use tempfile::TempDir;
use tokio::net::UnixDatagram;

use crate::harness::{ChildProcess, Gateway, GatewayBuilder, eventually, measurement};

/// A fake service manager, which listens on the `sd_notify` socket.
struct FakeServiceManager {
    directory: TempDir,
    /// Each received line with its arrival time.
    received: Arc<Mutex<Vec<(Instant, String)>>>,
}

impl FakeServiceManager {
    fn listen() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(directory.path().join("notify")).unwrap();
        let received: Arc<Mutex<Vec<(Instant, String)>>> = Arc::default();
        let lines = received.clone();
        tokio::spawn(async move {
            let mut message = vec![0; 4096];
            while let Ok(length) = socket.recv(&mut message).await {
                let text = String::from_utf8(message[..length].to_vec()).unwrap();
                lines.lock().unwrap().extend(text.lines().map(|line| (Instant::now(), line.to_owned())));
            }
        });
        Self { directory, received }
    }

    /// The setup of a gateway that notifies this manager and has this watchdog timeout.
    fn gateway_setup(&self, watchdog_timeout: Duration) -> GatewayBuilder {
        let socket = self.directory.path().join("notify").into_os_string().into_string().unwrap();
        Gateway::builder().env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", &watchdog_timeout.as_micros().to_string())
    }

    /// All lines received so far.
    fn received(&self) -> Vec<(Instant, String)> {
        self.received.lock().unwrap().clone()
    }

    fn count(&self, line: &str) -> usize {
        self.received().iter().filter(|(_, received)| received == line).count()
    }

    /// Waits until `line` has been received `times` times, and returns the time of that occurrence.
    async fn wait_for(&self, line: &str, times: usize) -> Instant {
        eventually(&format!("{line} is received {times} times"), async || {
            self.received().iter().filter(|(_, received)| received == line).nth(times - 1).map(|(at, _)| *at)
        })
        .await
    }
}

const WATCHDOG_PING: &str = "WATCHDOG=1";

#[tokio::test]
async fn reload_command_needs_only_a_shell() {
    let unit = include_str!(concat!(repository_root!(), "/gateway/packaging/debian/tidegate.service"));
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecReload=")).unwrap();
    let script =
        command.strip_prefix("/bin/sh -c ").expect("the shell is the only program that every Debian system has");
    // Unquote and unescape as systemd does.
    let script = script.trim_matches('\'').replace("$$", "$");
    let manager = FakeServiceManager::listen();
    let gateway = manager.gateway_setup(Duration::from_secs(60)).start().await;
    let environment = [("PATH", "/nonexistent".to_owned()), ("MAINPID", gateway.pid().to_string())];
    assert!(std::process::Command::new("/bin/sh").args(["-c", &script]).envs(environment).status().unwrap().success());
    manager.wait_for("RELOADING=1", 1).await;
}

#[tokio::test]
async fn systemd_is_notified_of_each_state_and_of_a_slow_start() {
    let manager = FakeServiceManager::listen();
    // The migrations of a new database then take more than two seconds.
    let slow = manager.gateway_setup(Duration::from_secs(60)).env("TIDEGATE_FAULT", "slow-at:migration");
    let mut gateway = slow.without_database().start().await;
    let ready = manager.wait_for("READY=1", 1).await;
    let before = manager.received().into_iter().filter(|(at, _)| *at < ready).map(|(_, line)| line).collect::<Vec<_>>();
    assert!(before.len() >= 2 && before.iter().all(|line| line == "EXTEND_TIMEOUT_USEC=60000000"), "{before:?}");
    assert_eq!(manager.count(&format!("STATUS=Serves http://{}", gateway.addr)), 1);
    gateway.signal("HUP");
    let reloaded = manager.wait_for("READY=1", 2).await;
    assert!(manager.wait_for("RELOADING=1", 1).await <= reloaded);
    assert!(manager.received().iter().any(|(_, line)| line.starts_with("MONOTONIC_USEC=")));
    assert_eq!(manager.count("STOPPING=1"), 0);
    gateway.stop().await;
    manager.wait_for("STOPPING=1", 1).await;
}

#[tokio::test]
async fn watchdog_pings_stop_while_the_process_is_suspended() {
    const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(1);
    let manager = FakeServiceManager::listen();
    let gateway = manager.gateway_setup(WATCHDOG_TIMEOUT).start().await;
    manager.wait_for(WATCHDOG_PING, 3).await;
    gateway.signal("STOP");
    // Let pings that were already sent arrive.
    tokio::time::sleep(WATCHDOG_TIMEOUT / 4).await;
    let before = manager.count(WATCHDOG_PING);
    tokio::time::sleep(WATCHDOG_TIMEOUT * 2).await;
    assert_eq!(manager.count(WATCHDOG_PING), before);
    gateway.signal("CONT");
    manager.wait_for(WATCHDOG_PING, before + 2).await;
}

// The runtime's tasks keep running, so pings driven by a timer alone would continue.
#[tokio::test]
async fn watchdog_pings_stop_while_the_writer_hangs() {
    let manager = FakeServiceManager::listen();
    let gateway = manager.gateway_setup(Duration::from_secs(1)).start().await;
    let device = gateway.device("pump").await;
    manager.wait_for(WATCHDOG_PING, 3).await;
    // The writer waits 5 seconds for another process's lock.
    let mut other = gateway.database().await;
    let lock = other.begin_with("BEGIN IMMEDIATE").await.unwrap();
    let before = manager.received().len();
    let status = gateway.post_measurement(&measurement(&device, "t", 1)).await.status;
    assert_eq!(status, 503);
    lock.rollback().await.unwrap();
    let after = manager.count(WATCHDOG_PING);
    manager.wait_for(WATCHDOG_PING, after + 1).await;
    let times: Vec<_> = manager.received()[before - 1..].iter().map(|(at, _)| *at).collect();
    let silence = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    assert!(silence >= Duration::from_secs(3), "{silence:?}");
    gateway.measure(&device, "t", 1).await;
}

#[tokio::test]
async fn first_login_goes_to_a_private_file_and_not_to_the_log() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    for name in ["tidegate.db", "keys"] {
        let path = gateway.data_dir().join(name);
        let _ = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    }
    let login = gateway.path("admin.env");
    let option = ["--login-file".to_owned(), login.display().to_string()];
    let arguments = [&gateway.serve_arguments()[..], &option].concat();
    let ready = gateway.path("ready.json");
    for start in ["first", "second"] {
        let mut program = ChildProcess::spawn(&arguments, &[], &gateway.path("."), start);
        eventually("the gateway is ready", async || ready.exists().then_some(())).await;
        let text = fs::read_to_string(&login).unwrap();
        let values: BTreeMap<_, _> = text.lines().map(|line| line.split_once('=').unwrap()).collect();
        assert_eq!(values["TIDEGATE_URL"], format!("http://{}", gateway.addr));
        let (user, password) = (values["TIDEGATE_USER"], values["TIDEGATE_PASSWORD"]);
        gateway.get("/metrics").user(user, password).await.expect(200);
        assert_eq!(fs::metadata(&login).unwrap().permissions().mode() & 0o777, 0o600);
        let output = program.stdout() + &program.stderr();
        assert!(!output.contains(password), "{output}");
        assert_eq!(output.contains(&login.display().to_string()), start == "first", "{output}");
        program.signal("TERM");
        assert!(program.wait().await.success());
    }
}

#[tokio::test]
async fn no_user_is_created_if_the_login_file_cannot_be_written() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    fs::remove_file(gateway.data_dir().join("tidegate.db")).unwrap();
    fs::remove_dir_all(gateway.data_dir().join("keys")).unwrap();
    std::os::unix::fs::symlink("elsewhere", gateway.path("link")).unwrap();
    for file in ["absent/admin.env", "link"] {
        let arguments = [&gateway.serve_arguments()[..], &["--login-file".into(), file.into()]].concat();
        let mut program = ChildProcess::spawn(&arguments, &[], &gateway.path("."), "first");
        assert!(!program.wait().await.success());
        assert!(program.stderr().contains(&format!("cannot write the login file {file}")), "{}", program.stderr());
    }
    let users: i64 =
        sqlx::query_scalar("SELECT count(*) FROM user").fetch_one(&mut gateway.database().await).await.unwrap();
    assert_eq!(users, 0);
}

#[tokio::test]
async fn only_visible_commands_have_man_pages_and_completions() {
    let gateway = Gateway::start().await;
    let (succeeded, _, output) = gateway.run(&["man-pages", "man/man1"], "");
    assert!(succeeded, "{output}");
    let page = |name: &str| fs::read_to_string(gateway.path("man/man1").join(name)).unwrap_or_default();
    assert!(page("tidegate.1").contains("tidegate\\-serve(1)"), "{}", page("tidegate.1"));
    assert!(page("tidegate-serve.1").contains("\\-\\-login\\-file"), "{}", page("tidegate-serve.1"));
    assert!(page("tidegate.1").contains("/etc/tidegate/tidegate.toml") && page("tidegate.1").contains("EXIT STATUS"));
    let synopsis = page("tidegate-listen.1").split(".SH ").find(|part| part.starts_with("SYNOPSIS")).map(str::to_owned);
    assert!(synopsis.as_ref().is_some_and(|synopsis| synopsis.contains("<NAME>")), "{synopsis:?}");
    assert!(page("tidegate-queue-update.1").contains("\\-\\-quota\\-bytes"));
    assert_eq!(page("tidegate-queue-set.1"), "");
    for hidden in ["man-pages", "compile-plugin"] {
        assert_eq!(page(&format!("tidegate-{hidden}.1")), "");
        for shell in ["bash", "zsh", "fish"] {
            let (_, script, _) = gateway.run(&["completions", shell], "");
            assert!(script.contains("api-client") && !script.contains(hidden), "{shell} completes {hidden}");
        }
    }
    let (succeeded, _, output) = gateway.run(&["man-pages", "config.toml/man"], "");
    assert!(!succeeded && output.contains("config.toml/man"), "{output}");
}
