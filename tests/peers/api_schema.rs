//! schemathesis (PyPI) generates valid and invalid requests from the OpenAPI document, and checks every response
//! against it.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::harness::{ChildProcess, Gateway, PASSWORD, USER, measurement};

/// The number of objects of each kind to create for reading, updating and deleting.
const OBJECTS: usize = 20;
/// The timeout of one run. It is generous, to allow for a busy machine.
const TIMEOUT_SECONDS: u64 = 1_200;

/// Starts a gateway with objects of every kind. Also returns the schemathesis settings that list their ids.
async fn start_with_objects() -> (Gateway, String) {
    let gateway = Gateway::start().await;
    let mut kinds: Vec<(&str, Vec<String>)> = vec![
        ("/inventory/managedObjects", Vec::new()),
        ("/measurement/measurements", Vec::new()),
        ("/event/events", Vec::new()),
        ("/alarm/alarms", Vec::new()),
        ("/devicecontrol/operations", Vec::new()),
        ("/notification2/subscriptions", Vec::new()),
        ("/user/{tenant}/users", Vec::new()),
        ("/tidegate/v1/consumers", Vec::new()),
    ];
    for index in 0..OBJECTS {
        let device = gateway.device(&format!("pump{index}")).await;
        let (first, objects) = (kinds[0].1.first().cloned(), "/inventory/managedObjects");
        if let Some(first) = first {
            let link = json!({"managedObject": {"id": device}});
            for children in ["childDevices", "childAssets", "childAdditions"] {
                gateway.post(&format!("{objects}/{first}/{children}"), &link).await.expect(201);
            }
        }
        kinds[0].1.push(device.clone());
        let mut object = measurement(&device, "t", 1);
        object["text"] = json!("hot");
        object["severity"] = json!("MAJOR");
        object["deviceId"] = json!(device);
        for (path, ids) in &mut kinds[1..5] {
            let created = gateway.post(path, &object).await.expect(201).json();
            ids.push(created["id"].as_str().unwrap().to_owned());
        }
        let filter = json!({"apis": ["*"], "typeFilter": "'t' or 'u'"});
        let request =
            json!({"context": "mo", "source": {"id": device}, "subscription": "Sub", "subscriptionFilter": filter});
        kinds[5].1.push(gateway.subscribe(&request).await["id"].as_str().unwrap().to_owned());
        let user = format!("ann{index}");
        gateway.add_user("edge", &user, "*").await;
        let external = json!({"type": "serial", "externalId": user});
        gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &external).await.expect(201);
        let push = json!({"uri": "https://endpoint.invalid/"});
        let request = json!({"subscription": "Pushed", "subscriber": user, "push": push});
        let created = gateway.post(kinds[7].0, &request).await.expect(201).json();
        kinds[7].1.push(created["id"].as_str().unwrap().to_owned());
        kinds[6].1.push(user);
    }
    // Register a consumer, so that forwarded messages are kept.
    gateway.consumer("Sub", "subA").await.close().await;
    gateway.tenant("quiet").await;
    let settings = settings(&kinds);
    (gateway, settings)
}

fn settings(kinds: &[(&str, Vec<String>)]) -> String {
    let mut settings = r#"
        [generation]
        # Unknown parameters are ignored, except in bulk updates and deletes. Authentication has its own tests.
        allow-extra-parameters = false
        with-security-parameters = false
        database = "none"

        # The default statuses, and 413: a text that is too long for its field can also be too long for a body.
        [checks.negative_data_rejection]
        expected-statuses = [400, 401, 403, 404, 405, 406, 409, 413, 415, 422, 428, 429, "5xx"]

        [parameters]
        "path.tenant" = "edge"
    "#
    .to_owned();
    for name in
        ["path.child", "query.source", "query.deviceId", "body.source.id", "body.deviceId", "body.managedObject.id"]
    {
        settings += &format!("{name:?} = {{ dictionary = \"kind0\", probability = 0.8 }}\n");
    }
    for (index, (_, ids)) in kinds.iter().enumerate() {
        settings += &format!("[dictionaries.kind{index}]\nvalues = {}\n", json!(ids));
    }
    for (index, (path, _)) in kinds.iter().enumerate() {
        settings += &format!(
            "[[operations]]\ninclude-path = \"{path}/{{id}}\"\n\
             parameters.\"path.id\" = {{ dictionary = \"kind{index}\", probability = 0.8 }}\n"
        );
    }
    settings += r#"
        [[operations]]
        include-path-regex = "^/(inventory|identity)/.*/\\{id\\}/[a-zA-Z]+$"
        parameters."path.id" = { dictionary = "kind0", probability = 0.8 }

        [[operations]]
        include-path = "/identity/externalIds/{type}/{externalId}"
        parameters."path.type" = "serial"
        parameters."path.externalId" = { dictionary = "kind6", probability = 0.8 }

        # Use another tenant, because a tiny quota would make other requests fail.
        [[operations]]
        include-path = "/tidegate/v1/tenants/{tenant}/backlog"
        parameters."path.tenant" = "quiet"

        # An unknown consumer.
        [[operations]]
        include-path = "/notification2/unsubscribe"
        checks.not_a_server_error.expected-statuses = ["2xx", "4xx", 500]
    "#;
    let parent = &kinds[0].1[0];
    settings + &format!("[[operations]]\ninclude-path-regex = \"child.$\"\nparameters.\"path.id\" = {parent:?}\n")
}

/// Runs schemathesis once, and asserts that it finds no issues.
async fn run(gateway: &Gateway, settings: &str, name: &str, arguments: &[&str]) {
    let python = std::env::var_os("TIDEGATE_PYTHON").expect("TIDEGATE_PYTHON names a Python that has schemathesis");
    std::fs::write(gateway.path("schemathesis.toml"), settings).unwrap();
    let mut command = Command::new(Path::new(&python).with_file_name("schemathesis"));
    command.args(["--no-color", "--config-file", "schemathesis.toml", "run"]);
    command.args([&format!("http://{}/openapi.json", gateway.addr), "--auth", &format!("{USER}:{PASSWORD}")]);
    command.args(["--seed", "20260301", "-n", "10", "--no-shrink", "--continue-on-failure", "--warnings", "off"]);
    // Path parameters that would select another route are filtered out, so many generated values are discarded.
    command.args(["--suppress-health-check", "filter_too_much"]);
    // The first script upload compiles the interpreter, which is slow in a debug build.
    command.args(["--request-timeout", "120"]);
    // This response never ends.
    command.args(["--exclude-path", "/tidegate/v1/live"]);
    command.args(["--phases", "coverage,fuzzing", "--exclude-checks"]);
    // These checks compare several responses, or depend on rules that a schema cannot express.
    command.arg(
        "positive_data_acceptance,ensure_resource_availability,use_after_free,ignored_auth,object_level_authorization",
    );
    command.args(arguments);
    let hooks = Path::new(repository_root!()).join("tests/peers/schemathesis_hooks.py");
    let hooks = hooks.to_str().unwrap().to_owned();
    let environment = [("NO_PROXY".to_owned(), "*".to_owned()), ("SCHEMATHESIS_HOOKS".to_owned(), hooks)];
    let mut program = ChildProcess::spawn_command(command, &environment, &gateway.path("."), name);
    let ended = async {
        loop {
            if let Some(status) = program.exit_status() {
                return status;
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    let ended = tokio::time::timeout(std::time::Duration::from_secs(TIMEOUT_SECONDS), ended).await;
    let stdout = program.stdout();
    let status = ended.unwrap_or_else(|_| panic!("schemathesis took too long:\n{stdout}"));
    assert!(status.success(), "{status}:\n{stdout}\n{}", program.stderr());
    assert!(stdout.contains("No issues found"), "{stdout}");
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn schemathesis_finds_no_mismatch_with_the_document() {
    let (gateway, settings) = start_with_objects().await;
    // Run deletions last, so that the other requests find their objects.
    run(&gateway, &settings, "others", &["--exclude-method", "DELETE"]).await;
    run(&gateway, &settings, "deletion", &["--include-method", "DELETE"]).await;
    let live: Value = gateway.get("/tenant/currentTenant").await.expect(200).json();
    assert_eq!(live["name"], "edge", "the gateway is still up and the administrator can log in");
}
