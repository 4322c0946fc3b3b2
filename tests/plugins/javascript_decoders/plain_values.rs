//! Plain values in the results of decoders, and in the messages of filters and transforms.

use serde_json::json;

use super::{EUI, EVALUATOR, LITERAL_CODEC, Site, chirpstack_uplink};
use crate::devices::inputs::{assert_notice, upload_script};
use crate::harness::{Gateway, MockEndpoint, TIME};

#[tokio::test]
async fn decoders_and_codecs_return_plain_values_and_plugins_read_them() {
    let config = "[push]\nallowed_networks = '127.0.0.1'";
    let (gateway, mut endpoint) = tokio::join!(Gateway::with_config(config), MockEndpoint::start());
    let mut site = Site::around(gateway).await;
    site.add_decoder("eval", EVALUATOR, json!({"limit": 3})).await;
    site.add_decoder("literal", LITERAL_CODEC, json!({})).await;
    let script = "({ externalId, values, units }) => ({ externalId, values, units })";
    upload_script(&site.gateway, "plain&world=transform", script).await.expect(201);
    let output = json!({
        "subscriber": "hook", "includeStates": true, "transforms": [{"plugin": "plain"}],
        "push": {"uri": endpoint.url("/"), "format": "raw"},
    });
    site.gateway.post("/tidegate/v1/consumers", &output).await.expect(201);

    let values =
        "{ t: 21.5, 'E.id': 9007199254740993n, door: true, mode: 'eco', probe: null, value: NaN, no: undefined }";
    let result = format!("({{ device: 'x', time: '{TIME}', values: {values}, units: {{ t: '°C', door: 'V' }} }})");
    let body = site.decode_one("eval", result).await;
    assert_eq!(body["t"], json!({"t": {"value": 21.5, "unit": "°C"}}));
    assert_eq!((&body["E"]["id"]["value"], &body["type"]), (&json!(9_007_199_254_740_993_u64), &json!("telemetry")));
    assert_eq!(super::instant(&body["time"]), super::instant(&json!(TIME)));
    site.assert_device(&body, "c8y_Serial", "x").await;
    let numbers = json!({"t": 21.5, "E.id": 9_007_199_254_740_993_u64});
    assert_eq!(endpoint.next().await.json(), json!({"externalId": "x", "values": numbers, "units": {"t": "°C"}}));
    let states = json!({"door": true, "mode": "eco", "probe": null, "value.value_": null});
    assert_eq!(endpoint.next().await.json()["values"], states);

    let data = "{ a: 1, b: null, c: { d: NaN }, e: 'unknown', action: null, serial: null }";
    site.decode_one("literal", chirpstack_uplink(1, data.as_bytes())).await;
    assert_eq!(endpoint.next().await.json()["externalId"], EUI);
    assert_eq!(endpoint.next().await.json()["values"], json!({"b": null, "c.d": null, "e": null}));

    let body =
        site.decode_one("eval", "({ device: 'y', idType: 'mine', type: 'hvac', time: 5, values: { t: 1 } })").await;
    assert_eq!(body["type"], "hvac");
    site.assert_device(&body, "mine", "y").await;
    assert_notice(&site.gateway, "eval", "time:implausible", "trustTime").await;
    for (result, expected) in [
        ("{ values: { t: 1 } }", "result[0].device must be a non-empty string"),
        ("{ device: 'x' }", "result[0].values must be an object"),
        ("{ device: 'x', values: { t: { value: 1 } } }", "result[0].values.t must be a number, a boolean"),
        ("{ device: 'x', values: { t: 1 }, unit: 'V' }", "result[0].unit is unknown"),
        ("{ device: 'x', values: { t: 1 }, units: { t: 5 } }", "result[0].units.t must be"),
        ("{ device: 'x', values: { t: 1 }, time: 'noon' }", "result[0].time must be a Date"),
        ("{ device: 'x', values: { ...Array(991).fill(1) } }", "more than 990 series"),
    ] {
        site.assert_fault("eval", format!("({result})"), expected).await;
    }
}
