//! Takes recipes out of the guide's pages, and runs those that are commands.

use std::fs;
use std::path::Path;
use std::process::Command;

use regex_lite::Regex;

use crate::harness::{ChildProcess, Gateway, PASSWORD, USER, binary};

/// The environment variables from which recipes read [`SECRET`].
pub(super) const SECRET_VARIABLES: [&str; 3] = ["HOOK_AUTHORIZATION", "OFFICE_PASSWORD", "TIDEGATE_WEBHOOK_SECRET"];
pub(super) const SECRET: &str = "a-secret-of-the-whole-site";

/// Code from a page of the guide. Each method panics if the page no longer has the text that it looks for.
pub(super) struct Recipe {
    page: &'static str,
    text: String,
}

impl Recipe {
    /// The first code block that contains `part`.
    pub(super) fn block(page: &'static str, part: &str) -> Self {
        let content = read_page(page);
        let mut blocks = content.split("```").skip(1).step_by(2);
        let block = blocks.find(|block| block.contains(part));
        let block = block.unwrap_or_else(|| panic!("docs/guide/{page} has no code block with {part:?}"));
        let (_language, text) = block.split_once('\n').unwrap();
        Self { page, text: text.replace("\\\n", "") }
    }

    /// The first line of code that contains `part`.
    pub(super) fn line(page: &'static str, part: &str) -> Self {
        let block = Self::block(page, part);
        let line = block.text.lines().find(|line| line.contains(part)).unwrap();
        Self { page, text: line.to_owned() }
    }

    /// The first code in a sentence or table that starts with `start`.
    pub(super) fn inline(page: &'static str, start: &str) -> Self {
        let content = read_page(page);
        let code = content.split('`').find(|code| code.starts_with(start));
        let code = code.unwrap_or_else(|| panic!("docs/guide/{page} has no code that starts with {start:?}"));
        Self { page, text: code.to_owned() }
    }

    pub(super) fn replace(mut self, from: &str, to: &str) -> Self {
        assert!(
            self.text.contains(from),
            "a recipe of docs/guide/{} no longer has {from:?}:\n{}",
            self.page,
            self.text
        );
        self.text = self.text.replace(from, to);
        self
    }

    /// Panics if an example address is left, because the gateway would connect to it.
    pub(super) fn text(&self) -> &str {
        for url in Regex::new(r"://(\S+)").unwrap().captures_iter(&self.text) {
            let is_simulated = url[1].starts_with("127.") || url[1].starts_with("/dev/pts/");
            assert!(is_simulated, "a recipe of docs/guide/{} would reach {}", self.page, &url[1]);
        }
        &self.text
    }

    pub(super) async fn run(&self, gateway: &Gateway, folder: &Path) {
        shell(gateway, folder, self.text()).await;
    }
}

fn read_page(page: &str) -> String {
    let path = format!("{}/docs/guide/{page}", repository_root!());
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Runs commands in `folder` as the gateway's administrator. New users get [`PASSWORD`].
pub(super) async fn shell(gateway: &Gateway, folder: &Path, commands: &str) {
    let url = format!("http://{}", gateway.addr);
    let mut env = vec![("BINARY", binary()), ("TIDEGATE_URL", &url), ("TIDEGATE_USER", USER)];
    env.extend(["TIDEGATE_PASSWORD", "TIDEGATE_NEW_PASSWORD"].map(|name| (name, PASSWORD)));
    env.extend(SECRET_VARIABLES.map(|name| (name, SECRET)));
    let env: Vec<_> = env.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let mut command = Command::new("sh");
    command.args(["-ec", &format!("tidegate() {{ \"$BINARY\" \"$@\"; }}\n{commands}")]);
    let mut process = ChildProcess::spawn_command(command, &env, folder, "shell");
    assert!(process.wait().await.success(), "these commands failed:\n{commands}\n{}", process.stdout());
}
