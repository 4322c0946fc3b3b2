//! The driver with a minimal profile, simulated units and simulated time.

mod answers;
mod scheduling;
mod writes;

use modbus_client::testing::Bench;
use modbus_client::wit::{DeviceValue, Link, WaitingCommand};
use modbus_client::{
    Block, Options, Output, Poll, Profile, QueryStep, ReadResult, Series, Setup, Span, Table, Target, Write, WritePlan,
};
use readings::settings::Settings;
use serde_json::{Value, json};

const SERIAL: Link = Link::Serial(9600);

/// Reads the holding registers 0 to 2 every second, with requests whose answers look alike.
struct ThreeRegisters;

fn register(address: u16) -> Span {
    Span { table: Table::Holding, address, count: 1 }
}

impl Profile for ThreeRegisters {
    fn configure(settings: &str) -> Result<(Self, Setup), String> {
        let settings = Settings::parse(settings, &[&Options::FIELDS[..], &["units"]].concat())?;
        let units = 1..=settings.read("units", Ok)?.unwrap_or(1);
        let targets = units.map(|unit| Target { unit, device: format!("d{unit}"), interval_ms: 1000 }).collect();
        Ok((Self, Setup { options: Options::read(&settings)?, targets, warnings: Vec::new() }))
    }

    fn next_read(&mut self, _target: usize, done: &[ReadResult]) -> Option<Span> {
        (done.len() < 3).then(|| register(done.len() as u16))
    }

    fn problems(&self, _target: usize, done: &[ReadResult]) -> Vec<String> {
        done.iter().filter_map(|read| read.result.as_ref().err()).map(ToString::to_string).collect()
    }

    fn plan_write(&self, _command: &WaitingCommand) -> Result<WritePlan, String> {
        Ok(WritePlan { target: 0, interval_ms: 5000, reads: vec![register(1)] })
    }

    fn encode_write(&self, command: &WaitingCommand, _blocks: &[Block]) -> Result<Vec<Write>, String> {
        let block = match command.value {
            Some(DeviceValue::Number(number)) => Block { span: register(0), bytes: vec![0, number as u8] },
            _ => Block { span: Span { table: Table::Coil, ..register(0) }, bytes: vec![1] },
        };
        Ok(vec![Write {
            block,
            use_multiple: command.name == "multiple",
            is_write_only: false,
            other_bits: Vec::new(),
        }])
    }

    fn query(&self, _request: &str, done: &[ReadResult]) -> Result<QueryStep, String> {
        Ok(done
            .first()
            .map_or(QueryStep::Read(1, register(2)), |read| QueryStep::Answer(json!(read.result.clone().ok()))))
    }

    fn decode(&self, poll: &Poll, _state: &mut Vec<u8>, output: &mut Output) {
        for Block { span, bytes } in &poll.blocks {
            output.number(&Series::new(&format!("r{}", span.address), None), u16::from_be_bytes([bytes[0], bytes[1]]));
        }
    }
}

/// Only unit 1 exists.
fn bench(settings: &str, link: Link) -> Bench<ThreeRegisters> {
    let mut bench = Bench::with_link(settings, link);
    bench.set(1, Table::Holding, 0, &[10, 11, 12]);
    bench
}

fn all_values() -> Value {
    json!({"online": true, "r0": 10, "r1": 11, "r2": 12})
}

fn polls_of(bench: &Bench<ThreeRegisters>, device: &str) -> Vec<Value> {
    bench.polls.iter().filter(|(name, _)| name == device).map(|(_, values)| values.clone()).collect()
}

fn request_times(bench: &Bench<ThreeRegisters>) -> Vec<u64> {
    bench.requests.iter().map(|(time, ..)| *time).collect()
}
