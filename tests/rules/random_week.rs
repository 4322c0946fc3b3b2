//! A running gateway lives through a random week. Trials on the history of that week must give the same firings.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{MINUTE_MS, RULES, StoppedClock, parse_ms, post_number, put_rule, rule_status};
use crate::devices::inputs::register_device;
use crate::harness::{Gateway, SeededRng};

/// Daylight saving time begins on the fourth day.
const START: &str = "2027-03-25T00:00:00Z";
const WEEK_MS: i64 = 7 * 24 * 60 * MINUTE_MS;
/// A rule keeps only its last 20 firings.
const STEPS_PER_COLLECTION: usize = 8;

fn rules() -> BTreeMap<String, Value> {
    let on = json!([{"publish": "fan", "payload": "on"}]);
    let off = json!([{"publish": "fan", "payload": "off"}]);
    let inside = json!({"t": "inside/t"});
    let rules = json!({
        "duration": {"values": inside, "when": "t > 20", "for": "45m", "until": "t < 15", "then": on, "else": off},
        "thermostat": {
            "values": inside, "when": "t < 20", "minOn": "90m", "maxAge": "3h", "onUnknown": "else", "then": on,
            "else": off,
        },
        "each": {"values": {"t": "*/t"}, "when": "t > 15", "times": 2, "then": [{"alarm": "{device}: {t}"}]},
        "difference": {
            "values": {"a": "inside/t", "b": "outside/t"}, "then": [{"store": "house/gain", "compute": "a - b"}],
        },
        "rise": {"values": {"r": {"value": "outside/t", "rate": "6h"}}, "when": "r > 5", "cooldown": "8h", "then": on},
        "silence": {"values": inside, "silent": "2h", "then": [{"alarm": "Silent"}]},
        "delay": {"values": inside, "on": "t", "when": "t > 25", "then": [{"event": "Later", "after": "70m"}]},
        "gap": {"at": "02:30", "then": on},
        "dusk": {"at": "sunset-30m", "days": ["mon-fri"], "values": inside, "when": "t > 20", "then": on, "else": off},
    });
    serde_json::from_value(rules).unwrap()
}

#[tokio::test]
#[cfg_attr(not(debug_assertions), ignore = "needs the stopped clock of a debug build")]
async fn live_rules_and_trials_give_the_same_firings() {
    let mut rng = SeededRng::new("WEEK_SEED");
    let seed = rng.seed();
    let mut clock = StoppedClock::at(START);
    let gateway = clock.gateway().start().await;
    let site = json!({"timeZone": "Europe/Berlin", "latitude": 52.5, "longitude": 13.4});
    gateway.put("/tidegate/v1/site/settings", &site).await.expect(200);
    for (name, rule) in rules() {
        put_rule(&gateway, &name, &rule).await.expect(201);
    }
    for (name, live) in live_through_week(&gateway, &mut clock, &mut rng).await {
        let request = json!({"name": name, "from": START, "to": clock.now().to_string()});
        let trial = gateway.post("/tidegate/v1/rule-trials", &request).await.expect(200).json();
        let tried = trial["firings"].as_array().unwrap();
        assert!(!live.is_empty(), "{name} has never fired, WEEK_SEED={seed}");
        for index in 0..live.len().max(tried.len()) {
            assert_eq!(live.get(index), tried.get(index), "firing {index} of {name}, WEEK_SEED={seed}");
        }
    }
}

/// Moves the clock from each reading or timer to the next. Returns the firings of each rule.
async fn live_through_week(
    gateway: &Gateway,
    clock: &mut StoppedClock,
    rng: &mut SeededRng,
) -> BTreeMap<String, Vec<Value>> {
    let sensors =
        [register_device(gateway, "inside", "inside").await, register_device(gateway, "outside", "outside").await];
    // The gateway sleeps in real time, but any value that a rule reads makes it run the timers that are due.
    let waker = json!({"values": {"v": "inside/wake"}, "when": "v > 0", "then": [{"alarm": "Never"}]});
    put_rule(gateway, "waker", &waker).await.expect(201);
    let mut firings: BTreeMap<_, _> = rules().into_keys().map(|name| (name, Vec::new())).collect();
    let end_ms = clock.now_ms + WEEK_MS;
    let mut reading_ms = clock.now_ms + MINUTE_MS;
    while clock.now_ms < end_ms {
        for _ in 0..STEPS_PER_COLLECTION {
            clock.advance(next_timer_ms(gateway).await.min(reading_ms) - clock.now_ms);
            if clock.now_ms < reading_ms {
                post_number(gateway, &sensors[0], "wake", 0, clock.now()).await.expect(201);
                continue;
            }
            let sensor = rng.choose(&sensors);
            post_number(gateway, sensor, "t", rng.below(40), clock.now()).await.expect(201);
            reading_ms += 1_000 * (1 + rng.below(7_200)).cast_signed();
        }
        for (name, seen) in &mut firings {
            collect_firings(gateway, name, seen).await;
        }
    }
    firings
}

async fn next_timer_ms(gateway: &Gateway) -> i64 {
    let list = gateway.get(&format!("{RULES}?pageSize=50")).await.expect(200).json();
    let timers = list["rules"].as_array().unwrap().iter().filter_map(|rule| rule.pointer("/status/nextTimer/time"));
    timers.map(parse_ms).min().unwrap()
}

/// Adds the firings that are newer than those in `seen`, without the results of commands, which a trial lacks.
async fn collect_firings(gateway: &Gateway, rule: &str, seen: &mut Vec<Value>) {
    let seen_ms = seen.last().map_or(0, |firing| parse_ms(&firing["time"]));
    let mut status = rule_status(gateway, rule).await;
    let firings = status["firings"].as_array_mut().unwrap().drain(..).rev();
    for mut firing in firings.filter(|firing| parse_ms(&firing["time"]) > seen_ms) {
        for action in firing["actions"].as_array_mut().unwrap().iter_mut().filter(|action| action["kind"] == "publish")
        {
            action.as_object_mut().unwrap().retain(|field, _| field != "result" && field != "reason");
        }
        seen.push(firing);
    }
}
