//! Reads the stored values of a rule, in the order of their times.
//!
//! Each device's measurements, and the changes of each on/off or text value, have a cursor, and a heap merges them. A
//! cursor reads one page at a time, so memory does not depend on the period, and no read blocks the write-ahead log for
//! long. A trial has its own connection: a pooled one would copy each row to another thread, and take the
//! connection from live requests.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::mpsc;

use rusqlite::{Connection, OpenFlags, Row};

use super::sample::{Period, Sample, SampleSource};
use crate::base::message::Tenant;
use crate::base::reading::for_each_value;
use crate::base::supervisor::supervised_thread;
use crate::core::App;
use crate::core::devices::address::{address_of, candidates};
use crate::core::devices::value_names;
use crate::plugin::DeviceValue;
use crate::rules::spec::{Name, Rule, ValueRef};
use crate::store::StoreError;

/// How many devices a `*` can stand for.
const MAX_DEVICES: usize = 2_000;
/// Shared by all series.
const MAX_BUFFERED_SAMPLES: usize = 65_536;
const MAX_PAGE_ROWS: usize = 8_192;
const READ_AHEAD_SAMPLES: usize = 4_096;
const MAX_PAGE_BYTES: usize = 4 << 20;

/// A device's last 100 measurements before the period give its values at the start.
const MEASUREMENTS_START: &str = "SELECT ifnull(min(time), ?2) FROM (
       SELECT time FROM measurement_place WHERE source = ?1 AND time < ?2 ORDER BY time DESC LIMIT 100)";
/// CROSS JOIN keeps the order of its left side. An outer ORDER BY could load all bodies of a page to sort them again.
const MEASUREMENTS: &str = "SELECT placed_time, placed, body FROM (
       SELECT time AS placed_time, id AS placed FROM measurement_place
       WHERE source = ?1 AND time >= ?2 AND (time > ?2 OR id > ?3) AND time <= ?4
       ORDER BY placed_time, placed LIMIT ?5) CROSS JOIN measurement ON id = placed";
/// The last change before the period. A current value outlives the history of its change.
const EARLIER_CHANGE: &str = "SELECT time, id, json FROM value_change WHERE source = ?1 AND name = ?2 AND time < ?3
     UNION ALL SELECT time, 0, json FROM discrete_value WHERE source = ?1 AND name = ?2 AND time < ?3
     ORDER BY 1 DESC, 2 DESC LIMIT 1";
const CHANGES: &str = "SELECT time, id, json FROM value_change
     WHERE source = ?1 AND name = ?6 AND time >= ?2 AND (time > ?2 OR id > ?3) AND time <= ?4
     ORDER BY time, id LIMIT ?5";

/// The time and the id of a row.
type Position = (i64, i64);
/// The names of the values to read, by the id and the address of their device.
type ValuesByDevice = BTreeMap<(u64, Name), BTreeSet<Name>>;

/// Blocks the thread, as does reading the samples.
pub(super) async fn open(app: &App, tenant: &Tenant, rule: &Rule, period: Period) -> Result<SampleSource, StoreError> {
    let mut warnings = Vec::new();
    let devices = find_devices(app, tenant, rule, &mut warnings).await?;
    let ids: Vec<u64> = devices.keys().map(|(id, _)| *id).collect();
    let on_off = value_names::announced_on_off(&app.store, &ids).await?;
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(app.store.connect_options().get_filename(), flags)?;
    let series_count: usize = devices.values().map(BTreeSet::len).sum();
    let page_rows = (MAX_BUFFERED_SAMPLES / series_count.max(1)).clamp(1, MAX_PAGE_ROWS);
    let mut history = History { connection, period, page_rows, cursors: Vec::new(), heads: BinaryHeap::new() };
    let mut series = Vec::new();
    for ((id, address), names) in devices {
        let mut numbered: Vec<_> = (series.len()..).zip(names).collect();
        series.extend(numbered.iter().map(|(_, name)| ValueRef { device: address.clone(), value: name.clone() }));
        history.add_changes(id.cast_signed(), &numbered)?;
        numbered.retain(|(_, name)| !on_off.contains(&(id, String::from(&**name))));
        history.add_numbers(id.cast_signed(), numbered)?;
    }
    Ok(SampleSource { period, series, samples: Box::new(read_ahead(history)), warnings })
}

/// Reads on another thread, while the rule runs. The thread ends when the samples are dropped.
fn read_ahead(mut history: History) -> impl Iterator<Item = Result<Sample, StoreError>> {
    let (sender, chunks) = mpsc::sync_channel(1);
    let read = move || loop {
        let chunk: Vec<_> = history.by_ref().take(READ_AHEAD_SAMPLES).collect();
        if chunk.is_empty() || sender.send(chunk).is_err() {
            return;
        }
    };
    std::thread::spawn(|| supervised_thread("trial history", read));
    chunks.into_iter().flatten()
}

async fn find_devices(
    app: &App,
    tenant: &Tenant,
    rule: &Rule,
    warnings: &mut Vec<String>,
) -> sqlx::Result<ValuesByDevice> {
    let mut devices = ValuesByDevice::new();
    for (_, read) in rule.reads() {
        if !read.is_wildcard() {
            if let [id] = candidates(app, tenant, &read.device).await?[..] {
                devices.entry((id, read.device.clone())).or_default().insert(read.value.clone());
            }
            continue;
        }
        let mut ids = value_names::devices_with(&mut *app.long_reads.begin().await?, &[&read.value]).await?;
        ids.retain(|id| app.inventory.exists(tenant, *id));
        if ids.len() > MAX_DEVICES {
            warnings.push(format!("{read} was tried for only {MAX_DEVICES} of its {} devices", ids.len()));
        }
        for id in ids.into_iter().take(MAX_DEVICES) {
            let address = address_of(app, tenant, id).await?;
            devices.entry((id, address.into())).or_default().insert(read.value.clone());
        }
    }
    Ok(devices)
}

struct History {
    connection: Connection,
    period: Period,
    page_rows: usize,
    cursors: Vec<Cursor>,
    /// The position of the next sample of each cursor that has one, with the cursor's index.
    heads: BinaryHeap<Reverse<(Position, usize)>>,
}

impl History {
    fn add_changes(&mut self, device: i64, series: &[(usize, Name)]) -> rusqlite::Result<()> {
        let from_ms = self.period.from_ms;
        for (index, name) in series {
            let mut cursor = Cursor::new(device, Selection::Changes(*index, name.clone()), from_ms);
            if let Some(row) =
                self.connection.prepare_cached(EARLIER_CHANGE)?.query((device, &**name, from_ms))?.next()?
            {
                cursor.read_row(row, &mut String::new())?;
            }
            self.add_cursor(cursor)?;
        }
        Ok(())
    }

    fn add_numbers(&mut self, device: i64, series: Vec<(usize, Name)>) -> rusqlite::Result<()> {
        let from_ms = self.period.from_ms;
        let start_ms =
            self.connection.prepare_cached(MEASUREMENTS_START)?.query_row([device, from_ms], |row| row.get(0))?;
        self.add_cursor(Cursor::new(device, Selection::Measurements(series), start_ms))
    }

    fn add_cursor(&mut self, cursor: Cursor) -> rusqlite::Result<()> {
        self.cursors.push(cursor);
        self.push_head(self.cursors.len() - 1)
    }

    fn push_head(&mut self, index: usize) -> rusqlite::Result<()> {
        let cursor = &mut self.cursors[index];
        while cursor.buffer.is_empty() && !cursor.is_exhausted {
            cursor.read_page(&self.connection, self.period.to_ms, self.page_rows)?;
        }
        if let Some((id, sample)) = cursor.buffer.front() {
            self.heads.push(Reverse(((sample.time_ms, *id), index)));
        }
        Ok(())
    }
}

impl Iterator for History {
    type Item = Result<Sample, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let Reverse((_, index)) = self.heads.pop()?;
        let (_, sample) = self.cursors[index].buffer.pop_front()?;
        Some(self.push_head(index).map(|()| sample).map_err(StoreError::from))
    }
}

/// What a cursor reads. Each name of a value comes with the index of its series.
enum Selection {
    Measurements(Vec<(usize, Name)>),
    Changes(usize, Name),
}

struct Cursor {
    device: i64,
    selection: Selection,
    /// The next page starts after this.
    position: Position,
    /// Samples with the ids of their rows.
    buffer: VecDeque<(i64, Sample)>,
    is_exhausted: bool,
}

impl Cursor {
    fn new(device: i64, selection: Selection, start_ms: i64) -> Self {
        Self { device, selection, position: (start_ms, 0), buffer: VecDeque::new(), is_exhausted: false }
    }

    fn read_page(&mut self, connection: &Connection, to_ms: i64, max_rows: usize) -> rusqlite::Result<()> {
        let (time_ms, id) = self.position;
        let mut statement;
        let mut rows = if let Selection::Changes(_, name) = &self.selection {
            statement = connection.prepare_cached(CHANGES)?;
            statement.query((self.device, time_ms, id, to_ms, max_rows as i64, &**name))?
        } else {
            statement = connection.prepare_cached(MEASUREMENTS)?;
            statement.query((self.device, time_ms, id, to_ms, max_rows as i64))?
        };
        let mut object = String::new();
        let mut bytes = 0;
        for _ in 0..max_rows {
            let Some(row) = rows.next()? else {
                self.is_exhausted = true;
                break;
            };
            bytes += self.read_row(row, &mut object)?;
            if bytes > MAX_PAGE_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// Buffers the row's samples, and returns its size. `object` is scratch space.
    fn read_row(&mut self, row: &Row<'_>, object: &mut String) -> rusqlite::Result<usize> {
        self.position = (row.get(0)?, row.get(1)?);
        let (time_ms, id) = self.position;
        let text = std::str::from_utf8(row.get_ref(2)?.as_bytes()?).unwrap_or_default();
        let mut push = |series, value| self.buffer.push_back((id, Sample { time_ms, series, value }));
        match &self.selection {
            Selection::Changes(series, _) => {
                if let Ok(value) = serde_json::from_str(text) {
                    push(*series, value);
                }
            }
            Selection::Measurements(names) => {
                object.clear();
                object.extend(["{", text, "}"]);
                // Bodies were validated when they were stored.
                let _ = for_each_value(object, |value| {
                    if let Some((series, _)) = names.iter().find(|(_, name)| value.name.is_displayed_as(name)) {
                        push(*series, DeviceValue::Number(value.number));
                    }
                    Ok(())
                });
            }
        }
        Ok(text.len())
    }
}
