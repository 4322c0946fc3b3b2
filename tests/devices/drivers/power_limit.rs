//! The power limit of the driver `sunspec`. `tests/peers/sunspec.rs` compares its registers with pysunspec2.

use serde_json::json;

use super::{ModbusMock, set_value, wait_for_device};
use crate::devices::commands::expect_result;
use crate::devices::inputs::create_input;
use crate::harness::Gateway;

const MARKER: u16 = 40_000;
// The addresses of model 123.
const CONTROLS: u16 = MARKER + 2;
const PERCENT: u16 = CONTROLS + 5;
const ENABLED: u16 = CONTROLS + 9;
const SCALE_FACTOR: u16 = CONTROLS + 23;
const NOT_IMPLEMENTED: u16 = 0xffff;

#[tokio::test]
async fn power_limit_that_cannot_be_read_is_written_and_ends_as_sent() {
    let gateway = Gateway::start().await;
    let mock = ModbusMock::start().await;
    mock.set(1, MARKER, &[0x5375, 0x6e53, 123, 24]);
    mock.set(1, CONTROLS + 2, &[0; 26]);
    mock.set(1, PERCENT, &[NOT_IMPLEMENTED]);
    mock.set(1, SCALE_FACTOR, &[(-2_i16).cast_unsigned()]);
    let units = json!([{"id": 1, "device": "roof", "writable": true}]);
    let settings = json!({"seconds": 0.2, "writeSeconds": 0, "timeoutMs": 30_000, "units": units});
    let input = json!({"connect": mock.url(), "driver": {"plugin": "sunspec", "settings": settings}});
    create_input(&gateway, "solar", &input).await;
    wait_for_device(&gateway, "roof", &json!({"settable": {"power_limit": {"step": 0.01}}})).await;

    let unreadable = set_value(&gateway, "roof/power_limit", json!(40), "10m").await;
    expect_result(&gateway, &unreadable, "sent").await;
    assert_eq!(mock.writes(), [(1, PERCENT, vec![4000]), (1, ENABLED, vec![1])]);

    // The mock shows what was written, so the next write is read back. The step refuses no number.
    let readable = set_value(&gateway, "roof/power_limit", json!(33.333), "10m").await;
    expect_result(&gateway, &readable, "confirmed").await;
    assert_eq!(mock.writes()[2..], [(1, PERCENT, vec![3333]), (1, ENABLED, vec![1])]);
}
