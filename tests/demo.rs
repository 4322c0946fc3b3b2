//! The `tidegate demo` command.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::harness::{ChildProcess, eventually};

/// Starts the demo with its own temporary directory.
fn spawn_demo(dir: &TempDir, flags: &[&str]) -> ChildProcess {
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    // The demo's gateway must ignore settings that are meant for the user's own gateway.
    let env = [("TMPDIR", text(dir.path())), ("TIDEGATE_HTTP__ADDR", "off".to_owned())];
    let env = env.map(|(name, value)| (name.to_owned(), value));
    ChildProcess::spawn(&[&["demo"], flags].concat(), &env, dir.path(), "demo")
}

/// The numbers in one row of the summary, one for each topic.
fn summary_row(summary: &str, name: &str) -> Vec<u64> {
    let row = summary.lines().rfind(|line| line.starts_with(name)).unwrap_or_else(|| panic!("no {name}: {summary}"));
    row.split_whitespace().skip(1).map_while(|word| word.parse().ok()).collect()
}

fn files_in(dir: &TempDir) -> BTreeSet<String> {
    fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// The command line of the gateway process whose data is in `directory`.
fn find_gateway_process(directory: &str) -> Option<String> {
    let processes = fs::read_dir("/proc").unwrap().filter_map(|entry| Some(entry.ok()?.path()));
    let lines = processes.filter_map(|process| fs::read(process.join("cmdline")).ok());
    lines.map(|line| String::from_utf8_lossy(&line).into_owned()).find(|line| line.contains(directory))
}

// The summary counts the messages that were sent, filtered, stored, delivered, redelivered and lost, across a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demo_survives_a_kill_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = spawn_demo(&dir, &["--seconds", "10"]);
    let status = process.wait().await;
    let (stdout, stderr) = (process.stdout(), process.stderr());
    assert!(status.success(), "{status}: {stderr}\n{stdout}");
    for text in ["kill -9", "the gateway is back", "Nothing was lost"] {
        assert!(stdout.contains(text), "{text:?} is not in {stdout}");
    }
    assert!(stdout.lines().filter(|line| line.contains(" s  sent ")).count() >= 9, "one line per second: {stdout}");
    assert!(stdout.lines().all(|line| line.chars().count() <= 80), "{stdout}");
    let names = ["filtered", "stored", "delivered", "redelivered", "acknowledged", "repeated", "lost", "disordered"];
    let rows = names.map(|name| summary_row(&stdout, name));
    for (topic, min) in [100, 50, 20].into_iter().enumerate() {
        let [filtered, stored, delivered, redelivered, acknowledged, repeated, lost, disordered] =
            std::array::from_fn(|index| rows[index][topic]);
        assert!(delivered > min, "{stdout}");
        assert_eq!(stored, delivered + repeated, "{stdout}");
        // An acknowledgement may not have been sent before the kill.
        assert!((stored..=stored + redelivered).contains(&acknowledged), "{stdout}");
        assert_eq!((lost, disordered, filtered > 0), (0, 0, topic == 0), "{stdout}");
    }
    assert_eq!(files_in(&dir), BTreeSet::from(["demo.err".to_owned(), "demo.out".to_owned()]));
}

#[tokio::test]
async fn ctrl_c_prints_the_summary_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut process = spawn_demo(&dir, &[]);
    let directory = dir.path().join("tidegate-demo-");
    let directory = directory.to_str().unwrap();
    let delivered = |line: &str| line.split("  delivered ").nth(1)?.split_whitespace().next()?.parse::<u64>().ok();
    let is_running = async || process.stdout().lines().filter_map(delivered).any(|count| count > 10).then_some(());
    eventually("the demo delivers messages", is_running).await;
    assert!(find_gateway_process(directory).is_some());
    process.signal("INT");
    let status = process.wait().await;
    let stdout = process.stdout();
    assert!(status.success(), "{status}: {}\n{stdout}", process.stderr());
    for text in ["Stopped early", "Nothing was lost"] {
        assert!(stdout.contains(text), "{text:?} is not in {stdout}");
    }
    assert!(summary_row(&stdout, "delivered")[0] > 0, "{stdout}");
    assert!(find_gateway_process(directory).is_none(), "the demo's gateway is still running");
    assert_eq!(files_in(&dir), BTreeSet::from(["demo.err".to_owned(), "demo.out".to_owned()]));
}

#[tokio::test]
async fn invalid_duration_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    for seconds in ["9", "601", "x"] {
        let mut process = spawn_demo(&dir, &["--seconds", seconds]);
        assert_eq!(process.wait().await.code(), Some(2));
        assert!(process.stderr().contains("--seconds"), "{}", process.stderr());
    }
}
