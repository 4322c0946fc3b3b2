//! The driver `modbus` on bad lines and with large maps. See `docs/reference/modbus.md`.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::devices::drivers::{ModbusMock, PseudoTerminal, wait_for_device};
use crate::devices::inputs::{assert_notice, create_input, measurements_of};
use crate::harness::{Gateway, eventually, with_timeout};

/// Two requests whose answers look alike. The right values are 1 and 2.
const MAP: &str = "name,table,address,type\na,holding,0,u16\nb,holding,10,u16";
const RTU_REQUEST_BYTES: usize = 8;
const RTU_ANSWER_A: [u8; 7] = [1, 3, 2, 0, 1, 0x79, 0x84];
const RTU_ANSWER_B: [u8; 7] = [1, 3, 2, 0, 2, 0x39, 0x85];

fn input(connect: &str, settings: &Value) -> Value {
    json!({"connect": connect, "driver": {"plugin": "modbus", "settings": settings}})
}

/// Alters some of a unit's answers, with good ones in between.
struct BadLine {
    answers: usize,
    late: Vec<u8>,
    on_recovery: Option<oneshot::Sender<()>>,
}

impl BadLine {
    fn new() -> (Self, oneshot::Receiver<()>) {
        let (sender, receiver) = oneshot::channel();
        (Self { answers: 0, late: Vec::new(), on_recovery: Some(sender) }, receiver)
    }

    fn carry(&mut self, mut answer: Vec<u8>) -> Vec<u8> {
        self.answers += 1;
        let mut bytes = mem::take(&mut self.late);
        match self.answers {
            3 => self.late = mem::take(&mut answer),
            9 => bytes.extend([0xff, 1, 3, 2, 0x55]),
            15 => answer.truncate(answer.len() - 1),
            // This is the value in an RTU frame, and the length in a TCP frame.
            21 => answer[4] ^= 0x40,
            27 => self.on_recovery.take().unwrap().send(()).unwrap(),
            _ => {}
        }
        bytes.extend(answer);
        bytes
    }
}

async fn expect_only_gaps(gateway: &Gateway, name: &str, connect: &str, recovery: oneshot::Receiver<()>) {
    let units = json!([{"id": 1, "device": name, "map": "m"}]);
    let settings = json!({"seconds": 0.05, "timeoutMs": 500, "maps": {"m": MAP}, "units": units});
    create_input(gateway, name, &input(connect, &settings)).await;
    with_timeout("polling recovers", recovery).await.unwrap();
    // There have been at most 27 polls, so the 28th measurement comes after all faults.
    let polls = eventually("polls are complete again", async || {
        let measurements = measurements_of(gateway, name).await;
        let values = |measurement: &Value| ["a", "b"].map(|name| measurement[name][name]["value"].as_u64());
        let polls: Vec<_> = measurements.iter().map(values).collect();
        polls.get(27..)?.contains(&[Some(1), Some(2)]).then_some(polls)
    })
    .await;
    assert!(polls.iter().all(|poll| matches!(poll, [None | Some(1), None | Some(2)])), "{name}: {polls:?}");
    assert!(polls.iter().any(|poll| poll.contains(&None)), "{name} should have a gap");
}

async fn disturb_tcp(gateway: &Gateway) {
    let (mut line, recovery) = BadLine::new();
    let mock = ModbusMock::start().await;
    mock.set(1, 0, &[1]);
    mock.set(1, 10, &[2]);
    mock.on_response(move |_, answer| line.carry(answer));
    expect_only_gaps(gateway, "tcp", &mock.url(), recovery).await;
}

async fn disturb_rtu(gateway: &Gateway) {
    let (mut line, recovery) = BadLine::new();
    let terminal = PseudoTerminal::open();
    let url = terminal.url();
    let serve = async {
        loop {
            let request = terminal.read(RTU_REQUEST_BYTES).await;
            let answer = if request[3] == 0 { RTU_ANSWER_A } else { RTU_ANSWER_B };
            terminal.write(&line.carry(answer.to_vec())).await;
        }
    };
    tokio::select! {
        () = serve => {}
        () = expect_only_gaps(gateway, "rtu", &url, recovery) => {}
    }
}

#[tokio::test]
async fn late_noisy_truncated_and_corrupt_answers_never_become_values() {
    let gateway = Gateway::start().await;
    tokio::join!(disturb_tcp(&gateway), disturb_rtu(&gateway));
}

#[tokio::test]
async fn largest_maps_fit_the_sandbox_and_mistakes_reach_the_user() {
    let gateway = Gateway::start().await;
    let mock = ModbusMock::start().await;
    mock.set(1, 40_001, &[3; 2000]);
    let rows: String = (40_001..=42_000).map(|address| format!("r{address};holding;{address};u16;0,1\n")).collect();
    let map = format!("Name;Table;Address;Type;Scale\n{rows}");
    let limit =
        json!({"name": "limit", "table": "holding", "address": 40_001, "type": "u16", "writable": true, "max": 9});
    let mut settings = json!({
        "maps": {"a": map, "b": map, "c": map, "d": map, "e": map, "f": map.trim_end().rsplit_once('\n').unwrap().0},
        "units": [{"id": 1, "device": "plc", "map": "a"}, {"id": 1, "device": "valve", "registers": [limit]}],
    });
    create_input(&gateway, "hall", &input(&mock.url(), &settings)).await;
    let has_last_row = |measurement: &Value| measurement["r42000"]["r42000"]["value"] == 0.3;
    eventually("the last row", async || measurements_of(&gateway, "plc").await.into_iter().find(has_last_row)).await;
    assert_notice(&gateway, "hall", "map:0", "maps.a: row 2: address: 40001 is sent as it is").await;

    wait_for_device(&gateway, "valve", &json!({"online": true})).await;
    gateway.put("/tidegate/v1/devices/valve/values/limit", &json!({"value": 10})).await.expect_error(422, "at most 9");

    settings["maps"]["a"] = json!(map.replacen("u16", "u32", 1));
    let refused = gateway.put("/tidegate/v1/inputs/hall", &input(&mock.url(), &settings)).await;
    refused.expect_error(422, "maps.a: row 3: address: `r40002` overlaps `r40001`");
}

#[tokio::test]
async fn inputs_that_start_at_different_times_poll_together() {
    let gateway = Gateway::start().await;
    let mock = ModbusMock::start().await;
    let last_requests = Arc::new(Mutex::new([None; 3]));
    let times = last_requests.clone();
    mock.on_response(move |request, response| {
        let unit = usize::from(request[6]);
        times.lock()[unit - 1] = Some(Instant::now());
        response
    });
    for unit in 1..=3 {
        mock.set(unit, 0, &[0; 11]);
        let name = format!("meter{unit}");
        let settings = json!({"seconds": 1, "maps": {"m": MAP}, "units": [{"id": unit, "device": name, "map": "m"}]});
        create_input(&gateway, &name, &input(&mock.url(), &settings)).await;
        eventually("the first poll", async || last_requests.lock()[usize::from(unit) - 1]).await;
        // Spread the starts over a second.
        sleep(Duration::from_millis(250)).await;
    }
    eventually("the polls coincide", async || {
        let mut times = last_requests.lock().map(Option::unwrap);
        times.sort();
        (times[2] - times[0] < Duration::from_millis(100)).then_some(())
    })
    .await;
}
