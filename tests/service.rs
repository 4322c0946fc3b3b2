//! The gateway as a systemd service, and the files of its package.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use sqlx::Connection as _;
use tempfile::TempDir;
use tidegate::base::config::Config;
use tokio::net::UnixDatagram;

use crate::harness::{Gateway, Program, Setup, eventually, measurement};

/// A fake service manager, which listens on the `sd_notify` socket.
struct Manager {
    place: TempDir,
    /// Each received line with its arrival time.
    heard: Arc<Mutex<Vec<(Instant, String)>>>,
}

impl Manager {
    fn listen() -> Self {
        let place = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(place.path().join("notify")).unwrap();
        let heard: Arc<Mutex<Vec<(Instant, String)>>> = Arc::default();
        let lines = heard.clone();
        tokio::spawn(async move {
            let mut message = vec![0; 4096];
            while let Ok(length) = socket.recv(&mut message).await {
                let text = String::from_utf8(message[..length].to_vec()).unwrap();
                lines.lock().unwrap().extend(text.lines().map(|line| (Instant::now(), line.to_owned())));
            }
        });
        Self { place, heard }
    }

    /// The setup of a gateway that notifies this manager and has this watchdog timeout.
    fn gateway(&self, patience: Duration) -> Setup {
        let socket = self.place.path().join("notify").into_os_string().into_string().unwrap();
        Gateway::setup().env("NOTIFY_SOCKET", &socket).env("WATCHDOG_USEC", &patience.as_micros().to_string())
    }

    /// All lines received so far.
    fn heard(&self) -> Vec<(Instant, String)> {
        self.heard.lock().unwrap().clone()
    }

    fn count(&self, line: &str) -> usize {
        self.heard().iter().filter(|(_, heard)| heard == line).count()
    }

    /// Waits until `line` has been received `times` times, and returns the time of that occurrence.
    async fn hears(&self, line: &str, times: usize) -> Instant {
        eventually(&format!("{line} is received {times} times"), async || {
            self.heard().iter().filter(|(_, heard)| heard == line).nth(times - 1).map(|(at, _)| *at)
        })
        .await
    }
}

const ALIVE: &str = "WATCHDOG=1";

#[tokio::test]
async fn the_unit_reloads_with_nothing_but_a_shell() {
    let unit = include_str!("../gateway/packaging/debian/tidegate.service");
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecReload=")).unwrap();
    let script =
        command.strip_prefix("/bin/sh -c ").expect("the shell is the only program that every Debian system has");
    // Unquote and unescape as systemd does.
    let script = script.trim_matches('\'').replace("$$", "$");
    let manager = Manager::listen();
    let gateway = manager.gateway(Duration::from_secs(60)).start().await;
    let environment = [("PATH", "/nonexistent".to_owned()), ("MAINPID", gateway.id().to_string())];
    assert!(std::process::Command::new("/bin/sh").args(["-c", &script]).envs(environment).status().unwrap().success());
    manager.hears("RELOADING=1", 1).await;
}

#[tokio::test]
async fn the_service_manager_hears_of_each_step_and_gives_a_slow_start_time() {
    let manager = Manager::listen();
    // The migrations of a new database then take more than two seconds.
    let slow = manager.gateway(Duration::from_secs(60)).env("TIDEGATE_FAULT", "slow-at:migration");
    let mut gateway = slow.start().await;
    let ready = manager.hears("READY=1", 1).await;
    let before = manager.heard().into_iter().filter(|(at, _)| *at < ready).map(|(_, line)| line).collect::<Vec<_>>();
    assert!(before.len() >= 2 && before.iter().all(|line| line == "EXTEND_TIMEOUT_USEC=60000000"), "{before:?}");
    assert_eq!(manager.count(&format!("STATUS=Serves http://{}", gateway.addr)), 1);
    gateway.signal("HUP");
    let reloaded = manager.hears("READY=1", 2).await;
    assert!(manager.hears("RELOADING=1", 1).await <= reloaded);
    assert!(manager.heard().iter().any(|(_, line)| line.starts_with("MONOTONIC_USEC=")));
    assert_eq!(manager.count("STOPPING=1"), 0);
    gateway.stop().await;
    manager.hears("STOPPING=1", 1).await;
}

#[tokio::test]
async fn a_gateway_that_hangs_falls_silent_and_is_heard_again_afterwards() {
    const PATIENCE: Duration = Duration::from_secs(1);
    let manager = Manager::listen();
    let gateway = manager.gateway(PATIENCE).start().await;
    manager.hears(ALIVE, 3).await;
    gateway.signal("STOP");
    // Let pings that were already sent arrive.
    tokio::time::sleep(PATIENCE / 4).await;
    let before = manager.count(ALIVE);
    tokio::time::sleep(PATIENCE * 2).await;
    assert_eq!(manager.count(ALIVE), before);
    gateway.signal("CONT");
    manager.hears(ALIVE, before + 2).await;
}

// The runtime's tasks keep running, so pings driven by a timer alone would continue.
#[tokio::test]
async fn a_gateway_whose_writer_hangs_falls_silent() {
    let manager = Manager::listen();
    let gateway = manager.gateway(Duration::from_secs(1)).start().await;
    let device = gateway.device("pump").await;
    manager.hears(ALIVE, 3).await;
    // The writer waits 5 seconds for another process's lock.
    let mut other = gateway.database().await;
    let lock = other.begin_with("BEGIN IMMEDIATE").await.unwrap();
    let before = manager.heard().len();
    let status = gateway.post_measurement(&measurement(&device, "t", 1)).await.status;
    assert_eq!(status, 503);
    lock.rollback().await.unwrap();
    let after = manager.count(ALIVE);
    manager.hears(ALIVE, after + 1).await;
    let times: Vec<_> = manager.heard()[before - 1..].iter().map(|(at, _)| *at).collect();
    let silence = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    assert!(silence >= Duration::from_secs(3), "{silence:?}");
    gateway.measure(&device, "t", 1).await;
}

#[tokio::test]
async fn the_first_login_is_in_a_file_that_others_cannot_read_and_not_in_the_log() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    for name in ["tidegate.db", "keys"] {
        let path = gateway.data().join(name);
        let _ = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    }
    let login = gateway.path("admin.env");
    let option = ["--login-file".to_owned(), login.display().to_string()];
    let arguments = [&gateway.serve_arguments()[..], &option].concat();
    let ready = gateway.path("ready.json");
    for start in ["first", "second"] {
        let mut program = Program::spawn(&arguments, &[], &gateway.path("."), start);
        eventually("the gateway is ready", async || ready.exists().then_some(())).await;
        let text = fs::read_to_string(&login).unwrap();
        let values: BTreeMap<_, _> = text.lines().map(|line| line.split_once('=').unwrap()).collect();
        assert_eq!(values["TIDEGATE_URL"], format!("http://{}", gateway.addr));
        let (user, password) = (values["TIDEGATE_USER"], values["TIDEGATE_PASSWORD"]);
        gateway.get("/metrics").user(user, password).await.expect(200);
        assert_eq!(fs::metadata(&login).unwrap().permissions().mode() & 0o777, 0o600);
        let said = program.stdout() + &program.stderr();
        assert!(!said.contains(password), "{said}");
        assert_eq!(said.contains(&login.display().to_string()), start == "first", "{said}");
        program.signal("TERM");
        assert!(program.wait().await.success());
    }
}

#[tokio::test]
async fn a_login_that_cannot_be_written_does_not_count() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    fs::remove_file(gateway.data().join("tidegate.db")).unwrap();
    fs::remove_dir_all(gateway.data().join("keys")).unwrap();
    std::os::unix::fs::symlink("elsewhere", gateway.path("link")).unwrap();
    for file in ["absent/admin.env", "link"] {
        let arguments = [&gateway.serve_arguments()[..], &["--login-file".into(), file.into()]].concat();
        let mut program = Program::spawn(&arguments, &[], &gateway.path("."), "first");
        assert!(!program.wait().await.success());
        assert!(
            program.stderr().contains(&format!("the login file {file} could not be written")),
            "{}",
            program.stderr()
        );
    }
    let users: i64 =
        sqlx::query_scalar("SELECT count(*) FROM user").fetch_one(&mut gateway.database().await).await.unwrap();
    assert_eq!(users, 0);
}

/// Reads the packaged configuration. Returns its text with all settings uncommented, and those settings by key.
fn packaged_settings() -> (String, BTreeMap<String, String>) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("gateway/packaging/tidegate.toml");
    let (mut section, mut before) = (String::new(), "");
    let (mut active, mut settings) = (String::new(), BTreeMap::new());
    let text = fs::read_to_string(file).unwrap();
    for line in text.lines() {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
        }
        let setting = line.strip_prefix('#').filter(|rest| !rest.starts_with(' ') && !rest.is_empty());
        if let Some((key, value)) = setting.and_then(|setting| setting.split_once(" = ")) {
            assert!(before.starts_with("# "), "{key} has no explanatory comment");
            assert!(settings.insert(format!("{section}.{key}"), value.to_owned()).is_none(), "{key} appears twice");
        }
        active.push_str(setting.unwrap_or(line));
        active.push('\n');
        before = line;
    }
    (active, settings)
}

#[test]
fn the_packaged_settings_are_all_keys_with_their_defaults() {
    let defaults = serde_json::to_value(Config::default()).unwrap();
    let (_, mut packaged) = packaged_settings();
    let mut wrong = Vec::new();
    for (section, keys) in defaults.as_object().unwrap() {
        for (key, default) in keys.as_object().unwrap() {
            let (key, default) = (format!("{section}.{key}"), default.to_string());
            match packaged.remove(&key) {
                None => wrong.push(format!("{key} is missing")),
                // A setting without a default shows an example value.
                Some(value) if default != "null" && value != default => {
                    wrong.push(format!("{key} is {value}, not {default}"));
                }
                Some(_) => {}
            }
        }
    }
    wrong.extend(packaged.into_keys().map(|key| format!("{key} is not a setting")));
    assert!(wrong.is_empty(), "gateway/packaging/tidegate.toml: {wrong:#?}");
}

#[test]
fn all_packaged_settings_can_be_switched_on() {
    let place = tempfile::tempdir().unwrap();
    let file = place.path().join("tidegate.toml");
    fs::write(&file, packaged_settings().0).unwrap();
    let config = Config::load(Some(&file), std::iter::empty()).unwrap();
    // These settings have no default, so their lines were really uncommented.
    assert!(config.http.tls_cert.is_some() && config.push.allowed_networks.is_some());
}

#[tokio::test]
async fn every_command_has_a_manual_page_and_hidden_ones_have_none() {
    let gateway = Gateway::start().await;
    let (succeeded, _, said) = gateway.run(&["man-pages", "man/man1"], "");
    assert!(succeeded, "{said}");
    let page = |name: &str| fs::read_to_string(gateway.path("man/man1").join(name)).unwrap_or_default();
    assert!(page("tidegate.1").contains("tidegate\\-serve(1)"), "{}", page("tidegate.1"));
    assert!(page("tidegate-serve.1").contains("\\-\\-login\\-file"), "{}", page("tidegate-serve.1"));
    assert!(page("tidegate.1").contains("/etc/tidegate/tidegate.toml") && page("tidegate.1").contains("EXIT STATUS"));
    let synopsis = page("tidegate-listen.1").split(".SH ").find(|part| part.starts_with("SYNOPSIS")).map(str::to_owned);
    assert!(synopsis.as_ref().is_some_and(|synopsis| synopsis.contains("<NAME>")), "{synopsis:?}");
    assert!(page("tidegate-topics-set.1").contains("\\-\\-quota\\-bytes"));
    for hidden in ["man-pages", "compile-plugin"] {
        assert_eq!(page(&format!("tidegate-{hidden}.1")), "");
        for shell in ["bash", "zsh", "fish"] {
            let (_, script, _) = gateway.run(&["completions", shell], "");
            assert!(script.contains("api-client") && !script.contains(hidden), "{shell} completes {hidden}");
        }
    }
    let (succeeded, _, said) = gateway.run(&["man-pages", "config.toml/man"], "");
    assert!(!succeeded && said.contains("config.toml/man"), "{said}");
}
