//! Defining and inspecting inputs with `connect`, `poll` and `host`: the API, the command line and the site file.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};

use super::{ModbusMock, PseudoTerminal};
use crate::devices::inputs::{create_input, input_status, put_input, wait_for_measurements, with_fields};
use crate::harness::{Gateway, MockEndpoint, PASSWORD, eventually};

const CELLAR: &str = "/tidegate/v1/inputs/cellar";
const SITE: &str = "/tidegate/v1/site";
const ALLOW_LOOPBACK: &str = "[push]\nallowed_networks = [\"127.0.0.0/8\"]";
/// As Excel saves it in Germany: Windows-1252, semicolons and decimal commas.
const MAP: &[u8] = b"Name;Table;Address;Type;Scale;Unit\r\nflow;input;0x34;u16;0,1;\xb0C\r\n";

fn modbus_input(address: &str) -> Value {
    json!({"connect": address, "driver": {"plugin": "modbus"}})
}

/// Runs `tidegate` while the mocks keep answering. Returns its standard output, or its standard error if it fails.
pub(super) async fn run(gateway: &Gateway, line: &str, env: &[(&str, &str)]) -> Result<String, String> {
    let mut command = gateway.cli_command(&line.split(' ').collect::<Vec<_>>(), "");
    command.envs(env.iter().copied());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

async fn assert_prints(gateway: &Gateway, line: &str, expected: &str) {
    let printed = run(gateway, line, &[]).await.unwrap();
    let words: Vec<_> = printed.split_whitespace().collect();
    assert!(words.join(" ").contains(expected), "{line}: {printed}");
}

async fn assert_fails(gateway: &Gateway, line: &str, expected: &str) {
    let error = run(gateway, line, &[]).await.unwrap_err();
    assert!(error.contains(expected), "{line}: {error}");
}

#[tokio::test]
async fn only_an_operator_defines_a_driver_and_mistakes_name_their_field() {
    let (gateway, mock) = tokio::join!(Gateway::start(), ModbusMock::start());
    let cellar = modbus_input(&mock.url());
    for (fields, error) in [
        (json!({"connect": "tcp://127.0.0.1"}), "connect: needs a port"),
        (json!({"driver": {"plugin": "json"}}), "driver.plugin: 'json' is a decoder"),
        (json!({"driver": {"plugin": "modbus", "settings": {"seconds": -1}}}), "driver.settings: "),
    ] {
        put_input(&gateway, "cellar", &with_fields(cellar.clone(), &fields)).await.expect_error(422, error);
    }
    let created = create_input(&gateway, "cellar", &cellar).await;
    assert_eq!((&created["driver"]["plugin"], created.get("decoder")), (&json!("modbus"), None));
    put_input(&gateway, "cellar", &created).await.expect(200);

    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_INPUT_ADMIN").await;
    let put_as_ann = |path: &str, body: &Value| gateway.put(path, body).user("edge/ann", PASSWORD);
    let faster = json!({"plugin": "modbus", "settings": {"seconds": 1}});
    let changed = with_fields(cellar.clone(), &json!({"driver": faster}));
    for (name, input) in [("cellar", &changed), ("attic", &cellar), ("box", &json!({"host": {}}))] {
        put_as_ann(&format!("/tidegate/v1/inputs/{name}"), input).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
        let site = json!({"inputs": {"a": {"topic": "a", "decoder": {"plugin": "json"}}, name: input}});
        put_as_ann(SITE, &site).await.expect_error(403, "ROLE_TIDEGATE_OPERATOR");
    }
    gateway.get("/tidegate/v1/inputs/a").await.expect(404);
    let canary = with_fields(faster, &json!({"share": 50}));
    put_as_ann(&format!("{CELLAR}/canary"), &canary).await.expect_error(422, "driver");
    assert_eq!(put_as_ann(SITE, &json!({"inputs": {"cellar": cellar}})).await.expect(200).json()["unchanged"], 1);

    check_one_input_per_port(&gateway).await;
}

async fn check_one_input_per_port(gateway: &Gateway) {
    let terminals = [PseudoTerminal::open(), PseudoTerminal::open()];
    let [first, second] = terminals.each_ref().map(|terminal| modbus_input(&terminal.url()));
    gateway.put(SITE, &json!({"inputs": {"a": first, "b": first}})).await.expect_error(422, "'a' already uses");
    gateway.put(SITE, &json!({"inputs": {"a": first, "b": second}})).await.expect(200);
    put_input(gateway, "a", &first).await.expect(200);

    symlink(&terminals[0].path, gateway.path("adapter")).unwrap();
    let by_link = modbus_input(&format!("serial://{}?baud=300", gateway.path("adapter").display()));
    put_input(gateway, "c", &by_link).await.expect_error(422, "connect: the input 'a' already uses this serial port");
    gateway.put(SITE, &json!({"inputs": {"c": by_link}})).await.expect_error(422, "'a' already uses");

    // Only the result of a site counts, so it can swap ports and rename an input.
    gateway.put(&format!("{SITE}?prune=true"), &json!({"inputs": {"b": first, "c": second}})).await.expect(200);
    wait_until_connected(gateway, "b").await;
    wait_until_connected(gateway, "c").await;
}

async fn wait_until_connected(gateway: &Gateway, name: &str) {
    let is_connected = async || (input_status(gateway, name).await["driver"]["isConnected"] == true).then_some(());
    eventually("the driver is connected", is_connected).await;
}

#[tokio::test]
async fn command_line_sets_up_a_meter_and_shows_its_problems() {
    let (gateway, mock) = tokio::join!(Gateway::start(), ModbusMock::start());
    mock.set(1, 52, &[0x4366, 0x8000, 0, 0]);
    let create = format!("input create cellar --connect {}", mock.url());
    assert_fails(&gateway, &create, "--driver is required").await;
    assert_fails(&gateway, "input create cellar --driver modbus", "need --connect").await;
    assert_prints(&gateway, &format!("{create} --driver modbus"), "created the input cellar").await;
    wait_until_connected(&gateway, "cellar").await;
    assert_prints(&gateway, "input read cellar --table input --address 0x34", "f32 abcd 230.5").await;
    assert_prints(&gateway, r#"input query cellar {"unit":1,"table":"input","address":52}"#, "[17254,32768,").await;
    assert_prints(&gateway, "input frames cellar", "01 04 08 43 66 80 00").await;

    fs::write(gateway.path("pump.csv"), MAP).unwrap();
    fs::write(gateway.path("hole.csv"), "name,table,address,type\nlevel,input,900,u16").unwrap();
    let units = json!([{"id": 1, "device": "pump", "map": "pump"}, {"id": 1, "device": "tank", "map": "hole"}]);
    assert_fails(&gateway, "input update cellar --map pump=pump.csv", "line 2 is not UTF-8").await;
    assert_prints(&gateway, "input update cellar --map pump=pump.csv --encoding windows-1252", "updated").await;
    let update = format!("input update cellar --map hole=hole.csv --settings {}", json!({"units": units}));
    assert_prints(&gateway, &update, "updated").await;
    let measurements = wait_for_measurements(&gateway, "pump", 1).await;
    assert_eq!(measurements[0]["flow"]["flow"], json!({"value": 1725.4, "unit": "°C"}));
    assert_prints(&gateway, "input list", &format!("cellar {} # modbus", mock.url())).await;
    check_problem_is_shown(&gateway).await;

    assert_prints(&gateway, "input update cellar --host --seconds 30", "updated").await;
    assert_prints(&gateway, "input show cellar", "host.seconds: 30 decoder: senml settings: {}").await;
    assert_eq!(input_status(&gateway, "cellar").await.get("problems"), None);
    assert_fails(&gateway, "input frames cellar", "has no driver").await;
}

async fn check_problem_is_shown(gateway: &Gateway) {
    let first_problem = async || input_status(gateway, "cellar").await["problems"][0].as_str().map(str::to_owned);
    let problem = eventually("the driver reports a problem", first_problem).await;
    assert_prints(gateway, "input show cellar", &format!("problem: {problem}")).await;
    let status = gateway.get("/tidegate/v1/status").await.text();
    assert!(status.contains("cellar: the driver reports 1 problem"), "{status}");
    let overview = gateway.get("/tidegate/v1/overview").await.expect(200).json();
    assert_eq!(overview["inputs"]["items"][0]["state"], "failing");
    for metric in ["tidegate_input_failing", "tidegate_driver_problems", "tidegate_driver_connected"] {
        assert_eq!(gateway.metric(metric).await, 1.0, "{metric}");
    }

    gateway.add_user("edge", "viewer", "ROLE_TIDEGATE_CONFIG_READ").await;
    let seen = gateway.get(CELLAR).user("edge/viewer", PASSWORD).await.expect(200).json();
    assert_eq!((&seen["driver"]["settings"], seen["status"].get("problems")), (&json!({}), None));
}

/// The map named `file` looks like a reference to a file, and must survive an export all the same.
fn site(modbus_url: &str, http_url: &str) -> String {
    format!(
        r#"[inputs.cellar]
connect = "{modbus_url}"
driver.plugin = "modbus"
driver.settings.maps.pump = {{ file = "pump.csv", encoding = "windows-1252" }}
driver.settings.units = [{{ id = 1, device = "pump", map = "pump" }}]

[inputs.odd]
connect = "{modbus_url}"
driver = {{ plugin = "modbus", settings.maps.file = {{ file = "pump.csv", encoding = "windows-1252" }} }}

[inputs.plug]
poll = {{ url = "{http_url}", user = "admin", password = "s3cret", headers.key = "s3cret" }}

[inputs.box.host]
"#
    )
}

#[tokio::test]
async fn site_with_a_map_and_secrets_survives_a_restart_and_an_export() {
    let (mut gateway, mock, endpoint) =
        tokio::join!(Gateway::with_config(ALLOW_LOOPBACK), ModbusMock::start(), MockEndpoint::start());
    fs::write(gateway.path("site.toml"), site(&mock.url(), &endpoint.url("/status"))).unwrap();
    assert_fails(&gateway, "apply site.toml", "site.toml:4: inputs.cellar.driver.settings.maps.pump: cannot read")
        .await;
    fs::write(gateway.path("pump.csv"), [MAP, b"flow;input;60;u16;1;\r\n"].concat()).unwrap();
    assert_fails(&gateway, "apply site.toml", "maps.pump: row 3").await;

    let mut map = MAP.to_vec();
    map.extend((100..2_099).flat_map(|address| format!("value{address};input;{address};u16;1;W\r\n").into_bytes()));
    fs::write(gateway.path("pump.csv"), map).unwrap();
    run(&gateway, "apply site.toml", &[]).await.unwrap();
    assert_prints(&gateway, "input update plug --seconds 10", "updated").await;
    gateway.restart().await;

    let exported = run(&gateway, "export", &[]).await.unwrap();
    assert!(exported.contains("\nflow;input;0x34;u16;0,1;°C\n"), "{exported}");
    assert!(exported.contains("[inputs.box.host]\n"), "{exported}");
    assert!(!exported.contains("s3cret") && !exported.contains("decoder"), "{exported}");
    assert!(!gateway.get("/tidegate/v1/inputs/plug").await.expect(200).text().contains("s3cret"));
    let secrets: Vec<_> = exported.lines().filter_map(|line| Some((line.strip_prefix("#   ")?, "s3cret"))).collect();
    assert_eq!(secrets.len(), 2, "{exported}");
    fs::write(gateway.path("exported.toml"), &exported).unwrap();
    let report = run(&gateway, "apply exported.toml --json", &secrets).await.unwrap();
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!((&report["changes"], &report["unchanged"]), (&json!([]), &json!(4)));
}
