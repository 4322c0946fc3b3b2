//! Numbers whose two registers are not adjacent.

use modbus::Modbus;
use modbus_client::testing::Bench;
use modbus_client::{Profile, Table};
use serde_json::json;

use crate::{assert_contains, poll, settings};

const MAP: &str = "name,table,address,type,highAddress\n\
    energy,holding,78,u32,80\nfrequency,holding,79,u16\nbalance,holding,83,i32,81";

#[test]
fn carry_between_requests_never_tears_a_counter() {
    for start in 0xfff8..=0xffff_u32 {
        let mut bench = Bench::new(&settings(MAP, json!({"maxRegisters": 1, "order": "cdab"})));
        bench.set(1, Table::Holding, 0, &[]);
        let mut counter = start;
        bench.intercept = Box::new(move |pdu| {
            counter += 1;
            let memory = [counter as u16, 50, (counter >> 16) as u16, 0xffff, 0, 0xfffe];
            let words = memory.into_iter().skip(usize::from(pdu[2] - 78)).take(pdu[4].into());
            Some([3, 2 * pdu[4]].into_iter().chain(words.flat_map(u16::to_be_bytes)).collect())
        });
        assert_eq!(poll(&mut bench), json!({"energy": start + 1, "frequency": 50, "balance": -2}));
    }
}

#[test]
fn refused_address_between_the_halves_makes_only_that_value_unavailable() {
    let mut bench = Bench::new(&settings(MAP, json!({})));
    bench.set(1, Table::Holding, 78, &[1, 50, 2, 0]);
    bench.set(1, Table::Holding, 83, &[0]);
    assert_eq!(poll(&mut bench), json!({"energy": 0x2_0001, "frequency": 50}));
    assert!(bench.unavailable.contains("balance"));
    assert_contains(&bench.problems[0], "`balance` at holding 81 to 83");
}

#[test]
fn interleaved_values_must_fit_one_request() {
    let configure = |high| Modbus::configure(&settings(format!("{MAP}\nfar,holding,82,u32,{high}"), json!({})));
    assert!(configure(205).is_ok());
    assert_contains(&configure(206).unwrap_err(), "holding 81 to 206 are interleaved");
}
