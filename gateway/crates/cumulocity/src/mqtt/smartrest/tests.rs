//! Tests each template, down to the requests that it sends.
#![allow(clippy::unwrap_used, reason = "tests")]

use hyper::StatusCode;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::executor::{RowBackend, RowExecutor};
use super::json_builder::JsonBuilder;
use super::task::{ApiCall, IngestCollection};
use super::*;
use crate::mqtt::rest_client::RequestFailure;

const NOW: &str = "2026-05-01T10:00:00.000Z";

/// Records requests, and responds to those that start with a given prefix.
#[derive(Default)]
struct MockApi {
    responses: Vec<(&'static str, Result<Value, StatusCode>)>,
    /// Take precedence over `responses` after the first request that is not a GET.
    responses_after_write: Vec<(&'static str, Result<Value, StatusCode>)>,
    recorded_requests: Mutex<Vec<String>>,
}

impl RowBackend for MockApi {
    async fn get_text(&self, mode: &str, call: ApiCall) -> Result<String, RequestFailure> {
        self.send(mode, call).await.map(|response| response.to_string())
    }

    fn take_full_topic_failure(&self) -> Option<RequestFailure> {
        None
    }

    async fn refuse_row(&self, _: &RequestFailure, _: &[u8]) {}

    fn warn(&self, _: &str, _: &[u8]) {}

    async fn ingest(
        &self,
        mode: &str,
        collection: IngestCollection,
        new: &[JsonBuilder],
    ) -> Vec<Result<(), RequestFailure>> {
        let mut outcomes = Vec::new();
        for object in new {
            outcomes.push(self.send(mode, ApiCall::post(collection.path(), object)).await.map(drop));
        }
        outcomes
    }

    async fn send(&self, mode: &str, call: ApiCall) -> Result<Value, RequestFailure> {
        assert_eq!(mode, "PERSISTENT");
        let text = format!("{} {} {}", call.method, call.path, call.body);
        if !call.body.is_empty() {
            serde_json::from_str::<Value>(&call.body).unwrap_or_else(|error| panic!("{text}: {error}"));
        }
        let has_written = self.recorded_requests.lock().iter().any(|call| !call.starts_with("GET"));
        let overrides = self.responses_after_write.iter().filter(|_| has_written);
        let response = overrides.chain(&self.responses).find(|(prefix, _)| text.starts_with(prefix));
        let response = response.map_or(Ok(Value::Null), |(_, response)| response.clone());
        self.recorded_requests.lock().push(text);
        response.map_err(|status| RequestFailure {
            status,
            identifier: "x/Refused".to_owned(),
            message: "no".to_owned(),
        })
    }
}

impl MockApi {
    /// Returns the requests that a payload causes, followed by the replies.
    async fn publish(&self, payload: &str) -> Vec<String> {
        let device = TargetDevice { id: "7".to_owned(), serial: "dev1".to_owned(), is_new: false };
        let replies = RowExecutor::new(self, "PERSISTENT").execute(&device, NOW, &[Some(payload.into())]).await.replies;
        let mut output: Vec<String> = std::mem::take(&mut *self.recorded_requests.lock());
        output.extend(replies.into_iter().map(|reply| format!("{}: {}", reply.topic, reply.text)));
        output
    }
}

/// Publishes each row and compares the requests and replies with the expected ones. In the expected text, `@` stands
/// for the device's path, and `$` for `"source":{"id":"7"},"type"`.
async fn check(api: &MockApi, cases: &[(&str, &[&str])]) {
    for (row, expected) in cases {
        let expected: Vec<String> = expected
            .iter()
            .map(|text| text.replace('@', "/inventory/managedObjects/7").replace('$', r#""source":{"id":"7"},"type""#))
            .map(|text| text.replace(r#""NOW""#, &format!("\"{NOW}\"")))
            .collect();
        assert_eq!(api.publish(row).await, expected, "{row}");
    }
}

#[tokio::test]
async fn inventory_templates_update_the_device() {
    check(
        &MockApi::default(),
        &[
            ("100,a,b", &["s/e: 41,100,Device already existing"]),
            ("104,up", &[r#"PUT @ {"status":"up"}"#]),
            ("107,c8y_Position,b", &[r#"PUT @ {"c8y_Position":null,"b":null}"#]),
            ("110,1234,m,1.2", &[r#"PUT @ {"c8y_Hardware":{"serialNumber":"1234","model":"m","revision":"1.2"}}"#]),
            ("111,1,,2,3,4,5,6", &[
                r#"PUT @ {"c8y_Mobile":{"imei":"1","imsi":"2","mcc":"3","mnc":"4","lac":"5","cellId":"6"}}"#,
            ]),
            ("112,50.30,6.4,,5", &[r#"PUT @ {"c8y_Position":{"lat":50.30,"lng":6.4,"accuracy":5}}"#]),
            ("113,\"a=1\nb=2\"", &[r#"PUT @ {"c8y_Configuration":{"config":"a=1\nb=2"}}"#]),
            ("114,c8y_Restart, c8y_Command,", &[
                r#"PUT @ {"c8y_SupportedOperations":["c8y_Restart","c8y_Command"]}"#,
            ]),
            ("115,f,1.0", &[r#"PUT @ {"c8y_Firmware":{"name":"f","version":"1.0"}}"#]),
            ("116,a,1,u,b,,", &[concat!(
                r#"PUT @ {"c8y_SoftwareList":[{"name":"a","version":"1","url":"u"},"#,
                r#"{"name":"b","version":"","url":""}]}"#
            )]),
            ("118,syslog,dmesg", &[r#"PUT @ {"c8y_SupportedLogs":["syslog","dmesg"]}"#]),
            ("119", &[r#"PUT @ {"c8y_SupportedConfigurations":[]}"#]),
            ("120,t,http://u", &[
                r#"PUT @ {"c8y_Configuration_t":{"name":"t","type":"t","url":"http://u","time":"NOW"}}"#,
            ]),
            ("120,t,u,n,2020-07-22T17:03:14.000+02:00", &[
                "GET @ ",
                r#"PUT @ {"c8y_Configuration_t":{"name":"n","type":"t","url":"u","time":"2020-07-22T17:03:14.000+02:00"}}"#,
            ]),
            ("122,a,1,,m", &[r#"PUT @ {"c8y_Agent":{"name":"a","version":"1","maintainer":"m"}}"#]),
            ("123", &["s/ds: 124,7"]),
            ("125", &["PUT @ {}"]),
            ("140,a,1,apt,u", &[
                r#"PUT @ {"c8y_SoftwareList":[{"name":"a","version":"1","softwareType":"apt","url":"u"}]}"#,
            ]),
            ("143,yum,,apt", &[r#"PUT @ {"c8y_SupportedSoftwareTypes":["yum","apt"]}"#]),
            ("143,", &[r#"PUT @ {"c8y_SupportedSoftwareTypes":null}"#]),
            ("150,ssh,VNC", &[r#"PUT @ {"c8y_RemoteAccessSupportedProtocols":["SSH","VNC"]}"#]),
            ("600", &[concat!("s/ds: 601,", env!("CARGO_PKG_VERSION"))]),
        ],
    )
    .await;
}

#[tokio::test]
async fn read_modify_write_templates() {
    let device = json!({
        "c8y_RequiredAvailability": {"responseInterval": 5},
        "c8y_SoftwareList": [{"name": "a", "version": "1"}, {"name": "b", "version": "2"}],
        "c8y_Relay": {"left": true, "note": "n"},
    });
    let api = MockApi { responses: vec![("GET /inventory/managedObjects/7", Ok(device))], ..MockApi::default() };
    check(
        &api,
        &[
            ("117,60", &["GET @ "]),
            (
                "141,b,2,apt,u",
                &[
                    "GET @ ",
                    concat!(
                        r#"PUT @ {"c8y_SoftwareList":[{"name":"a","version":"1"},"#,
                        r#"{"name":"b","softwareType":"apt","url":"u","version":"2"}]}"#
                    ),
                ],
            ),
            ("142,a,1,b,7", &["GET @ ", r#"PUT @ {"c8y_SoftwareList":[{"name":"b","version":"2"}]}"#]),
            ("408,,,true,c8y_Relay.left,BOOLEAN,true", &["GET @ "]),
            (
                "408,,,true,c8y_Relay.left,BOOLEAN,false,c8y_Relay.note,STRING,n,x,NUMBER,5",
                &[
                    "GET @ ",
                    concat!(
                        r#"POST /event/events {$:"c8y_ParameterUpdate","time":"NOW","#,
                        r#""text":"Parameter 'c8y_Relay' was updated","#,
                        r#""c8y_Relay":{"left":false},"x":5}"#
                    ),
                    r#"PUT @ {"c8y_Relay":{"left":false,"note":"n"},"x":5}"#,
                ],
            ),
            ("408,t,,,a..b,BOOLEAN,true", &["s/e: 41,408,path: 'a..b' must be at most 10 names separated by dots"]),
            ("408,t,,,a.b,BOOLEAN,5", &["s/e: 41,408,a.b: '5' is not a valid value of type 'BOOLEAN'"]),
        ],
    )
    .await;
    check(
        &MockApi::default(),
        &[
            ("117,60", &["GET @ ", r#"PUT @ {"c8y_RequiredAvailability":{"responseInterval":60}}"#]),
            ("117,1.5", &["s/e: 41,117,interval: '1.5' is not an integer"]),
        ],
    )
    .await;
}

#[tokio::test]
async fn child_and_service_templates() {
    let unknown = MockApi { responses: vec![("GET", Err(StatusCode::NOT_FOUND))], ..MockApi::default() };
    check(
        &unknown,
        &[
            ("101,c 1", &["GET /identity/externalIds/c8y_Serial/c%201 ", concat!(
                r#"POST @/childDevices {"name":"MQTT Device c 1","type":"c8y_MQTTChildDevice","c8y_IsDevice":{},"#,
                r#""externalIds":[{"type":"c8y_Serial","externalId":"c 1"}]}"#
            )]),
            ("101,c1,n,t,false", &["GET /identity/externalIds/c8y_Serial/c1 ", concat!(
                r#"POST @/childDevices {"name":"n","type":"t","#,
                r#""externalIds":[{"type":"c8y_Serial","externalId":"c1"}]}"#
            )]),
            ("102,s1,systemd,db,up", &["GET /identity/externalIds/c8y_Serial/s1 ", concat!(
                r#"POST @/childAdditions {"name":"db","type":"c8y_Service","serviceType":"systemd","status":"up","#,
                r#""externalIds":[{"type":"c8y_Serial","externalId":"s1"}]}"#
            )]),
            ("105", &["GET @/childDevices?pageSize=2000&currentPage=1 ", "s/ds: 106"]),
        ],
    )
    .await;
    let external_id = |id: &str| json!({"type": "c8y_Serial", "externalId": id, "managedObject": {"id": "8"}});
    let references = json!({"references": [{"managedObject": {"id": "8"}}, {"managedObject": {"id": "9"}}]});
    let responses = vec![
        ("GET /identity/externalIds", Ok(external_id("c1"))),
        ("GET /inventory/managedObjects/7/childDevices", Ok(references)),
        (
            "GET /identity/globalIds/8/",
            Ok(json!({"externalIds": [{"type": "x", "externalId": "y"}, external_id("c,1")]})),
        ),
        ("GET /identity/globalIds/9/", Ok(json!({"externalIds": []}))),
    ];
    check(
        &MockApi { responses, ..MockApi::default() },
        &[
            ("101,c1", &[
                "GET /identity/externalIds/c8y_Serial/c1 ",
                r#"POST @/childDevices {"managedObject":{"id":"8"}}"#,
            ]),
            ("102,s1,systemd,db,down", &[
                "GET /identity/externalIds/c8y_Serial/s1 ",
                r#"PUT /inventory/managedObjects/8 {"name":"db","type":"c8y_Service","serviceType":"systemd","status":"down"}"#,
                r#"POST @/childAdditions {"managedObject":{"id":"8"}}"#,
            ]),
            ("105", &[
                "GET @/childDevices?pageSize=2000&currentPage=1 ",
                "GET /identity/globalIds/8/externalIds ",
                "GET /identity/globalIds/9/externalIds ",
                "s/ds: 106,\"c,1\"",
            ]),
        ],
    )
    .await;
}

#[tokio::test]
async fn concurrently_created_child_is_linked() {
    let before = || MockApi {
        responses: vec![("GET", Err(StatusCode::NOT_FOUND)), ("POST", Err(StatusCode::CONFLICT))],
        ..MockApi::default()
    };
    let created = vec![("GET", Ok(json!({"managedObject": {"id": "8"}}))), ("POST", Ok(Value::Null))];
    let look_up = "GET /identity/externalIds/c8y_Serial/c1 ";
    let link = r#"POST /inventory/managedObjects/7/childDevices {"managedObject":{"id":"8"}}"#;
    let output = MockApi { responses_after_write: created, ..before() }.publish("101,c1").await;
    let conflict = output.iter().position(|call| !call.starts_with("GET")).unwrap();
    assert_eq!(output[conflict + 1..], [look_up, link]);

    // A persistent conflict is reported.
    let refused = before().publish("101,c1").await;
    assert_eq!((refused.len(), &*refused[4]), (5, "s/e: 41,101,no"));
}

#[tokio::test]
async fn measurement_templates() {
    check(
        &MockApi::default(),
        &[
            ("200,c8y_Temperature,T,25", &[
                r#"POST /measurement/measurements {$:"c8y_Temperature","time":"NOW","c8y_Temperature":{"T":{"value":25}}}"#,
            ]),
            ("200,f,s,21.50,°C,2021-11-16T17:45:40.571760714+01:00", &[concat!(
                r#"POST /measurement/measurements {$:"f","time":"2021-11-16T17:45:40.571760714+01:00","#,
                r#""f":{"s":{"value":21.50,"unit":"°C"}}}"#
            )]),
            ("201,t,,f,a,1,kWh,g,b,2,,f,c,3", &[concat!(
                r#"POST /measurement/measurements {$:"t","time":"NOW","#,
                r#""f":{"a":{"value":1,"unit":"kWh"},"c":{"value":3}},"g":{"b":{"value":2}}}"#
            )]),
            ("210,-90,,", &[concat!(
                r#"POST /measurement/measurements {$:"c8y_SignalStrength","time":"NOW","#,
                r#""c8y_SignalStrength":{"rssi":{"value":-90,"unit":"dBm"}}}"#
            )]),
            ("211,25", &[concat!(
                r#"POST /measurement/measurements {$:"c8y_TemperatureMeasurement","time":"NOW","#,
                r#""c8y_TemperatureMeasurement":{"T":{"value":25,"unit":"C"}}}"#
            )]),
            ("212,95", &[concat!(
                r#"POST /measurement/measurements {$:"c8y_Battery","time":"NOW","#,
                r#""c8y_Battery":{"level":{"value":95,"unit":"%"}}}"#
            )]),
            ("200,f,s", &["s/e: 41,200,the parameter 'value' is missing"]),
            ("200,f,s,warm", &["s/e: 41,200,value: 'warm' is not a number"]),
            ("201,t", &["s/e: 41,201,the parameter 'fragment' is missing"]),
            ("201,t,,f,a,x", &["s/e: 41,201,a: 'x' is not a number"]),
            ("201,t,f,a,1", &[
                "s/e: 41,201,1: '' is not a number; expected a time or an empty field instead of 'f'",
            ]),
            ("200;f;s;1", &["s/e: 41,200;f;s;1,the fields need commas between them"]),
            ("210", &["s/e: 41,210,either the parameter 'rssi' or 'ber' is required"]),
        ],
    )
    .await;
}

#[tokio::test]
async fn alarm_and_event_templates() {
    let responses = vec![
        ("GET /alarm/alarms?source=7&exactType=t&status=ACTIVE", Ok(json!({"alarms": []}))),
        ("GET /alarm/alarms?source=7&exactType=t&status=ACKNOWLEDGED", Ok(json!({"alarms": [{"id": "5"}]}))),
        ("GET /event/events?source=7&type=t", Ok(json!({"events": [{"id": "6"}]}))),
    ];
    let active = "GET /alarm/alarms?source=7&exactType=t&status=ACTIVE&pageSize=1 ";
    let acknowledged = "GET /alarm/alarms?source=7&exactType=t&status=ACKNOWLEDGED&pageSize=1 ";
    check(
        &MockApi { responses, ..MockApi::default() },
        &[
            (
                "301,t",
                &[concat!(
                    r#"POST /alarm/alarms {$:"t","time":"NOW","text":"Alarm of type t raised","#,
                    r#""severity":"CRITICAL","status":"ACTIVE"}"#
                )],
            ),
            (
                "304,t,\"Hot, very\",2013-06-22T17:03:14.000+02:00",
                &[concat!(
                    r#"POST /alarm/alarms {$:"t","time":"2013-06-22T17:03:14.000+02:00","text":"Hot, very","#,
                    r#""severity":"WARNING","status":"ACTIVE"}"#
                )],
            ),
            ("305,t,MINOR", &[active, acknowledged, r#"PUT /alarm/alarms/5 {"severity":"MINOR"}"#]),
            ("306,t", &[active, acknowledged, r#"PUT /alarm/alarms/5 {"status":"CLEARED"}"#]),
            ("307,t,a,b", &[active, acknowledged, r#"PUT /alarm/alarms/5 {"a":null,"b":null}"#]),
            ("400,t,x", &[r#"POST /event/events {$:"t","time":"NOW","text":"x"}"#]),
            ("400,t", &["s/e: 41,400,the parameter 'text' is missing"]),
            (
                "401,51.15,6.9,67",
                &[concat!(
                    r#"POST /event/events {$:"c8y_LocationUpdate","time":"NOW","text":"Location updated","#,
                    r#""c8y_Position":{"lat":51.15,"lng":6.9,"alt":67}}"#
                )],
            ),
            (
                "402,51.15,6.9,67,,",
                &[
                    concat!(
                        r#"POST /event/events {$:"c8y_LocationUpdate","time":"NOW","text":"Location updated","#,
                        r#""c8y_Position":{"lat":51.15,"lng":6.9,"alt":67}}"#
                    ),
                    r#"PUT @ {"c8y_Position":{"lat":51.15,"lng":6.9,"alt":67}}"#,
                ],
            ),
            ("407,t,a", &["GET /event/events?source=7&type=t&pageSize=1 ", r#"PUT /event/events/6 {"a":null}"#]),
        ],
    )
    .await;
    let none = MockApi::default().publish("306,t").await;
    assert_eq!(none.last().unwrap(), "s/e: 41,306,the device has no open alarm of type 't'");
}

#[tokio::test]
async fn operation_templates() {
    let operation = |id: &str, fragment: &str, value: Value| json!({"id": id, "deviceId": "7", fragment: value});
    let list = |operation: Value| Ok(json!({"operations": [operation]}));
    let dump = json!({"url": "u", "c8y_ConfigurationDump": {"id": "9"}});
    let mut child_operation = operation("5", "c8y_Restart", json!({}));
    child_operation["deviceId"] = "8".into();
    child_operation["deviceExternalIDs"] = json!({"externalIds": [{"type": "c8y_Serial", "externalId": "c1"}]});
    let responses = vec![
        (
            "GET /devicecontrol/operations?agentId=7",
            Ok(json!({"operations": [
                operation("3", "c8y_Command", json!({"text": "ls"})),
                child_operation,
                {"id": "6", "x": {}},
            ]})),
        ),
        (
            "GET /devicecontrol/operations?deviceId=7&status=PENDING&fragmentType=c8y_Restart",
            list(operation("4", "c8y_Restart", json!({}))),
        ),
        (
            "GET /devicecontrol/operations?deviceId=7&status=EXECUTING&fragmentType=c8y_Command",
            list(operation("3", "c8y_Command", json!({"text": "ls"}))),
        ),
        (
            "GET /devicecontrol/operations?deviceId=7&status=EXECUTING&fragmentType=c8y_RelayArray",
            list(operation("3", "c8y_RelayArray", json!(["OPEN"]))),
        ),
        (
            "GET /devicecontrol/operations?deviceId=7&status=EXECUTING&fragmentType=&",
            Ok(json!({"operations": [operation("3", "a", json!({})), operation("4", "b", json!({}))]})),
        ),
        (
            "GET /devicecontrol/operations?deviceId=7&status=EXECUTING&fragmentType=c8y_DeviceProfile",
            Ok(json!({"operations": [{"id": "3", "profileId": "15", "profileName": "p"}]})),
        ),
        ("GET /devicecontrol/operations/11 ", Ok(operation("11", "c8y_DownloadConfigFile", dump))),
        ("GET /devicecontrol/operations/12 ", Ok(operation("12", "c8y_LogfileRequest", json!({"maximumLines": 5})))),
        ("GET /devicecontrol/operations/13 ", Ok(operation("13", "c8y_CommunicationMode", json!({"mode": "SMS"})))),
        ("GET /devicecontrol/operations/14 ", Ok(json!({"id": "14", "deviceId": "8"}))),
    ];
    let oldest = |status: &str, fragment: &str| {
        format!("GET /devicecontrol/operations?deviceId=7&status={status}&fragmentType={fragment}&pageSize=1 ")
    };
    let (restart, command) = (oldest("PENDING", "c8y_Restart"), oldest("EXECUTING", "c8y_Command"));
    let (relays, profile) = (oldest("EXECUTING", "c8y_RelayArray"), oldest("EXECUTING", "c8y_DeviceProfile"));
    check(
        &MockApi { responses, ..MockApi::default() },
        &[
            ("500", &[
                "GET /devicecontrol/operations?agentId=7&status=PENDING&pageSize=2000 ",
                "s/ds: 511,dev1,ls",
                "s/ds: 510,c1",
            ]),
            ("501,c8y_Restart", &[&restart, r#"PUT /devicecontrol/operations/4 {"status":"EXECUTING"}"#]),
            ("502,c8y_Command,\"no, never\"", &[
                &command,
                r#"PUT /devicecontrol/operations/3 {"status":"FAILED","failureReason":"no, never"}"#,
            ]),
            ("503,c8y_Command,\"a\nb, c\"", &[
                &command,
                r#"PUT /devicecontrol/operations/3 {"c8y_Command":{"result":"a\nb, c","text":"ls"},"status":"SUCCESSFUL"}"#,
            ]),
            ("503,c8y_Command", &[&command, r#"PUT /devicecontrol/operations/3 {"status":"SUCCESSFUL"}"#]),
            ("503,c8y_RelayArray,OPEN,CLOSED", &[
                &relays,
                r#"PUT @ {"c8y_RelayArray":["OPEN","CLOSED"]}"#,
                r#"PUT /devicecontrol/operations/3 {"status":"SUCCESSFUL"}"#,
            ]),
            ("504,11", &[
                "GET /devicecontrol/operations/11 ",
                r#"PUT /devicecontrol/operations/11 {"status":"EXECUTING"}"#,
            ]),
            ("505,11", &[
                "GET /devicecontrol/operations/11 ",
                r#"PUT /devicecontrol/operations/11 {"status":"FAILED"}"#,
            ]),
            ("506,11", &[
                "GET /devicecontrol/operations/11 ",
                r#"PUT @ {"c8y_ConfigurationDump":{"id":"9","time":"NOW"}}"#,
                r#"PUT /devicecontrol/operations/11 {"status":"SUCCESSFUL"}"#,
            ]),
            ("506,12,http://u", &[
                "GET /devicecontrol/operations/12 ",
                concat!(
                    r#"PUT /devicecontrol/operations/12 {"c8y_LogfileRequest":{"file":"http://u","maximumLines":5},"#,
                    r#""status":"SUCCESSFUL"}"#
                ),
            ]),
            ("506,13", &[
                "GET /devicecontrol/operations/13 ",
                r#"PUT @ {"c8y_CommunicationMode":{"mode":"SMS"}}"#,
                r#"PUT /devicecontrol/operations/13 {"status":"SUCCESSFUL"}"#,
            ]),
            ("504,14", &["GET /devicecontrol/operations/14 ", "s/e: 41,504,the device has no operation '14'"]),
            ("504,../x", &["s/e: 41,504,the device has no operation '../x'"]),
            ("501,x", &[
                &oldest("PENDING", "x"),
                "s/e: 41,501,the device has no PENDING operation with the fragment 'x'",
            ]),
            ("507,,restarted", &[
                "GET /devicecontrol/operations?deviceId=7&status=EXECUTING&fragmentType=&pageSize=2000 ",
                r#"PUT /devicecontrol/operations/3 {"status":"FAILED","failureReason":"restarted"}"#,
                r#"PUT /devicecontrol/operations/4 {"status":"FAILED","failureReason":"restarted"}"#,
            ]),
            ("121,false", &[
                &profile,
                r#"PUT @ {"c8y_Profile":{"profileId":"15","profileName":"p","profileExecuted":false}}"#,
            ]),
            ("121,true,16", &[&profile, r#"PUT @ {"c8y_Profile":{"profileId":"16","profileExecuted":true}}"#]),
        ],
    )
    .await;
}

#[tokio::test]
async fn rows_fail_independently_and_errors_name_the_row() {
    let api = MockApi::default();
    check(
        &api,
        &[
            ("", &[]),
            ("999,x", &["s/e: 41,999,there is no such template"]),
            ("999\n104,up\n104", &[
                r#"PUT @ {"status":"up"}"#,
                "s/e: 41,999,there is no such template (row 1)",
                "s/e: 41,104,the parameter 'status' is missing (row 3)",
            ]),
            ("400,t,x,2022-03-04 13:41:41.0 +05:30:00", &[
                r#"POST /event/events {$:"t","time":"NOW","text":"x"}"#,
                "s/e: 41,400,\"'2022-03-04 13:41:41.0 +05:30:00' is not an ISO 8601 time, so the time of arrival was \
                 stored\"",
            ]),
            ("104,up,and away", &[
                r#"PUT @ {"status":"up"}"#,
                "s/e: 41,104,the template has no parameter for 'and away'; a text with a comma needs quotes",
            ]),
        ],
    )
    .await;
    let errors = api.publish(&"104\n".repeat(150)).await;
    assert_eq!((errors.len(), &**errors.last().unwrap()), (101, "s/e: 41,,50 more errors are not shown"));
}

#[tokio::test]
async fn each_failed_row_gets_its_own_error() {
    let refusing = MockApi {
        responses: vec![("POST /measurement/measurements", Err(StatusCode::INTERNAL_SERVER_ERROR))],
        ..MockApi::default()
    };
    let output = refusing.publish("211,1\n400,t,x\n211,2").await;
    assert_eq!(
        (output.len(), &output[3..]),
        (5, &["s/e: 41,211,no (row 1)", "s/e: 41,211,no (row 3)"].map(str::to_owned)[..])
    );
}

#[test]
fn template_100_sets_name_and_type() {
    for (payload, expected) in [
        ("100,pump,t\n211,5", Some(("pump", "t"))),
        ("100,,t", Some(("MQTT Device dev1", "t"))),
        ("100", Some(("MQTT Device dev1", "c8y_MQTTDevice"))),
        ("211,5\n100,pump", None),
        ("", None),
    ] {
        let expected = expected.map(|(name, kind)| (name.to_owned(), kind.to_owned()));
        assert_eq!(declared_name_and_type("dev1", payload.as_bytes()), expected, "{payload}");
    }
    assert_eq!(child_row("a,b", None), "101,\"a,b\"");
}

#[tokio::test]
async fn all_templates_are_listed() {
    let listed = MockApi::default().publish("602").await;
    let numbers: Vec<&str> = listed[0].strip_prefix("s/ds: 603,").unwrap().split(',').collect();
    assert!(numbers.is_sorted() && numbers.len() > 60, "{numbers:?}");
    for number in ["100", "106", "201", "408", "507", "510", "532", "603"] {
        assert!(numbers.contains(&number), "{number}");
    }
}

#[test]
fn parameter_updates_become_a_row() {
    let update = |parameters: Value| {
        let mut operation = json!({"id": "1", "c8y_ParameterUpdate": {}, "c8y_ParameterUpdate_P": {}});
        operation["P"] = parameters;
        operation_row(&operation, "dev1")
    };
    for (parameters, expected) in [
        (json!(true), Some("532,dev1,P,b,true")),
        (json!(null), Some("532,dev1,P,,")),
        (json!({"a": {"b": 1.5}, "c": "x, y"}), Some("532,dev1,P.a.b,n,1.5,P.c,s,\"x, y\"")),
        (json!([1, 2]), Some("532,dev1,P,s,\"[1,2]\"")),
        (json!({}), None),
    ] {
        assert_eq!(update(parameters).as_deref(), expected);
    }
    let many = |count: usize| Value::Object((0..count).map(|name| (name.to_string(), json!(1))).collect());
    assert!(update(many(100)).is_some());
    assert_eq!(update(many(101)), None, "Cumulocity's template allows at most 100 parameters");
    assert_eq!(operation_row(&json!({"id": "1", "c8y_ParameterUpdate": {}}), "dev1"), None);
}
