//! Polled equipment: a Modbus heater, an HTTP charger, and a house with a P1 meter and a SunSpec inverter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use crate::devices::drivers::ModbusMock;
use crate::devices::drivers::guide::{House, POWER_REGISTER, RATED_WATTS, telegram};
use crate::harness::{MockEndpoint, MockReply, SeededRng};

const UNIT: u8 = 1;
const HEATER_POWER_REGISTER: u16 = 52;
const HEATER_TARGET_REGISTER: u16 = 10;
const FIRST_HEATER_TARGET: u16 = 40;
const INVERTER_STATE_REGISTER: u16 = 40040;
const INVERTER_RUNNING: u16 = 4;
const TELEGRAM_INTERVAL: Duration = Duration::from_secs(1);
const VOLTS: u16 = 230;

pub(crate) struct Equipment {
    pub(crate) heater: ModbusMock,
    pub(crate) charger: MockEndpoint,
    pub(crate) house: Arc<House>,
    /// The house's consumption in watts, of which the heater and the charger each take half.
    load: Arc<AtomicU16>,
    _meter: AbortOnDropHandle<()>,
}

impl Equipment {
    pub(crate) async fn start() -> Self {
        let house = Arc::new(House::new().await);
        let load = Arc::<AtomicU16>::default();
        let equipment = Self {
            heater: ModbusMock::start().await,
            charger: MockEndpoint::start().await,
            _meter: AbortOnDropHandle::new(tokio::spawn(run_house(house.clone(), load.clone()))),
            house,
            load,
        };
        equipment.heater.set(UNIT, HEATER_TARGET_REGISTER, &[FIRST_HEATER_TARGET]);
        equipment.house.inverter.set(UNIT, INVERTER_STATE_REGISTER, &[INVERTER_RUNNING]);
        equipment.set_load(2000);
        equipment
    }

    /// Every load is below the inverter's rated power, so the export limit can bring the grid's power to zero.
    pub(crate) fn change_load(&self, rng: &mut SeededRng) {
        self.set_load(*rng.choose(&[500, 1500, 3000, 4500]));
    }

    pub(crate) fn set_load(&self, watts: u16) {
        self.load.store(watts, Ordering::Relaxed);
        let bits = f32::from(watts / 2).to_bits();
        self.heater.set(UNIT, HEATER_POWER_REGISTER, &[(bits >> 16) as u16, bits as u16]);
        self.charger.set_default(MockReply::Json(json!({"current": watts / 2 / VOLTS})));
    }

    pub(crate) fn heater_target(&self) -> u16 {
        self.heater.writes().last().map_or(FIRST_HEATER_TARGET, |(_, _, registers)| registers[0])
    }

    /// Negative during export.
    pub(crate) fn grid_watts(&self) -> i32 {
        grid_watts(&self.house, &self.load)
    }

    /// By `DEVICE/VALUE`.
    pub(crate) fn current_values(&self) -> impl Iterator<Item = (String, Value)> {
        let load = self.load.load(Ordering::Relaxed);
        let values = [
            ("heater/power", json!(load / 2)),
            ("heater/target", json!(self.heater_target())),
            ("charger/current", json!(load / 2 / VOLTS)),
            ("inverter/power", json!(solar_watts(&self.house))),
            ("inverter/power_limit", json!(self.house.limit())),
            ("meter/power", json!(self.grid_watts())),
        ];
        values.into_iter().map(|(address, value)| (address.to_owned(), value))
    }
}

async fn run_house(house: Arc<House>, load: Arc<AtomicU16>) {
    loop {
        house.inverter.set(UNIT, POWER_REGISTER, &[solar_watts(&house)]);
        // A meter does not wait for its reader: telegrams are dropped once the serial buffer is full.
        house.meter.write(telegram(grid_watts(&house, &load)).as_bytes()).now_or_never();
        tokio::time::sleep(TELEGRAM_INTERVAL).await;
    }
}

fn solar_watts(house: &House) -> u16 {
    house.limit() * (RATED_WATTS / 100)
}

fn grid_watts(house: &House, load: &AtomicU16) -> i32 {
    i32::from(load.load(Ordering::Relaxed)) - i32::from(solar_watts(house))
}
