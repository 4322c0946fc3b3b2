//! The commands `output`, `apply`, `export` and `serve --site` (`docs/reference/commands.md`).
//!
//! The commands block their thread, so the mock endpoints need a multi-threaded runtime.

mod held;
mod own_queue;
mod states;
mod tags;

use std::fs;
use std::process::Output;

use serde_json::{Value, json};

use crate::harness::{
    ChildProcess, Gateway, MockEndpoint, MockReply, ReceivedPush, TestCa, basic_auth, eventually,
    measurement_subscription, value_of,
};

const CONFIG: &str = "[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1";
const SECRET: &str = "s3cret value";

/// Runs a command whose arguments have no spaces. Returns its exit code, and its stdout followed by its stderr.
fn run(gateway: &Gateway, line: &str) -> (i32, String) {
    let mut command = gateway.cli_command(&line.split_whitespace().collect::<Vec<_>>(), "");
    command.envs([("TIDEGATE_OUTPUT_PASSWORD", SECRET), ("SITE_SECRET", SECRET)]);
    let Output { status, stdout, stderr } = command.output().unwrap();
    let printed = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert!(!printed.contains(SECRET) && !printed.contains(['\u{1b}', '\u{202e}']), "{line}: {printed:?}");
    (status.code().unwrap(), printed)
}

/// Asserts a command's exit code, and that it prints each of `texts`.
#[track_caller]
fn expect(gateway: &Gateway, line: &str, code: i32, texts: &[&str]) -> String {
    let (actual_code, printed) = run(gateway, line);
    assert!(actual_code == code && texts.iter().all(|text| printed.contains(text)), "{line}: {actual_code}\n{printed}");
    printed
}

#[track_caller]
fn json_of(gateway: &Gateway, line: &str) -> Value {
    serde_json::from_str(&expect(gateway, &format!("{line} --json"), 0, &[])).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn outputs_and_dead_letters_are_managed_by_name() {
    let ca = TestCa::new();
    let (gateway, mut endpoint) = tokio::join!(Gateway::with_config(CONFIG), MockEndpoint::start_tls(ca.acceptor()));
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("pumps", &device)).await;
    fs::write(gateway.path("token"), "\u{feff}Token abc\r\n").unwrap();
    fs::copy(ca.file("ca.pem"), gateway.path("ca.pem")).unwrap();
    let uri = endpoint.url("/in");

    expect(&gateway, "output list", 0, &["there are no outputs"]);
    expect(&gateway, &format!("output create hook --uri {uri}"), 1, &["--subscription is required"]);
    expect(&gateway, "output create hook --subscription pumps", 1, &["--uri is required"]);
    let create = format!("output create hook --subscription pumps --uri {uri} --format raw --disabled --tls-ca ca.pem");
    expect(&gateway, &format!("{create} --tls-key missing.pem"), 1, &["cannot read missing.pem"]);
    let secrets = "--endpoint-user box --header-file X-Token=token --header-env X-Key=SITE_SECRET";
    assert_eq!(expect(&gateway, &format!("{create} {secrets}"), 0, &[]), "created the output hook\n");
    expect(&gateway, &create, 1, &["the output hook already exists"]);
    gateway.measure(&device, "t", 1).await;
    let shown = ["state: paused", "push.password: ***", "push.tls.ca: PEM text of", "waitingMessages: 1"];
    expect(&gateway, "output show hook", 0, &shown);

    expect(&gateway, "output test hook", 0, &["was delivered"]);
    assert_eq!(endpoint.next().await.json()["type"], "tidegate_Test");
    endpoint.script([MockReply::Status(401)]);
    expect(&gateway, "output test hook", 1, &["was not delivered", "401"]);
    endpoint.next().await;

    // An update keeps the other fields, the secrets and the waiting message.
    let update = format!(r#"output update hook --uri {uri}/2 --options {{"headers":{{"X-Key":null}}}}"#);
    expect(&gateway, &update, 0, &["updated the output hook"]);
    expect(&gateway, "output enable hook", 0, &["resumed the output hook"]);
    let pushed = endpoint.next().await;
    assert_eq!((&*pushed.path, value_of(&pushed.json()), pushed.header("x-token")), ("/in/2", 1, "Token abc"));
    assert_eq!(pushed.header("authorization"), basic_auth("box", SECRET).1);
    assert!(!pushed.headers.contains_key("x-key"));

    // A second output of the same name, on a misspelled topic.
    let create = format!("output create hook --subscription pmups --uri mqtt://{}/in", endpoint.addr);
    expect(&gateway, &create, 0, &["no subscription feeds the queue pmups"]);
    expect(&gateway, "output delete hook", 1, &["several outputs are named hook", "reads pmups"]);
    expect(&gateway, &format!("output update hook --subscription pmups --uri {uri}"), 0, &[]);
    let other = json_of(&gateway, "output disable hook --subscription pmups");
    assert_eq!((&other["subscription"], &other["paused"]), (&json!("pmups"), &json!(true)));
    expect(&gateway, &format!("output delete {}", other["id"].as_str().unwrap()), 0, &["deleted the output hook"]);
    expect(&gateway, "output show hook --subscription pmups", 1, &["there is no output hook of the queue pmups"]);

    endpoint.set_default(MockReply::Status(400));
    for value in 2..=6 {
        gateway.measure(&device, "t\u{202e}", value).await;
    }
    let ids: Vec<_> = endpoint.take(5).await.iter().map(ReceivedPush::message_id).collect();
    gateway.wait_for_backlog("pumps", "hook", 0).await;
    let row = eventually("five dead letters are listed", async || {
        Some(expect(&gateway, "output list", 0, &[])).filter(|table| table.ends_with(" 5\n"))
    })
    .await;
    assert!(row.contains("hook") && row.contains("raw"), "{row}");
    let texts = [&*format!("message {}: ", ids[0]), "400", "t\\u202e", "the oldest 2 of 5 dead letters"];
    assert_eq!(expect(&gateway, "output dead-letters hook --limit 2", 0, &texts).matches("  body: {").count(), 2);

    expect(&gateway, &format!("output discard hook {}", ids[0]), 0, &["1 discarded"]);
    expect(&gateway, &format!("output retry hook {}", ids[0]), 1, &["there is no such dead letter"]);
    endpoint.script([204, 400, 204, 400].map(MockReply::Status));
    let progress = format!("[3/4] message {}: delivered", ids[3]);
    expect(&gateway, "output retry hook", 1, &[&progress, "2 delivered, 2 not delivered"]);
    assert_eq!(endpoint.take(4).await.iter().map(|pushed| value_of(&pushed.json())).collect::<Vec<_>>(), [3, 4, 5, 6]);
    endpoint.set_default(MockReply::Status(204));
    let retried = json_of(&gateway, &format!("output retry hook {}", ids[4]));
    assert_eq!(retried, json!({"results": [{"messageId": ids[4].to_string(), "delivered": true}]}));
    expect(&gateway, "output discard hook", 0, &["1 discarded"]);
    expect(&gateway, "output dead-letters hook", 0, &["there are no dead letters"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn site_file_is_applied_at_startup_and_by_command_and_exported() {
    let mut endpoint = MockEndpoint::start().await;
    let folder = tempfile::tempdir().unwrap();
    let (file, uri) = (folder.path().join("site.toml"), endpoint.url("/in"));
    let site = format!(
        r#"[subscriptions.cloud]
apis = ["measurements"]
[outputs.hook]
subscription = "cloud"
uri = "{uri}"
user = {{ file = "user.txt" }}
password = {{ env = "SITE_SECRET" }}
"#
    );
    fs::write(&file, &site).unwrap();
    fs::write(folder.path().join("user.txt"), "box\r\n").unwrap();
    let builder = Gateway::builder().config(CONFIG).env("SITE_SECRET", SECRET);
    let mut gateway = builder.env("TIDEGATE_SITE", file.to_str().unwrap()).start().await;
    gateway.measure(&gateway.device("pump").await, "t", 1).await;
    assert_eq!(endpoint.next().await.header("authorization"), basic_auth("box", SECRET).1);
    assert!(gateway.stderr().contains("create output hook") && !gateway.stderr().contains(SECRET));

    let apply = format!("apply {}", file.display());
    fs::write(&file, format!("\u{feff}{}", site.replace('\n', "\r\n"))).unwrap();
    assert_eq!(expect(&gateway, &apply, 0, &[]), "no changes, 2 unchanged\n");

    // One run reports the command's errors and the gateway's, and applies nothing.
    let invalid = site.replace("measurements", "readings");
    fs::write(&file, format!("{}[topics.cloud]\nttlSeconds = 60", invalid.replace("SITE_SECRET", "UNSET"))).unwrap();
    let errors = ["site.toml:2: subscriptions.cloud.apis", "site.toml:7: outputs.hook.password: the environment"];
    expect(&gateway, &apply, 1, &[errors[0], errors[1], "has 2 errors; nothing was changed"]);
    fs::write(&file, site.replace("user.txt", "missing.txt")).unwrap();
    expect(&gateway, &apply, 1, &["site.toml:6: outputs.hook.user: cannot read", "has 1 error"]);
    assert_eq!(json_of(&gateway, "output show hook")["push"]["user"], "box");

    let script = "export default () => true;\n";
    fs::write(folder.path().join("keep.js"), script).unwrap();
    let changed = format!("{}[plugins.keep]\nfile = 'keep.js'\nworld = 'filter'", site.replace("/in", "/other"));
    fs::write(&file, changed).unwrap();
    expect(&gateway, &format!("output create extra --subscription cloud --uri {uri}"), 0, &[]);
    let changes = ["create plugin keep", "update output hook: uri"];
    let kept = "kept without --prune: output extra";
    expect(&gateway, &format!("{apply} --dry-run"), 0, &[changes[0], changes[1], kept, "dry run: 2 changes"]);
    expect(&gateway, &format!("{apply} --prune"), 0, &[changes[0], changes[1], "delete output extra", "3 changes"]);
    let empty = file.with_file_name("empty.toml");
    fs::write(&empty, "").unwrap();
    expect(&gateway, &format!("apply {} --prune", empty.display()), 1, &["would delete everything"]);

    let notices = ["[outputs.hook]", "which only --output FILE writes: keep.js", "set these environment variables"];
    let printed = expect(&gateway, "export", 0, &notices);
    expect(&gateway, "export --output copy/site.toml", 0, &["wrote copy/keep.js"]);
    let exported = fs::read_to_string(gateway.path("copy/site.toml")).unwrap();
    assert!(printed.starts_with(&exported) && exported.contains("[outputs.hook.password]\nenv = "), "{exported}");
    fs::write(gateway.path("copy/keep.js"), "edited").unwrap();
    expect(&gateway, "export --output copy/site.toml", 1, &["copy/keep.js exists with other content", "--force"]);
    expect(&gateway, "export --output copy/site.toml --force", 0, &[]);
    assert_eq!(fs::read_to_string(gateway.path("copy/keep.js")).unwrap(), script);
    let variable = exported.lines().find_map(|line| line.strip_prefix("#   ")).unwrap();
    let applied = gateway.cli_command(&["apply", "copy/site.toml"], "").env(variable, SECRET).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&applied.stdout), "no changes, 3 unchanged\n", "{applied:?}");

    // An invalid file stops a first start, and with `stop` any other. The command checks it before it creates any data.
    fs::write(&file, invalid).unwrap();
    expect(&gateway, "serve --data unused --http 127.0.0.1:0 --mqtt off --site copy/site.toml", 1, &["is not set"]);
    assert!(!gateway.path("unused").exists());
    gateway.stop().await;
    let arguments = [gateway.serve_arguments(), vec!["--site".to_owned(), file.display().to_string()]].concat();
    let environment = [("SITE_SECRET", SECRET), ("TIDEGATE_STARTUP__ON_SITE_ERROR", "stop")];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut process = ChildProcess::spawn(&arguments, &environment, folder.path(), "invalid");
    assert_eq!(process.wait().await.code(), Some(1));
    assert!(process.stderr().contains(errors[0]) && !gateway.path("ready.json").exists(), "{}", process.stderr());
}
