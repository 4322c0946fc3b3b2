//! Keeps a central gateway's copies of the alarms of its sites.
//!
//! An alarm reaches the centre in two ways: as messages in the site's queue, and in comparisons that overtake that
//! queue. The table `site_alarm` has what the site last said about each alarm, so neither way repeats or undoes the
//! other. It also tells these copies from the alarms that the centre has raised for the same devices.

use std::sync::Arc;

use sqlx::SqlitePool;
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, Value};

use super::alarm::{self, ACKNOWLEDGED, ACTIVE, Alarm, CLEARED, NewAlarm};
use super::origin::{AlarmDelivery, AlarmOrigin, MirroredAlarm};
use super::transaction::AlarmTransaction;
use crate::App;
use crate::device_data::object::stored_text;
use crate::device_data::object_kind::DeviceObject;
use crate::device_data::table_mapping::StoredObject as _;
use crate::error::ApiError;

impl AlarmTransaction<'_> {
    /// Applies what a site has said about an alarm. `id` is for a new copy.
    pub(crate) async fn mirror(&mut self, id: u64, new: NewAlarm, origin: AlarmOrigin) -> Result<(), ApiError> {
        let slot = (new.object.source, new.object.kind.clone());
        let known = match self.mirrored.get(&slot) {
            Some(known) => known.clone(),
            None => load_mirrored(&self.app.store, &slot).await?,
        };
        let open = match self.open_alarms.get(&slot) {
            Some(open) => open.clone(),
            None => alarm::find_open(&self.app.store, slot.0, &slot.1).await?,
        };
        if new.is_cleared() {
            return self.mirror_end(id, new, origin, known, open).await;
        }
        let (same, replaced) = match known {
            Some(known) if known.matches(origin) => (Some(known), None),
            other => (None, other),
        };
        let is_outdated = match origin.delivery {
            AlarmDelivery::Overtaken { is_open } => same.is_some() || !is_open,
            _ => {
                same.as_ref().zip(origin.count).is_some_and(|(same, count)| origin.key.is_some() && count < same.count)
            }
        };
        if is_outdated {
            return Ok(());
        }
        // The new activation must not inherit the acknowledgement of an earlier one.
        let mut open = open;
        if open.take_if(|open| replaced.is_some_and(|replaced| replaced.alarm.cast_unsigned() == open.id)).is_some() {
            self.clear(slot.0, &slot.1).await?;
        }
        let copy = match open {
            Some(open) => self.update_copy(&open, &new, origin, same.as_ref())?,
            None => match same.filter(|same| stays_cleared(same, &new, origin)) {
                Some(same) => same.alarm.cast_unsigned(),
                None => self.stage_copy(None, to_copy(id, new.clone(), origin, self.now_ms))?,
            },
        };
        let row = MirroredAlarm {
            alarm: copy.cast_signed(),
            key: origin.key.unwrap_or(0),
            first: origin.first_ms,
            count: origin.count.unwrap_or(0),
            status: new.status.to_owned(),
        };
        self.request.change.statements.push(save_statement(&slot, origin.site, &row));
        self.mirrored.insert(slot, Some(row));
        Ok(())
    }

    /// An acknowledgement at the site changes nothing here. Returns the id of the copy.
    fn update_copy(
        &mut self,
        open: &Alarm,
        new: &NewAlarm,
        origin: AlarmOrigin,
        known: Option<&MirroredAlarm>,
    ) -> Result<u64, ApiError> {
        let occurrences = match (known, origin.count) {
            (Some(known), Some(count)) => count.saturating_sub(known.count),
            _ => i64::from(origin.delivery == AlarmDelivery::Live && new.status == ACTIVE),
        };
        let is_reactivated = known.is_some_and(|known| known.status == ACKNOWLEDGED) && new.status == ACTIVE;
        let is_edited =
            *open.severity != *new.severity || stored_text(&open.body, "text") != stored_text(&new.object.body, "text");
        if occurrences <= 0 && !is_reactivated && !is_edited {
            return Ok(open.id);
        }
        let mut after = open.with_occurrence(&new.object, self.now_ms)?.with_text_and_severity(new)?;
        after.count = open.count.saturating_add(occurrences.max(1));
        if is_reactivated && let Some(active) = after.with_status(ACTIVE, self.now_ms)? {
            after = active;
        }
        self.stage_copy(Some(open), after)
    }

    fn stage_copy(&mut self, before: Option<&Alarm>, after: Alarm) -> Result<u64, ApiError> {
        let id = after.id;
        self.open_alarms.insert((after.source, after.kind.clone()), Some(after.clone()));
        self.stage(before, after)?;
        Ok(id)
    }

    async fn mirror_end(
        &mut self,
        id: u64,
        new: NewAlarm,
        origin: AlarmOrigin,
        known: Option<MirroredAlarm>,
        open: Option<Alarm>,
    ) -> Result<(), ApiError> {
        let slot = (new.object.source, new.object.kind.clone());
        let is_current = matches!(origin.delivery, AlarmDelivery::Live | AlarmDelivery::Compared { .. });
        let times = origin.first_ms..=new.object.time_ms;
        let ends_copy = match (&known, origin.key) {
            (Some(known), Some(key)) if known.key != 0 => known.key == key,
            // A copy from an earlier version has no key.
            _ => is_current || open.as_ref().is_some_and(|open| times.contains(&open.first_occurrence_ms)),
        };
        if ends_copy {
            self.request.change.statements.push(delete_statement(slot.0, &slot.1));
            let is_own = |open: &Alarm| known.as_ref().is_none_or(|known| known.alarm.cast_unsigned() == open.id);
            if open.as_ref().is_some_and(is_own) {
                self.clear(slot.0, &slot.1).await?;
            }
            self.mirrored.insert(slot, None);
            return Ok(());
        }
        if self.has_copy(&new, origin).await? {
            return Ok(());
        }
        // The alarm has begun and ended without the centre's knowledge.
        let ended = to_copy(id, new, origin, self.now_ms);
        if open.is_some() || origin.delivery == AlarmDelivery::Replayed {
            // Its messages would look like the end of the open alarm, or like a present emergency.
            self.rows.insert(id, ended);
        } else if let Some(active) = ended.with_status(ACTIVE, self.now_ms)? {
            self.stage(None, active.clone())?;
            self.stage(Some(&active), ended)?;
        }
        Ok(())
    }

    async fn has_copy(&self, new: &NewAlarm, origin: AlarmOrigin) -> sqlx::Result<bool> {
        let object = &new.object;
        let times = origin.first_ms..=object.time_ms;
        let is_copy = |alarm: &Alarm| {
            alarm.source == object.source && alarm.kind == object.kind && times.contains(&alarm.first_occurrence_ms)
        };
        if self.rows.values().any(is_copy) {
            return Ok(true);
        }
        let sql = "SELECT EXISTS (SELECT 1 FROM alarm WHERE source = ?1 AND time >= ?3 AND type = ?2 AND first BETWEEN ?3 AND ?4)";
        let query = sqlx::query_scalar(sql).bind(object.source.cast_signed()).bind(&*object.kind);
        query.bind(origin.first_ms).bind(object.time_ms).fetch_one(&self.app.store).await
    }
}

/// Whether a copy that a user has cleared stays so, although the site still has the alarm.
fn stays_cleared(known: &MirroredAlarm, new: &NewAlarm, origin: AlarmOrigin) -> bool {
    let has_recurred = origin.count.map_or(new.status == ACTIVE, |count| count > known.count);
    !has_recurred && origin.delivery != AlarmDelivery::Compared { accepts_commands: false }
}

fn to_copy(id: u64, new: NewAlarm, origin: AlarmOrigin, now_ms: i64) -> Alarm {
    let alarm = Alarm::new(id, new, now_ms);
    Alarm { first_occurrence_ms: origin.first_ms.min(alarm.time_ms), count: origin.count.unwrap_or(1).max(1), ..alarm }
}

async fn load_mirrored(store: &SqlitePool, (device, kind): &(u64, Box<str>)) -> sqlx::Result<Option<MirroredAlarm>> {
    let sql = "SELECT alarm, key, first, count, status FROM site_alarm WHERE device = ? AND type = ?";
    let row = sqlx::query_as(sql).bind(device.cast_signed()).bind(&**kind).fetch_optional(store).await?;
    Ok(row.map(|(alarm, key, first, count, status)| MirroredAlarm { alarm, key, first, count, status }))
}

fn save_statement((device, kind): &(u64, Box<str>), site: u64, row: &MirroredAlarm) -> Statement {
    let sql = "INSERT OR REPLACE INTO site_alarm(type, status, device, site, alarm, key, first, count)
               VALUES (?, ?, ?, ?, ?, ?, ?, ?)";
    let mut values = vec![Value::Text(kind.to_string()), Value::Text(row.status.clone())];
    let numbers = [device.cast_signed(), site.cast_signed(), row.alarm, row.key.into(), row.first, row.count];
    values.extend(numbers.map(Value::Int));
    Statement { sql, values }
}

fn delete_statement(device: u64, kind: &str) -> Statement {
    let values = vec![Value::Int(device.cast_signed()), Value::Text(kind.to_owned())];
    Statement { sql: "DELETE FROM site_alarm WHERE device = ? AND type = ?", values }
}

/// An alarm that a site has raised and not cleared.
pub struct SiteAlarm {
    /// The central id of its device.
    pub device: u64,
    /// Its type.
    pub kind: String,
    /// Identifies it at the site, or is 0.
    pub key: u32,
    /// Its status at the site.
    site_status: String,
    /// The status of the copy, unless that has been deleted.
    central_status: Option<String>,
}

impl SiteAlarm {
    /// Loads those of one site.
    pub async fn load(store: &SqlitePool, site: u64) -> sqlx::Result<Vec<Self>> {
        let sql = "SELECT device, site_alarm.type, key, site_alarm.status, alarm.status
                   FROM site_alarm LEFT JOIN alarm ON alarm.id = site_alarm.alarm WHERE site = ?";
        let rows = sqlx::query_as(sql).bind(site.cast_signed()).fetch_all(store).await?;
        let to_alarm =
            |(device, kind, key, site_status, central_status)| Self { device, kind, key, site_status, central_status };
        Ok(rows.into_iter().map(to_alarm).collect())
    }

    /// Replaces a copy that a user has cleared by a new one, for a site that keeps its alarm open.
    pub async fn raise_again(&self, app: &Arc<App>, caller: &Caller) -> Result<(), ApiError> {
        let _lock = app.object_locks.lock(self.device).await;
        let sql = "SELECT * FROM alarm WHERE id = (SELECT alarm FROM site_alarm WHERE device = ? AND type = ?)";
        let row = sqlx::query(sql).bind(self.device.cast_signed()).bind(&self.kind).fetch_optional(&app.store).await?;
        let Some(cleared) = row.as_ref().map(Alarm::from_row).transpose()? else { return Ok(()) };
        if alarm::find_open(&app.store, self.device, &self.kind).await?.is_some() {
            return Ok(());
        }
        let mut transaction = AlarmTransaction::internal(app, caller);
        let Some(active) = cleared.with_status(ACTIVE, transaction.now_ms)? else { return Ok(()) };
        let id = app.ids.allocate(1, &app.writer).await?;
        transaction.stage(None, Alarm { id, created_ms: transaction.now_ms, ..active })?;
        let sql = "UPDATE site_alarm SET alarm = ? WHERE device = ? AND type = ?";
        let values =
            vec![Value::Int(id.cast_signed()), Value::Int(self.device.cast_signed()), Value::Text(self.kind.clone())];
        transaction.request.change.statements.push(Statement { sql, values });
        transaction.submit().await
    }

    /// If the copy has been deleted: the statement after which the alarm counts as new when the site sends it again.
    pub fn forget_if_deleted(&self) -> Option<Statement> {
        self.central_status.is_none().then(|| delete_statement(self.device, &self.kind))
    }

    /// The status that a user has given the copy, if the site's alarm does not have it yet.
    pub fn pending_status(&self) -> Option<&str> {
        self.central_status.as_deref().filter(|status| *status != ACTIVE && *status != self.site_status)
    }
}

/// At a site: the open alarms of a tenant, newest first.
pub async fn open_alarms(store: &SqlitePool, tenant: &Tenant, limit: u32) -> sqlx::Result<Vec<Alarm>> {
    let sql = "SELECT * FROM alarm INDEXED BY alarm_open_type WHERE status <> 'CLEARED' AND tenant = ?
               ORDER BY id DESC LIMIT ?";
    let rows = sqlx::query(sql).bind(tenant.as_str()).bind(limit).fetch_all(store).await?;
    rows.iter().map(Alarm::from_row).collect()
}

/// At a site: the alarms that have been cleared from `from_ms` on, in the order of their ids.
pub async fn cleared_alarms(
    store: &SqlitePool,
    tenant: &Tenant,
    from_ms: i64,
    after_id: u64,
    limit: u32,
) -> sqlx::Result<Vec<Alarm>> {
    let sql = "SELECT * FROM alarm NOT INDEXED WHERE id > ? AND tenant = ? AND status = 'CLEARED' AND updated >= ?
               ORDER BY id LIMIT ?";
    let query = sqlx::query(sql).bind(after_id.cast_signed()).bind(tenant.as_str()).bind(from_ms).bind(limit);
    query.fetch_all(store).await?.iter().map(Alarm::from_row).collect()
}

/// The message with which the alarm would be raised as it is now.
pub fn to_message(app: &App, caller: &Caller, alarm: &Alarm) -> Arc<Message> {
    let kind = Some(alarm.kind.clone());
    let body = alarm.to_json(app, caller);
    Alarm::KIND.build_message(&caller.principal.tenant, Action::Create, alarm.source, kind, alarm.time(), body)
}

/// At a site: acknowledges or clears an alarm for a user of the centre, unless it has ended. The future must run to
/// completion.
pub async fn acknowledge(app: &Arc<App>, caller: &Caller, alarm: &Alarm, clears: bool) -> Result<(), ApiError> {
    let _lock = app.object_locks.lock(alarm.source).await;
    let open = alarm::find_open(&app.store, alarm.source, &alarm.kind).await?;
    let Some(before) = open.filter(|open| open.id == alarm.id) else { return Ok(()) };
    let mut transaction = AlarmTransaction::internal(app, caller);
    let status = if clears { CLEARED } else { ACKNOWLEDGED };
    let Some(after) = before.with_status(status, transaction.now_ms)? else { return Ok(()) };
    transaction.put(Some(&before), after)?;
    transaction.submit().await
}
