//! Shows that a feature needs nothing outside its own folder but a place in the list.
#![allow(clippy::unwrap_used, reason = "tests")]

mod pumps;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread::{self, sleep};
use std::time::Duration;
use std::{fs, process};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args as _, Command, FromArgMatches as _};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tidegate_feature::Features;
use tidegate_plugin::loading::compiler::Compiler;

use crate::cli::serve::{Program, ServeArgs, run_program};
use crate::features::FEATURES;

struct Client {
    address: String,
    login: String,
}

impl Client {
    fn request(&self, method: &str, path: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let Self { address, login } = self;
        let headers = format!("Host: {address}\r\nAuthorization: Basic {login}\r\nContent-Length: {}", body.len());
        write!(stream, "{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.request("GET", path, "")).unwrap()
    }

    fn apply(&self, query: &str, site: &Value) -> Value {
        serde_json::from_str(&self.request("PUT", &format!("/tidegate/v1/site{query}"), &site.to_string())).unwrap()
    }
}

#[test]
fn a_feature_brings_its_route_section_problem_and_metric() {
    let features = Features([FEATURES.0, &[&pumps::PumpsFeature]].concat().leak());

    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    let arguments = ["serve", "--http", "127.0.0.1:0", "--mqtt", "off"].map(str::to_owned).into_iter();
    let files = ["data", "ready-file", "login-file"].map(|name| format!("--{name}={}", path(name)));
    let matches = ServeArgs::augment_args(Command::new("serve")).get_matches_from(arguments.chain(files));
    let args = ServeArgs::from_arg_matches(&matches).unwrap();
    let gateway = thread::spawn(move || run_program(args, Program { features, compiler: Compiler::InProcess }));
    let ready = loop {
        if let Ok(text) = fs::read_to_string(path("ready-file")) {
            break serde_json::from_str::<Value>(&text).unwrap();
        }
        assert!(!gateway.is_finished(), "{:?}", gateway.join());
        sleep(Duration::from_millis(20));
    };
    let login = fs::read_to_string(path("login-file")).unwrap();
    let password = login.lines().find_map(|line| line.split_once("TIDEGATE_PASSWORD=")).unwrap().1;
    let client = Client {
        address: ready["http"].as_str().unwrap().to_owned(),
        login: STANDARD.encode(format!("admin:{password}")),
    };

    let refused = client.apply("", &json!({"pumps": {"north": {"dry": 1}}}));
    assert_eq!(refused["errors"], json!([{"path": ["pumps", "north", "dry"], "message": "must be true or false"}]));
    let site = json!({"pumps": {"north": {"dry": true}, "south": {"dry": false}}});
    assert_eq!(client.apply("", &site)["changes"][0]["kind"], "pump");
    assert_eq!(client.get("/tidegate/v1/site"), site);
    assert_eq!(client.get("/pumps"), json!(["north", "south"]));

    let status = client.get("/tidegate/v1/status");
    let part = status["parts"].as_array().unwrap().iter().find(|part| part["part"] == "pumps").unwrap();
    assert_eq!((&part["summary"], &part["remedy"]), (&json!("A pump is failing."), &json!("Open the valve.")));
    let metrics = client.request("GET", "/metrics", "");
    assert!(
        metrics.contains("# HELP tidegate_pumps The pumps.\n") && metrics.contains("\ntidegate_pumps 2\n"),
        "{metrics}"
    );

    client.apply("?prune=true", &json!({"pumps": {"south": {}}}));
    assert_eq!(client.get("/pumps"), json!(["south"]));

    kill(Pid::from_raw(process::id().cast_signed()), Signal::SIGTERM).unwrap();
    gateway.join().unwrap().unwrap();
}
