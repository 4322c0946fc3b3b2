//! A guest's clocks. They do not follow real time, so a result does not depend on when it is computed, and a guest
//! cannot block its thread: sleeping only advances the monotonic clock.

use wasmtime::Result;
use wasmtime::component::Resource;
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::bindings::clocks::{monotonic_clock, wall_clock};
use wasmtime_wasi::p2::{DynPollable, Pollable, subscribe};

use super::WasiState;

const NANOSECONDS_PER_MILLISECOND: u32 = 1_000_000;
/// Each reading advances the monotonic clock by this much, so that a loop that waits for it ends.
const TICK_NS: u64 = 1_000;

impl wall_clock::Host for WasiState {
    fn now(&mut self) -> Result<wall_clock::Datetime> {
        let milliseconds = u64::try_from(self.wall_clock_ms).unwrap_or_default();
        let nanoseconds = (milliseconds % 1_000) as u32 * NANOSECONDS_PER_MILLISECOND;
        Ok(wall_clock::Datetime { seconds: milliseconds / 1_000, nanoseconds })
    }

    fn resolution(&mut self) -> Result<wall_clock::Datetime> {
        Ok(wall_clock::Datetime { seconds: 0, nanoseconds: NANOSECONDS_PER_MILLISECOND })
    }
}

impl monotonic_clock::Host for WasiState {
    fn now(&mut self) -> Result<u64> {
        self.monotonic_ns = self.monotonic_ns.saturating_add(TICK_NS);
        Ok(self.monotonic_ns)
    }

    fn resolution(&mut self) -> Result<u64> {
        Ok(TICK_NS)
    }

    fn subscribe_instant(&mut self, when: u64) -> Result<Resource<DynPollable>> {
        self.monotonic_ns = self.monotonic_ns.max(when);
        let timer = self.table.push(ElapsedTimer)?;
        subscribe(&mut self.table, timer)
    }

    fn subscribe_duration(&mut self, duration: u64) -> Result<Resource<DynPollable>> {
        self.subscribe_instant(self.monotonic_ns.saturating_add(duration))
    }
}

struct ElapsedTimer;

#[async_trait]
impl Pollable for ElapsedTimer {
    async fn ready(&mut self) {}
}
