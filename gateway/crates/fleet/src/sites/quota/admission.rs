//! Checks a site's data against its limits, before it is stored.

use std::collections::HashSet;

use tidegate_base::reading::{Reading, ReadingValue, StoredReadings, ValueName};
use tidegate_core::discrete::cache::DiscreteReport;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_server::http::problem::{Problem, ProblemKind};

use super::Priority;
use super::disk_usage::estimate_bytes;
use super::values::KnownValues;
use crate::sites::login::SiteRequest;
use crate::sites::registry::Sites;
use crate::sites::site::Site;

/// The centre caches the name of each current value, and its unit or text.
const MAX_READING_BYTES: usize = 1024;
/// What a site with a full share can still store, which is enough for thousands of alarms.
const ALARM_RESERVE_BYTES: u64 = 4 << 20;

impl Sites {
    /// Admits all of the data, or none. The devices must come from [`Sites::devices`].
    pub(crate) async fn admit(
        &self,
        request: &SiteRequest,
        objects: &[(u64, ParsedObject)],
        reports: &[(u64, DiscreteReport)],
    ) -> Result<(), ApiError> {
        let site = &*request.site;
        let bytes = row_bytes(objects, reports);
        let has_only_alarms =
            reports.is_empty() && objects.iter().all(|(_, object)| matches!(object, ParsedObject::Alarm(_)));
        self.check_disk_share(site, has_only_alarms.then_some(bytes))?;
        let numbers = objects.iter().filter_map(|(device, object)| match object {
            ParsedObject::Measurement(new) => Some((*device, StoredReadings::Measurement(&new.body))),
            _ => None,
        });
        let states = reports.iter().map(|(device, report)| (*device, StoredReadings::Discrete(&report.values)));
        self.admit_readings(request, &Vec::from_iter(numbers.chain(states)), Priority::Equipment).await?;
        site.record.lock().snapshot.stored_bytes += bytes;
        Ok(())
    }

    /// Admits the values of these readings, each with the id of its device, or none of them.
    pub(crate) async fn admit_readings(
        &self,
        request: &SiteRequest,
        readings: &[(u64, StoredReadings<'_>)],
        priority: Priority,
    ) -> Result<(), ApiError> {
        let site = &*request.site;
        let mut known = site.values.lock().await;
        request.check_not_revoked()?;
        let mut keys = HashSet::new();
        let mut longest_bytes = 0;
        for &(device, readings) in readings {
            readings.for_each(|reading| {
                longest_bytes = longest_bytes.max(text_bytes(reading));
                keys.insert(known.key(device, reading.name));
            });
        }
        if longest_bytes > MAX_READING_BYTES {
            let reason =
                format!("A value's name with its unit or text may have {MAX_READING_BYTES} bytes. Shorten it.");
            return Err(self.refuse(site, ProblemKind::Invalid, reason));
        }
        self.add_values(site, &mut known, keys, priority).await
    }

    /// Admits the descriptions of all of these values, or of none.
    pub(crate) async fn admit_values(
        &self,
        request: &SiteRequest,
        device: u64,
        names: &[&str],
        priority: Priority,
    ) -> Result<(), ApiError> {
        let mut known = request.site.values.lock().await;
        request.check_not_revoked()?;
        let keys = names.iter().map(|name| known.key(device, ValueName { fragment: name, series: name })).collect();
        self.add_values(&request.site, &mut known, keys, priority).await
    }

    /// The last request may exceed the share. Otherwise a batch that is larger than the share would wait forever.
    /// `alarm_bytes` is the size of a request that has only alarms.
    fn check_disk_share(&self, site: &Site, alarm_bytes: Option<u64>) -> Result<(), ApiError> {
        let mut record = site.record.lock();
        let is_full = record.snapshot.stored_bytes >= self.share_bytes(record.limits);
        if let Some(bytes) = alarm_bytes.filter(|_| is_full && record.alarm_bytes_beyond_share < ALARM_RESERVE_BYTES) {
            record.alarm_bytes_beyond_share += bytes;
            return Ok(());
        }
        record.set_blocked(is_full, &self.app);
        if !is_full {
            record.alarm_bytes_beyond_share = 0;
            return Ok(());
        }
        drop(record);
        let reason = format!(
            "The site has filled its share of the central disk, so its data waits. On the central gateway, raise \
             store.max_bytes, or run `tidegate site update {} --disk-weight N`.",
            site.name
        );
        Err(self.refuse(site, ProblemKind::TooManyRequests, reason))
    }

    async fn add_values(
        &self,
        site: &Site,
        known: &mut KnownValues,
        keys: HashSet<u64>,
        priority: Priority,
    ) -> Result<(), ApiError> {
        let configured = site.record.lock().limits.max_values;
        let limit = priority.limit(configured);
        let fits = |known: &KnownValues| keys.difference(&known.keys).count() <= limit.saturating_sub(known.keys.len());
        if !known.is_loaded() || !fits(known) {
            known.refresh(&self.app, self.devices_of(site)).await?;
        }
        if !fits(known) {
            return Err(self.refuse_count(site, configured, "values", priority));
        }
        known.keys.extend(keys);
        Ok(())
    }

    /// The error for a site that has reached its limit of `devices` or `values`.
    pub(super) fn refuse_count(&self, site: &Site, limit: u32, items: &str, priority: Priority) -> ApiError {
        let command = format!("`tidegate site update {} --max-{items} N`", site.name);
        let reason = if priority == Priority::Series {
            format!(
                "Series from InfluxDB's API may use only four fifths of the site's {limit} {items}. Add `series = false` \
                 to the site's output, or run {command} on the central gateway."
            )
        } else {
            format!(
                "The site has reached its limit of {items} ({limit}). On the central gateway, delete some, or run {command}."
            )
        };
        self.refuse(site, ProblemKind::Invalid, reason)
    }

    /// Returns the error for the site, and keeps its reason for the centre's status.
    fn refuse(&self, site: &Site, kind: ProblemKind, reason: String) -> ApiError {
        site.record.lock().refusal = Some((reason.clone(), self.app.clock.monotonic_ms()));
        Problem::new(kind, reason).into()
    }
}

fn text_bytes(Reading { name, value }: Reading<'_>) -> usize {
    let value_bytes = match value {
        ReadingValue::Number(number) => number.unit.len(),
        ReadingValue::Text(text) => text.len(),
        ReadingValue::OnOff(_) | ReadingValue::Unavailable => 0,
    };
    name.displayed().len() + value_bytes
}

/// Counts as `disk_usage.rs` does, and as if every state were a change.
fn row_bytes(objects: &[(u64, ParsedObject)], reports: &[(u64, DiscreteReport)]) -> u64 {
    let objects = objects.iter().map(|(_, object)| match object {
        ParsedObject::Measurement(new) | ParsedObject::Event(new) => new.kind.len() + new.body.len(),
        ParsedObject::Alarm(new) => 2 * new.object.kind.len() + new.object.body.len(),
        ParsedObject::Update(patch) => patch.len(),
    });
    let states = reports.iter().flat_map(|(_, report)| report.values.iter());
    let states = states.map(|(name, value)| 2 * name.len() + value.text_bytes());
    objects.chain(states).map(|bytes| estimate_bytes(1, bytes as u64)).sum()
}
