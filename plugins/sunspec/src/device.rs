//! Chooses the reads of one device: scans for its models, and then reads those that are supported.
//!
//! The scan is repeated now and then, because a device that is starting may not list all its models yet.

use std::mem;

use modbus_client::{ReadResult, Span};

use crate::catalog::{self, Role};
use crate::model::{HEADER_REGISTERS, Location, Model, holding, words};

const MARKER: &[u8] = b"SunS";
const MARKER_REGISTERS: u16 = 2;
const MARKER_ADDRESSES: [u16; 3] = [40_000, 0, 50_000];
/// A device without the end marker answers with zeros, with an exception, or not at all.
const END_IDS: [u16; 2] = [u16::MAX, 0];
const MAX_MODELS: usize = 128;
/// Keeps a poll within the gateway's limits for one message.
const MAX_SUPPORTED_MODELS: usize = 24;
const RESCAN_MS: u64 = 600_000;
/// After a scan that may have missed something.
const EARLY_RESCAN_MS: u64 = 60_000;

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Marker,
    /// With the models found so far.
    Headers(Vec<Location>),
    /// With the remaining reads.
    Points(std::vec::IntoIter<Span>),
}

#[derive(Debug, Default)]
pub(crate) struct Device {
    pub(crate) locations: Vec<Location>,
    pub(crate) models: Vec<Model>,
    interval_ms: u64,
    max_registers: u16,
    stage: Stage,
    /// An index into [`MARKER_ADDRESSES`]. It outlasts a poll, which ends early if the device ignores two addresses.
    marker: usize,
    until_scan_ms: u64,
    /// How many reads of the current poll belong to the scan, where failures are normal.
    scan_reads: usize,
    has_too_many_models: bool,
}

impl Device {
    pub(crate) fn new(interval_ms: u64, max_registers: u16) -> Self {
        Self { interval_ms, max_registers, ..Self::default() }
    }

    pub(crate) fn next_read(&mut self, done: &[ReadResult]) -> Option<Span> {
        let Some(last) = done.last() else { return self.start_poll() };
        match mem::take(&mut self.stage) {
            Stage::Marker if last.result.as_deref() == Ok(MARKER) => {
                self.stage = Stage::Headers(Vec::new());
                Some(holding(last.span.address + MARKER_REGISTERS, HEADER_REGISTERS))
            }
            Stage::Marker => {
                self.marker = (self.marker + 1) % MARKER_ADDRESSES.len();
                (done.len() < MARKER_ADDRESSES.len()).then(|| self.marker_read())
            }
            Stage::Headers(found) => {
                self.scan_reads = done.len();
                self.follow_header(found, last)
            }
            Stage::Points(reads) => {
                self.check_layout(last);
                self.continue_points(reads)
            }
        }
    }

    fn start_poll(&mut self) -> Option<Span> {
        self.scan_reads = 0;
        self.until_scan_ms = self.until_scan_ms.saturating_sub(self.interval_ms);
        if self.until_scan_ms > 0 && self.has_values() {
            return self.start_points();
        }
        self.stage = Stage::Marker;
        Some(self.marker_read())
    }

    fn has_values(&self) -> bool {
        self.models.iter().any(|model| model.role != Role::Common)
    }

    /// Whether a poll has read a model. The scan does not count, nor does the common model if there are others.
    pub(crate) fn has_read_values(&self, done: &[ReadResult]) -> bool {
        let has_others = self.has_values();
        let models = || self.models.iter().filter(|model| model.role != Role::Common || !has_others);
        let mut reads = done.iter().skip(self.scan_reads).filter(|read| read.result.is_ok());
        reads.any(|read| models().any(|model| model.location.contains(read.span.address)))
    }

    fn marker_read(&self) -> Span {
        holding(MARKER_ADDRESSES[self.marker], MARKER_REGISTERS)
    }

    fn follow_header(&mut self, mut found: Vec<Location>, read: &ReadResult) -> Option<Span> {
        let header = match &read.result {
            Ok(bytes) => words(bytes),
            Err(failure) => return self.finish_scan(found, failure.is_bad_span()),
        };
        let location = Location { id: header[0], address: read.span.address, length: header[1] };
        let next = location.end().filter(|end| *end < u16::MAX && !END_IDS.contains(&location.id));
        let supported = found.iter().chain([&location]).filter_map(|location| catalog::role(location.id)).count();
        self.has_too_many_models = next.is_some() && (found.len() == MAX_MODELS || supported > MAX_SUPPORTED_MODELS);
        match next {
            Some(next) if !self.has_too_many_models => {
                found.push(location);
                self.stage = Stage::Headers(found);
                Some(holding(next, HEADER_REGISTERS))
            }
            _ => self.finish_scan(found, true),
        }
    }

    fn finish_scan(&mut self, found: Vec<Location>, is_complete: bool) -> Option<Span> {
        // A lost frame must not remove the models after it.
        if is_complete || !self.locations.starts_with(&found) {
            self.models = Model::all(&found);
            self.locations = found;
        }
        self.until_scan_ms = if is_complete { RESCAN_MS } else { EARLY_RESCAN_MS };
        self.start_points()
    }

    /// The common models rarely change, so they are read only after a scan.
    fn start_points(&mut self) -> Option<Span> {
        let models = self.models.iter().filter(|model| model.role != Role::Common || self.scan_reads > 0);
        let reads: Vec<_> = models.flat_map(|model| model.reads(self.max_registers)).collect();
        self.continue_points(reads.into_iter())
    }

    fn continue_points(&mut self, mut reads: std::vec::IntoIter<Span>) -> Option<Span> {
        let next = reads.next();
        self.stage = Stage::Points(reads);
        next
    }

    /// Brings the next scan forward if a read suggests that the device has restarted or changed.
    fn check_layout(&mut self, read: &ReadResult) {
        let location = self.locations.iter().find(|location| location.address == read.span.address);
        match &read.result {
            Ok(bytes) if location.is_some_and(|location| !location.is_header(bytes)) => self.until_scan_ms = 0,
            Ok(_) => {}
            Err(_) => self.until_scan_ms = self.until_scan_ms.min(EARLY_RESCAN_MS),
        }
    }

    pub(crate) fn problems(&self, done: &[ReadResult]) -> Vec<String> {
        if matches!(self.stage, Stage::Marker) {
            let advice = "check the unit id and that SunSpec is enabled, or give the unit a map and `sunspec = false`";
            return vec![format!("no SunSpec marker at any of the addresses {MARKER_ADDRESSES:?}; {advice}")];
        }
        let mut problems: Vec<_> = done.iter().skip(self.scan_reads).filter_map(describe_failure).collect();
        if !self.has_values() {
            let ids: Vec<_> = self.locations.iter().map(|location| location.id).collect();
            problems.push(format!("no supported inverter, meter or storage model in {ids:?}; use `sunspec = false`"));
        }
        if self.has_too_many_models {
            problems.push(format!("only the first {} models are used", self.locations.len()));
        }
        problems
    }
}

fn describe_failure(read: &ReadResult) -> Option<String> {
    let failure = read.result.as_ref().err()?;
    let advice = if failure.is_bad_span() { "; a lower `maxRegisters` may help" } else { "" };
    Some(format!("{}: {failure}{advice}", read.span))
}
