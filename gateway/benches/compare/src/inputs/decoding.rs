//! The load in which each reading must reach the subscriber as one measurement.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::InputSystem;
use super::clients::{Clients, Readings, Server};
use super::readings::{check_measurement, format_time, sequence_number, shuffled_plugs};
use crate::process::ChildGuard;
use crate::requests::MAX_SEQUENCE_NUMBERS;
use crate::system::{DEVICES, DRAIN_TIMEOUT};

/// The number of readings that are published but have not reached the subscriber. Mosquitto acknowledges readings much
/// faster than Node-RED maps them, so without this limit its memory would mostly be a queue.
pub(super) const MAX_UNDELIVERED: usize = 2_048;

pub(super) struct DecodingSystem {
    clients: Clients,
    plugs: Arc<[usize]>,
    /// One permit for each further reading that may be undelivered.
    permits: Arc<Semaphore>,
    round_duration: Duration,
}

impl DecodingSystem {
    pub(super) fn connect(server: Server, round_duration: Duration, runtime: &Handle) -> Result<Self> {
        let permits = Arc::new(Semaphore::new(MAX_UNDELIVERED));
        let (returned, mut is_first) = (permits.clone(), true);
        let firmware = server.firmware;
        let clients = Clients::connect(server, runtime, move |measurement, inbox, sent| {
            if std::mem::take(&mut is_first) {
                check_measurement(measurement, firmware)?;
            }
            inbox.lock().record_number(sequence_number(measurement), sent, Instant::now());
            returned.add_permits(1);
            Ok(())
        })?;
        Ok(Self { clients, plugs: shuffled_plugs(DEVICES, DEVICES, 0).into(), permits, round_duration })
    }
}

impl InputSystem for DecodingSystem {
    fn processes(&self) -> &[ChildGuard] {
        &self.clients.processes
    }

    fn publish_round(&mut self) -> Result<u64> {
        let count = self.clients.publish(Readings {
            plugs: self.plugs.clone(),
            time: format_time(jiff::Timestamp::now()).into(),
            max_count: MAX_SEQUENCE_NUMBERS,
            max_duration: self.round_duration,
            permits: Some(self.permits.clone()),
        })?;
        self.clients.inbox.wait(count, DRAIN_TIMEOUT)?;
        Ok(count)
    }

    fn verify_round(&mut self, readings: u64) -> Result<()> {
        self.clients.inbox.take(readings).map(drop)
    }
}
