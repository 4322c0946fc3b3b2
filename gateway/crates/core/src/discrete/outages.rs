//! The values of one device for which the source has said that it has none. It does no I/O.
//!
//! An outage is kept apart from the value, because the last good reading stays current. Only its beginning is written.
//! A number ends it by being newer, so that a measurement needs no further write.

/// For each device. Further outages are not recorded.
pub(super) const MAX_OUTAGES: usize = 1000;
/// Estimated memory of an outage, without its name.
const OUTAGE_BYTES: usize = 64;

#[derive(Clone)]
struct Outage {
    name: String,
    /// The time of the last report, or of the first one if the outage has been loaded since.
    time_ms: i64,
    /// The time of a number that has followed, or may have. A later report begins a new outage.
    number_ms: Option<i64>,
}

#[derive(Clone, Default)]
pub(crate) struct Outages(Vec<Outage>);

impl Outages {
    /// Adds a stored outage. Whether one of the value's numbers has ended it is not stored.
    pub(super) fn load(&mut self, name: String, time_ms: i64, has_numbers: bool) {
        self.0.push(Outage { name, time_ms, number_ms: has_numbers.then_some(time_ms + 1) });
    }

    fn get(&self, name: &str) -> Option<&Outage> {
        self.0.iter().find(|outage| outage.name == name)
    }

    /// When the source last said that it has no such value. A newer reading may exist.
    pub(crate) fn time_ms(&self, name: &str) -> Option<i64> {
        self.get(name).map(|outage| outage.time_ms)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|outage| outage.name.as_str())
    }

    /// Whether a report without a value must be written.
    pub(super) fn is_started_by(&self, name: &str, time_ms: i64, now_ms: i64) -> bool {
        match self.get(name) {
            Some(outage) => {
                let follows_number = outage.number_ms.is_some_and(|number_ms| number_ms <= time_ms);
                follows_number || outage.time_ms > now_ms.max(time_ms)
            }
            None => self.0.len() < MAX_OUTAGES,
        }
    }

    /// Whether a good reading of this time ends an outage. A time in the future comes from a wrong clock.
    pub(super) fn is_ended_by(&self, name: &str, time_ms: i64, now_ms: i64) -> bool {
        self.get(name).is_some_and(|outage| time_ms >= outage.time_ms || outage.time_ms > now_ms)
    }

    pub(super) fn begin(&mut self, name: &str, time_ms: i64) {
        self.end(name);
        self.0.push(Outage { name: name.to_owned(), time_ms, number_ms: None });
    }

    pub(super) fn extend(&mut self, name: &str, time_ms: i64) {
        if let Some(outage) = self.0.iter_mut().find(|outage| outage.name == name) {
            outage.time_ms = outage.time_ms.max(time_ms);
        }
    }

    pub(super) fn end(&mut self, name: &str) {
        self.0.retain(|outage| outage.name != name);
    }

    /// Notes a number whose name `is_named` accepts. Returns whether an outage of that name goes on.
    pub(super) fn note_number(&mut self, is_named: impl Fn(&str) -> bool, time_ms: i64) -> bool {
        let Some(outage) = self.0.iter_mut().find(|outage| is_named(&outage.name)) else { return false };
        if time_ms > outage.time_ms {
            outage.number_ms.get_or_insert(time_ms);
        }
        outage.number_ms.is_none()
    }

    pub(super) fn bytes(&self) -> usize {
        self.names().map(|name| OUTAGE_BYTES + name.len()).sum()
    }
}
