//! `tidegate plugin try`, `test` and `check` on local files, without a gateway.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{browser_module, component};

/// A cache directory that keeps the compiled built-in plugins between test runs.
fn cache_directory() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("workbench")
}

/// Runs `tidegate plugin …` in a temporary directory that holds the named component as `mine.wasm`.
fn run_plugin_command(arguments: &[&str], component_name: &str, input: &str) -> (bool, String, String) {
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("mine.wasm"), component(component_name)).unwrap();
    fs::write(directory.path().join("input"), input).unwrap();
    let mut command = Command::new(crate::harness::binary());
    command.arg("plugin").args(arguments).current_dir(&directory).env("XDG_CACHE_HOME", cache_directory());
    command.stdin(fs::File::open(directory.path().join("input")).unwrap());
    run(&mut command)
}

fn run(command: &mut Command) -> (bool, String, String) {
    let Output { status, stdout, stderr } = command.output().unwrap();
    (status.success(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
}

fn json_lines(out: &str) -> Vec<Value> {
    out.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn try_reports_a_verdict_per_input_line() {
    let input =
        "{\"type\":\"1.50\"}\n\n{\"type\":\"u\",\"body\":{\"type\":\"1.50\"}}\n{\"body\":{\"type\":\"1.50\"}}\n";
    let (succeeded, out, error) = run_plugin_command(&["try", "mine.wasm", "--settings", "1.50"], "type-filter", input);
    assert!(succeeded, "{error}");
    let verdicts: Vec<_> =
        json_lines(&out).iter().map(|line| (line["line"].clone(), line["verdict"].clone())).collect();
    assert_eq!(verdicts, [(json!(1), json!("pass")), (json!(3), json!("drop")), (json!(4), json!("pass"))]);
    assert_eq!(error, "1 drop, 0 fault, 2 pass\n");

    let (succeeded, out, _) = run_plugin_command(
        &["try", "mine.wasm", "--settings", r#"["c8y_T"]"#],
        "fragments-to-copy",
        "{\"id\":\"1\",\"c8y_T\":1.50,\"c8y_S\":2}\n",
    );
    assert!(succeeded && out.contains(r#""verdict":"shaped","body":{"#) && out.contains(r#""c8y_T":1.50"#), "{out}");
    assert!(!out.contains("c8y_S"), "{out}");
}

#[test]
fn errors_are_reported_with_their_cause() {
    let (succeeded, out, error) = run_plugin_command(&["try", "mine.wasm"], "type-filter", "{}\n{\"a\":1\n{}\n");
    assert!(!succeeded && error.starts_with("1 drop, 0 fault, 0 pass\ntidegate: line 2: EOF while parsing"), "{error}");
    assert_eq!(json_lines(&out).len(), 1, "{out}");
    let faulty = |name: &str| run_plugin_command(&["try", "mine.wasm"], &format!("faulty/{name}"), &"{}\n".repeat(4));
    let (succeeded, out, error) = faulty("trap-third");
    assert!(!succeeded && error.contains("tidegate: the plugin failed on 1 message"), "{error}");
    assert_eq!(
        json_lines(&out).iter().map(|line| &line["verdict"]).collect::<Vec<_>>(),
        ["pass", "pass", "fault", "pass"]
    );
    let (succeeded, out, error) = faulty("first-alone");
    assert!(!succeeded && error.contains("as one batch: message 2 gives drop"), "{error}");
    assert!(json_lines(&out).iter().all(|line| line["verdict"] == "pass"), "{out}");
    let (succeeded, out, _) = faulty("loop");
    assert!(!succeeded && json_lines(&out).iter().all(|line| line["fault"]["kind"] == "deadline"), "{out}");
    for (arguments, component, text) in [
        (
            &["check", "mine.wasm"][..],
            "faulty/loop-start",
            "settings: configure failed with these settings: the plugin exceeded its time limit",
        ),
        (&["try", "mine.wasm"], "fragments-to-copy", "settings: fragmentsToCopy: an array of names is expected"),
        (
            &["try", "mine.wasm", "--settings", "{\"a\": 1,\n limit: 2}"],
            "type-filter",
            "for '--settings <JSON>': key must be a string at line 2 column 2",
        ),
        (&["try", "mine.wasm", "--world", "transform"], "type-filter", "the component is of the kind 'filter'"),
        (&["try", "input"], "type-filter", "The plugin cannot be used: it is not a WebAssembly component"),
        (&["try", "none.wasm"], "type-filter", "cannot read none.wasm"),
        (&["try", "none", "--world", "filter"], "type-filter", "there is no file 'none', and no plugin of that name"),
        (&["try", "hot.ts"], "type-filter", "hot.ts is TypeScript: build it first"),
        (&["check", "hot.cjs"], "type-filter", "hot.cjs is a CommonJS module"),
        (&["test", "mine.wasm"], "type-filter", "cannot read tests.jsonl"),
        (&["test", "mine.wasm", "input"], "type-filter", "input has no line with the field `expect`"),
        (&["try", "mine.wasm", "--table", "limits"], "type-filter", "expected NAME=FILE"),
        (&["try", "mine.wasm", "--table", "limits=none.csv"], "type-filter", "cannot read none.csv"),
        (&["check", "script.js"], "type-filter", "cannot read script.js"),
        (
            &["try", "mine.wasm", "--subscription", "7"],
            "type-filter",
            "are for plugins of the gateway: upload the file",
        ),
        (&["check", "mine.wasm", "--settings", "{}"], "fragments-to-copy", "settings: fragmentsToCopy: "),
    ] {
        let (succeeded, _, error) = run_plugin_command(arguments, component, "{}\n");
        assert!(!succeeded && error.contains(text), "{arguments:?}: {error}");
    }
    let for_browsers = String::from_utf8(browser_module()).unwrap();
    let (succeeded, _, error) = run_plugin_command(&["try", "input"], "type-filter", &for_browsers);
    assert!(!succeeded && error.contains("give that crate 'default-features = false' in Cargo.toml"), "{error}");
}

#[test]
fn check_validates_like_an_upload() {
    let (succeeded, out, error) = run_plugin_command(&["check", "mine.wasm", "--json"], "type-filter", "");
    assert!(succeeded, "{error}");
    let found: Value = serde_json::from_str(&out).unwrap();
    for (name, value) in [
        ("world", json!("filter")),
        ("language", json!("wasm")),
        ("size", json!(component("type-filter").len())),
        ("interest", json!({"meta": ["api", "type"], "body": "none", "pointers": [], "keepsState": false})),
    ] {
        assert_eq!(found[name], value, "{name}");
    }
    assert!(
        found["imports"].as_array().unwrap().iter().all(|name| name.as_str().unwrap().starts_with("tidegate:plugin/"))
    );
    let (succeeded, out, _) = run_plugin_command(&["check", "mine.wasm"], "fragments-to-copy", "");
    assert!(succeeded && out.contains("world: transform\n"), "{out}");
    assert!(out.contains("configure: fragmentsToCopy: an array of names is expected\n"), "{out}");
    // The limits come from a gateway configuration file.
    let directory = TempDir::new().unwrap();
    let config = directory.path().join("config.toml");
    fs::write(&config, "[plugins]\nmax_bytes = 65536\n").unwrap();
    let (succeeded, _, error) = run_plugin_command(
        &["check", "input", "--config", config.to_str().unwrap()],
        "type-filter",
        &"x".repeat(65_537),
    );
    assert!(!succeeded && error.contains("it is longer than 65536 bytes (plugins.max_bytes)"), "{error}");
}

#[test]
fn script_is_tried_from_its_source_file() {
    let script = |text: &str, input: &str| {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("hot.js"), text).unwrap();
        fs::write(directory.path().join("input"), input).unwrap();
        let mut command = Command::new(crate::harness::binary());
        command.args(["plugin", "try", "hot.js", "--settings", r#"{"limit":20}"#]);
        if !text.contains("function filter(") {
            command.args(["--world", "filter"]);
        }
        command.current_dir(&directory).env("XDG_CACHE_HOME", cache_directory());
        run(command.stdin(fs::File::open(directory.path().join("input")).unwrap()))
    };
    let (succeeded, out, error) = script(
        "export default function filter(message, settings) {\n  console.log('hot?');\n  return message.body.t > \
         settings.limit;\n}\n",
        "{\"body\":{\"t\":20.5}}\n{\"body\":{\"t\":19.5}}\n",
    );
    assert!(succeeded, "{error}");
    assert_eq!(json_lines(&out).iter().map(|line| &line["verdict"]).collect::<Vec<_>>(), ["pass", "drop"]);
    assert_eq!(json_lines(&out)[0]["log"], json!([{"level": "info", "text": "hot?"}]));
    // Plain values become a reading, whatever words the script has.
    for comment in ["", "// nobody\n"] {
        let text = format!("{comment}export default (message, settings) => message.values.t > settings.limit;");
        let (succeeded, out, error) = script(&text, "{\"t\":20.5}\n{\"t\":19.5}\n");
        assert!(succeeded && error == "1 drop, 0 fault, 1 pass\n", "{text}: {out}{error}");
    }
    let (succeeded, out, _) = script("(message) => message.body.t.u.v > 1", "{\"t\":{}}\n");
    assert!(!succeeded && json_lines(&out)[0]["fault"]["kind"] == "refused", "{out}");
    let (succeeded, out, error) = script("(message) => {\n  return (;\n}", "{}\n");
    assert!(!succeeded && out.is_empty() && error.contains("The plugin cannot be used: "), "{error}");
}

#[test]
fn test_prints_each_difference_and_keeps_state() {
    let tests = r#"{"temperature": 20, "expect": "pass"}
{"temperature": 20.5, "expect": "drop"}
{"device": "other", "temperature": 20.5, "expect": "pass"}
"#;
    let settings = r#"{"value": "temperature", "band": 1}"#;
    let test =
        |input: &str| run_plugin_command(&["test", "deadband", "input", "--settings", settings], "type-filter", input);
    let (succeeded, out, error) = test(tests);
    assert!(succeeded && out == "3 passed, 0 failed\n", "{out}{error}");
    let (succeeded, out, error) = test(&tests.replace("drop", "pass"));
    assert_eq!(out, "input, line 2:\n  expected \"pass\", got \"drop\"\n2 passed, 1 failed\n");
    assert!(!succeeded && error.contains("1 of 3 tests failed"), "{error}");
    let (succeeded, _, error) = test(r#"{"temperature": 20, "expect": true}"#);
    assert!(!succeeded && error.contains("line 1: expect: must be \"pass\", \"drop\" or"), "{error}");
}

#[test]
fn script_sees_plain_values_device_details_and_tables() {
    let script = r#"import { lookup } from "tidegate";
export default function transform({ externalId, sourceName, area, attributes, values, units }) {
  const row = lookup("owners", externalId);
  if (row === undefined) throw new Error(`${externalId} has no owner`);
  return { sourceName, area, floor: attributes.floor, owner: row.owner, text: `${values.t} ${units.t}` };
}
"#;
    let tests = [
        json!({
            "device": "boiler", "name": "Boiler", "area": "cellar", "attributes": {"floor": -1},
            "values": {"t": 38.5}, "units": {"t": "C"},
            "expect": {"sourceName": "Boiler", "area": "cellar", "floor": -1, "owner": "ann", "text": "38.5 C"},
        }),
        json!({"externalId": "boiler", "api": "events", "body": {"text": "on"}, "expect": {"area": "cellar"}}),
        json!({"device": "pump", "t": 1, "expect": {"fault": "pump has no owner"}}),
    ];
    let directory = TempDir::new().unwrap();
    fs::write(directory.path().join("owner.mjs"), script).unwrap();
    fs::write(directory.path().join("owners.csv"), "device,owner\nboiler,ann\n").unwrap();
    fs::write(directory.path().join("tests.jsonl"), tests.map(|line| line.to_string()).join("\n")).unwrap();
    let mut command = Command::new(crate::harness::binary());
    command.args(["plugin", "test", "owner.mjs", "--table", "owners=owners.csv"]);
    let (succeeded, out, error) = run(command.current_dir(&directory).env("XDG_CACHE_HOME", cache_directory()));
    assert!(succeeded && out == "3 passed, 0 failed\n", "{out}{error}");
}
