//! When requests are sent, and how units share the bus.

use modbus_client::wit::{DiscreteValue, Event, Link, Query};
use modbus_client::{Driver, Table};
use serde_json::json;

use crate::{SERIAL, ThreeRegisters, all_values, bench, polls_of, request_times};

#[test]
fn pauses_and_the_delay_after_every_connect_are_kept() {
    for (settings, link, times) in [
        ("{}", Link::Tcp, [0, 1, 2, 1900]),
        ("{}", SERIAL, [6, 13, 20, 1906]),
        (r#"{"connectDelayMs": 200, "pauseMs": 300}"#, Link::Tcp, [200, 501, 802, 2100]),
    ] {
        let mut bench = bench(settings, link);
        bench.run(900);
        bench.disconnect();
        bench.run(2000);
        assert_eq!(request_times(&bench)[..4], times);
    }
}

#[test]
fn polls_move_to_the_nearest_whole_second_except_with_rtu() {
    for (settings, link, start, times) in [
        ("{}", Link::Tcp, 300, [300, 1000, 2000]),
        ("{}", Link::Tcp, 700, [700, 2000, 3000]),
        (r#"{"connectDelayMs": 400}"#, Link::Tcp, 300, [700, 2000, 3000]),
        (r#"{"framing": "rtu"}"#, Link::Tcp, 300, [300, 1300, 2300]),
        ("{}", SERIAL, 300, [306, 1300, 2300]),
    ] {
        let mut bench = bench(settings, link);
        bench.run(start);
        bench.restart(settings);
        bench.requests.clear();
        bench.run(2750);
        assert_eq!(Vec::from_iter(request_times(&bench).into_iter().step_by(3).take(3)), times, "{settings}");
    }
}

#[test]
fn polls_return_to_whole_seconds_after_an_outage() {
    let mut bench = bench("{}", Link::Tcp);
    bench.run(300);
    bench.make_unreachable(5000);
    bench.run(7000);
    assert_eq!(Vec::from_iter(request_times(&bench).into_iter().step_by(3)), [0, 5300, 6000, 7000]);
}

#[test]
fn timeout_allows_for_a_slow_line() {
    let mut bench = bench(r#"{"timeoutMs": 10}"#, Link::Serial(1200));
    bench.line = Box::new(|_, answer| vec![(140, answer)]);
    bench.run(1000);
    assert_eq!(polls_of(&bench, "d1"), [all_values()]);
}

#[test]
fn overdue_polls_are_skipped_and_starve_no_query() {
    let mut bench = bench("{}", Link::Tcp);
    bench.line = Box::new(|_, answer| vec![(900, answer)]);
    bench.run(60_000);
    assert_eq!(bench.query("{}"), Ok(json!([0, 12])));
    assert!(request_times(&bench).windows(2).all(|pair| pair[1] - pair[0] == 900), "one request is outstanding");
    bench.line = Box::new(|_, answer| vec![(1, answer)]);
    bench.polls.clear();
    bench.run(3500);
    assert_eq!(bench.polls.len(), 4);
}

#[test]
fn dead_unit_is_polled_with_a_backoff_until_it_returns() {
    for link in [Link::Tcp, SERIAL] {
        let mut bench = bench(r#"{"units": 2, "timeoutMs": 100}"#, link);
        bench.run(200_000);
        assert_eq!(polls_of(&bench, "d1"), vec![all_values(); 200]);
        assert_eq!(polls_of(&bench, "d2"), vec![json!({"online": false}); 13]);
        assert!(bench.problems[0].starts_with("unit 2 (d2): no answer"));
        bench.set(2, Table::Holding, 0, &[10, 11, 12]);
        bench.run(31_000);
        assert_eq!(polls_of(&bench, "d2").last(), Some(&all_values()));
        assert!(bench.problems.is_empty() && bench.reopens.is_empty());
    }
}

#[test]
fn many_dead_units_leave_half_of_the_time() {
    let mut bench = bench(r#"{"units": 41}"#, SERIAL);
    bench.run(200_000);
    bench.polls.clear();
    bench.run(400_000);
    assert!(polls_of(&bench, "d1").len() >= 200);
    assert!((2..=41).all(|unit| !polls_of(&bench, &format!("d{unit}")).is_empty()));
    assert_eq!(bench.problems[31..], ["and 9 more problems"]);
}

#[test]
fn unit_that_breaks_the_connection_starves_no_other() {
    let mut bench = bench(r#"{"units": 2}"#, Link::Tcp);
    bench.set(2, Table::Holding, 0, &[10, 11, 12]);
    bench.line =
        Box::new(|request, answer| vec![(1, if request[6..10] == [1, 3, 0, 1] { vec![9; 9] } else { answer })]);
    bench.run(10_000);
    assert!(polls_of(&bench, "d2").len() >= 5);
}

#[test]
fn silent_tcp_connection_is_reopened() {
    let mut bench = bench("{}", Link::Tcp);
    bench.run(500);
    bench.line = Box::new(|_, _| vec![]);
    bench.run(10_000);
    assert_eq!(polls_of(&bench, "d1")[1], json!({"online": false}));
    assert!(bench.reopens[0].starts_with("no unit answers"));
}

#[test]
fn one_request_lost_with_its_connection_does_not_show_as_offline() {
    let mut bench = bench("{}", Link::Tcp);
    bench.run(1001);
    bench.disconnect();
    bench.run(1500);
    assert_eq!(polls_of(&bench, "d1"), [all_values(), all_values()]);
}

#[test]
fn outage_fails_the_polls_of_each_unit_in_rotation() {
    let mut driver = Driver::<ThreeRegisters>::configure(r#"{"units": 100}"#).expect("valid");
    let mut topics = |now| Vec::from_iter(driver.handle(Event::Closed, now, &[]).messages.into_iter().map(|m| m.topic));
    assert_eq!(topics(0).len(), 64);
    assert_eq!(topics(5000)[..2], ["unit/65", "unit/66"]);
    let problems = driver.handle(Event::Opened(Link::Tcp), 6000, &[]).problems.expect("problems");
    assert!(problems[0].starts_with("unit 1 (d1): no answer yet"), "{problems:?}");
}

#[test]
fn queued_poll_of_the_first_format_is_decoded() {
    let driver = Driver::<ThreeRegisters>::configure("{}").expect("valid");
    let payload = [1, 1, 1, 0, 1, b'd', 0, 0, 3, 0, 2, 0, 1, 0, 12];
    let (device, output) = driver.decode(&payload, &mut Vec::new()).expect("a poll");
    assert_eq!(device, "d");
    let bodies: Vec<_> = output.measurements.iter().map(readings::body::TypedMeasurement::to_json).collect();
    assert_eq!(bodies, [r#"{"type":"telemetry","r2":{"r2":{"value":12}}}"#]);
    assert!(matches!(output.discrete[0].value, DiscreteValue::OnOff(true)));
}

#[test]
fn exceptions_are_explained_and_busy_is_retried() {
    for (code, count, values, problem) in [
        (6, 3, all_values(), ""),
        (6, 4, json!({"online": true, "r1": 11, "r2": 12}), "the unit is busy"),
        (2, 3, json!({"online": false}), "illegal data address"),
        (11, 2, json!({"online": false}), "the converter got no answer"),
    ] {
        let mut bench = bench("{}", SERIAL);
        let mut exceptions = vec![vec![0x83, code]; count];
        bench.intercept = Box::new(move |_| exceptions.pop());
        bench.run(1000);
        assert_eq!(polls_of(&bench, "d1"), [values]);
        assert!(bench.problems.concat().contains(problem));
    }
}

#[test]
fn waiting_queries_are_limited() {
    let mut driver = Driver::<ThreeRegisters>::configure("{}").expect("valid");
    driver.handle(Event::Opened(Link::Tcp), 0, &[]);
    let ask = |id| driver.handle(Event::Query(Query { id, request: String::new() }), 0, &[]).answers;
    let answers: Vec<_> = (1..=9).flat_map(ask).map(|answer| (answer.id, answer.response)).collect();
    assert_eq!(answers, [(9, Err("8 queries are waiting already; try again later".to_owned()))]);
}
