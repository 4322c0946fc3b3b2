//! Builds the projects that `tidegate plugin new` creates with the commands in their READMEs, then uploads and uses the
//! plugins. `plugins/decoder_rollout.rs` covers the decoder and the processor in JavaScript.

use std::env;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{ChildProcess, Gateway, MockEndpoint, TIME, binary, measurement_subscription};

const WASM: &str = "application/wasm";

/// Environment for Debian's rustc, on machines where it is the compiler that supports the target. It must build std
/// itself, and it ships no linker.
const DEBIAN_RUSTC_ENV: [(&str, &str); 4] = [
    ("RUSTC", "/usr/bin/rustc"),
    ("RUSTC_BOOTSTRAP", "1"),
    ("CARGO_UNSTABLE_BUILD_STD", "std,panic_abort"),
    ("CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_RUSTFLAGS", "-Clink-arg=--wasm-ld-path=/usr/bin/wasm-ld-22"),
];
const DEBIAN_STD_SOURCE: &str = "/usr/lib/rustlib/src/rust";

/// A generated plugin project in a temporary directory.
struct PluginProject {
    name: String,
    directory: TempDir,
}

impl PluginProject {
    async fn new(language: &str, world: &str) -> Self {
        let (directory, name) = (tempfile::tempdir().unwrap(), format!("my-{world}"));
        let arguments = ["plugin", "new", "--lang", language, "--world", world, &name];
        let mut program = ChildProcess::spawn(&arguments, &[], directory.path(), "new");
        assert!(program.wait().await.success(), "{}", program.stderr());
        Self { name, directory }
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join(&self.name)
    }

    /// Runs the indented commands that follow `heading` in the project's README.
    fn run(&self, heading: &str, env: &[(&str, &str)]) {
        let readme = fs::read_to_string(self.path().join("README.md")).unwrap();
        let below = readme.lines().skip_while(|line| !line.starts_with(heading)).skip(2);
        let commands: Vec<_> = below.map_while(|line| line.strip_prefix("    ")).collect();
        assert!(!commands.is_empty(), "{readme}");
        let python = PathBuf::from(env::var_os("TIDEGATE_PYTHON").expect("TIDEGATE_PYTHON names a Python"));
        let path = env::var_os("PATH").unwrap();
        let gateway = PathBuf::from(binary());
        let tools = [&gateway, &python].map(|program| program.parent().unwrap().to_owned());
        let path = env::join_paths(tools.into_iter().chain(env::split_paths(&path))).unwrap();
        let mut command = Command::new("sh");
        command.args(["-ec", &commands.join("\n")]).current_dir(self.path());
        // `.ci/run` sets clippy as the compiler wrapper for the gateway, and clippy does not support this target.
        command.env_remove("RUSTC_WORKSPACE_WRAPPER");
        // `plugins/local_commands.rs` has already compiled the JavaScript engine into this cache.
        command.env("XDG_CACHE_HOME", concat!(env!("CARGO_TARGET_TMPDIR"), "/workbench"));
        command.env("PATH", path).envs(env.iter().copied());
        let output = command.output().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{commands:?}: {}", String::from_utf8_lossy(&printed));
    }

    /// Reads the script, or the bundle of a TypeScript project.
    fn script(&self) -> Vec<u8> {
        fs::read(self.path().join(format!("{}.js", self.name))).unwrap()
    }

    /// Reads the component at `path` in the project.
    fn component(&self, path: &str) -> Vec<u8> {
        let component = fs::read(self.path().join(path)).unwrap();
        // The version field of the header distinguishes a component from a core module, which has version 1.
        assert_eq!(component[..8], *b"\0asm\x0d\0\x01\0", "{path} is not a component");
        component
    }
}

/// Uploads a filter and a transform, uses both in a subscription, and checks the delivered messages.
async fn assert_plugins_work(media_type: &str, filter: Vec<u8>, transform: Vec<u8>) {
    // The default limits, except for extra time for a debug build to compile.
    let limits = "[plugins]\ncompile_seconds = 600\n";
    let gateway = Gateway::with_config(limits).await;
    let device = gateway.device("boiler").await;
    for (world, body) in [("filter", filter), ("transform", transform)] {
        let world = if media_type == WASM { format!("my-{world}") } else { format!("my-{world}&world={world}") };
        let upload = gateway.call("POST", &format!("/tidegate/v1/plugins?name={world}")).body(media_type, body);
        // `send` avoids the usual request timeout, because compiling an interpreter takes longer.
        upload.send().await.unwrap().expect(201);
    }
    let mut subscription = measurement_subscription("Templates", &device);
    subscription["tidegate"] = json!({
        "filters": [{"plugin": "my-filter", "settings": {"limit": 20}}],
        "transforms": [{"plugin": "my-transform", "settings": {"offset": -0.5}}],
    });
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Templates", "me").await;
    for degrees in [20.5, 19.5, 21.0] {
        let series = json!({"temperature": {"value": degrees, "unit": "C"}});
        let measurement = json!({"source": {"id": device}, "type": "t", "time": TIME, "temperature": series});
        gateway.post_measurement(&measurement).await.expect(201);
    }
    for degrees in [20.0, 20.5] {
        let body = consumer.receive().await.json();
        // JavaScript writes 20.0 as 20.
        assert_eq!(body["temperature"]["temperature"]["value"].as_f64(), Some(degrees));
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn rust_template_works() {
    // The projects share a target directory, so that std is built only once.
    let target = concat!(env!("CARGO_TARGET_TMPDIR"), "/rust-template");
    let mut env = vec![("CARGO_TARGET_DIR", target)];
    if Path::new(DEBIAN_STD_SOURCE).exists() {
        env.extend(DEBIAN_RUSTC_ENV);
    }
    let build = async |world| {
        let project = PluginProject::new("rust", world).await;
        project.run("Build:", &env);
        project.component(&format!("{target}/wasm32-unknown-unknown/release/plugin.wasm"))
    };
    assert_plugins_work(WASM, build("filter").await, build("transform").await).await;
    let gateway =
        Gateway::with_config("[push]\nallowed_networks = \"127.0.0.0/8\"\n[plugins]\ncompile_seconds = 600\n").await;
    for world in ["metadata", "decoder", "processor", "rule"] {
        let upload = gateway.call("POST", &format!("/tidegate/v1/plugins?name=my-{world}"));
        upload.body(WASM, build(world).await).send().await.unwrap().expect(201);
    }
    assert_metadata_plugin_works(&gateway).await;
    let webhook = |settings: Value| json!({"webhook": {}, "decoder": {"plugin": "my-decoder", "settings": settings}});
    let path = "/tidegate/v1/inputs/hook";
    gateway.put(path, &webhook(json!({"sendCommands": true}))).await.expect_error(422, "has commands");
    gateway.put(path, &webhook(json!({}))).await.expect(201);
    let decoded =
        try_on_samples(&gateway, "decoder", &["--filter", "sensors/+", "--settings", r#"{"unit": "C"}"#]).await;
    assert_eq!(decoded[0]["objects"][0]["externalId"], "hall", "{decoded:?}");
    let processed = try_on_samples(&gateway, "processor", &["--settings", r#"{"limit": 20}"#]).await;
    let mean = &processed[3]["messages"][0]["body"]["temperature"]["mean"]["value"];
    assert_eq!(mean.as_f64(), Some(21.0), "{processed:?}");
}

/// Tries the uploaded plugin of this world on the samples of its template, and returns the results.
async fn try_on_samples(gateway: &Gateway, world: &str, options: &[&str]) -> Vec<Value> {
    let project = PluginProject::new("rust", world).await;
    let samples = fs::read_to_string(project.path().join("messages.jsonl")).unwrap();
    let (succeeded, out, error) = gateway.run(&[&["plugin", "try", &project.name], options].concat(), &samples);
    assert!(succeeded, "{out}{error}");
    out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Checks that the header of the uploaded metadata plugin is sent with a notification.
async fn assert_metadata_plugin_works(gateway: &Gateway) {
    let mut endpoint = MockEndpoint::start().await;
    let subscription = json!({
        "type": "Subscription", "entities": [{"type": "Room"}], "notification": {"endpoint": {"uri": endpoint.url("/")}},
        "tidegate": {"metadata": {"plugin": "my-metadata", "settings": {"site": "Lyon"}}},
    });
    gateway.post("/ngsi-ld/v1/subscriptions", &subscription).await.expect(201);
    gateway.post("/ngsi-ld/v1/entities", &json!({"id": "urn:ngsi-ld:Room:1", "type": "Room"})).await.expect(201);
    assert_eq!(endpoint.next().await.headers["site"], "Lyon");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn c_template_works() {
    assert_plugins_work(WASM, build_component("c", "filter").await, build_component("c", "transform").await).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn python_template_works() {
    assert_plugins_work(WASM, build_component("python", "filter").await, build_component("python", "transform").await)
        .await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn javascript_template_works() {
    let source = async |world| {
        let project = PluginProject::new("js", world).await;
        project.run("Test it", &[]);
        project.script()
    };
    assert_plugins_work("text/javascript", source("filter").await, source("transform").await).await;
    for world in ["processor", "decoder"] {
        PluginProject::new("js", world).await.run("Test it", &[]);
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn typescript_template_works() {
    let filter = PluginProject::new("ts", "filter").await;
    filter.run("Install the tools:", &[("npm_config_prefer_offline", "true"), ("npm_config_audit", "false")]);
    filter.run("Test it", &[]);
    // All projects have the same tools, so they are installed only once.
    let build = async |world| {
        let project = PluginProject::new("ts", world).await;
        symlink(filter.path().join("node_modules"), project.path().join("node_modules")).unwrap();
        project.run("Test it", &[]);
        project.script()
    };
    build("processor").await;
    build("decoder").await;
    assert_plugins_work("text/javascript", filter.script(), build("transform").await).await;
}

/// Creates and builds a project whose build puts the component in the project directory, and returns the component.
async fn build_component(language: &str, world: &str) -> Vec<u8> {
    let project = PluginProject::new(language, world).await;
    project.run("Build:", &[]);
    // Compiling Python's interpreter a second time would take minutes in a debug build.
    if language != "python" {
        project.run("Test it", &[]);
    }
    project.component(&format!("{}.wasm", project.name))
}
