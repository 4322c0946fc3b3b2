//! Runs `docs/compatibility/cumulocity/uplink-tutorial.md`, and compares what it prints with what the page shows.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::harness::{ChildProcess, binary, loopback, restore_plugin_cache};

const PAGE: &str = include_str!(concat!(repository_root!(), "/docs/compatibility/cumulocity/uplink-tutorial.md"));
/// The reader runs this command once the averages are waiting and a delivery has failed.
const SHOW_OUTPUT: &str = "tidegate output show uplink";

/// The code blocks of `page` in `language`.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    page.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Kills the shell's background jobs, even if the test fails.
struct ProcessGroup(u32);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = Command::new("sh").args(["-c", &format!("kill -KILL -{} 2>&-", self.0)]).status();
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn tutorial_delivers_every_average_across_an_outage() {
    // The page's ports may be taken.
    let host = loopback();
    let listeners = ["8081", "8082", "1884"].map(|port| (port, TcpListener::bind(host).unwrap()));
    let mut page = PAGE.replace("127.0.0.1", &host.ip().to_string());
    for (port, listener) in listeners {
        let free = listener.local_addr().unwrap().port();
        page = page
            .replace(&format!(":{port}"), &format!(":{free}"))
            .replace(&format!("-p {port}"), &format!("-p {free}"));
    }

    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("site.toml"), blocks(&page, "toml").concat()).unwrap();
    symlink(binary(), dir.path().join("tidegate")).unwrap();
    for data in ["box", "cloud"] {
        restore_plugin_cache(&dir.path().join(data));
    }
    let wait_for_failure = format!("until {SHOW_OUTPUT} | grep -i 'connection refused'; do sleep 0.2; done");
    let commands = blocks(&page, "sh").concat().replace(SHOW_OUTPUT, &wait_for_failure);
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("set -e\nPATH=$PWD:$PATH\n{commands}")]).process_group(0);
    let mut shell = ChildProcess::spawn_command(bash, &[], dir.path(), "tutorial");
    let _jobs = ProcessGroup(shell.pid());
    assert!(shell.wait().await.success(), "{}", shell.stdout());

    let printed = shell.stdout();
    let shown = blocks(&page, "").concat();
    let averages: Vec<_> = shown.lines().filter_map(|line| line.strip_prefix("… ")?.strip_suffix(" …")).collect();
    let arrived: Vec<_> = printed.lines().filter(|line| line.contains(super::MESSAGE_MARKER)).collect();
    assert_eq!((averages.len(), arrived.len()), (3, 3), "{printed}");
    for (line, average) in arrived.iter().zip(averages) {
        assert!(line.contains(average), "{average} is not in {line}");
    }
    assert!(printed.contains("box1:device:boiler") && printed.contains("onnection refused"), "{printed}");
}
