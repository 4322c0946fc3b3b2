//! Moves a device to new hardware.
//!
//! No stored reading moves. The two managed objects exchange what belongs to the hardware instead: the external ids by which
//! inputs find them, their owners, and the descriptions of their values. Their on/off and text values are copied. So
//! everything that knows the old device, by an address or by its number, goes on with the new hardware.
//!
//! The other object is *retired*. It keeps what the new hardware has reported so far, and receives whatever the old hardware
//! still sends. The rules' last safe commands reach the old hardware through it. Its alarms are cleared, and it is in
//! maintenance, so it raises no new ones.
//!
//! Numbers are not carried over, because the new sensor may have measured them somewhere else. For the same reason,
//! both objects record the change, so that their counters start a new baseline.

use std::sync::Arc;

use serde_json::json;
use tidegate_base::json::{write_field, write_string_field};
use tidegate_base::message::Tenant;
use tidegate_base::reading::{DiscreteValue, Quality};
use tidegate_base::text::shorten;
use tidegate_engine::audit;
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_plugin::SourceDirectory as _;
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, Value};

use super::address::candidates;
use super::address_rights::powers_of_outputs_naming;
use super::external_id::ExternalId;
use super::external_id_index::{ADDRESS_TYPE, SERIES_ID_TYPE};
use super::former_addresses::FormerAddress;
use super::hardware_changes::{self, HARDWARE_CHANGES_FIELD};
use super::kept_addresses::keep_statement;
use super::managed_object::{ManagedObject, RETIRED_SUFFIX, RETIRED_TYPE};
use super::pair::DevicePair;
use super::storage::load;
use crate::current_values::{self, CurrentValue, ValueData};
use crate::device_data::object::{Arrival, raw_field, with_braces};
use crate::discrete::ONLINE;
use crate::discrete::cache::DiscreteReport;
use crate::error::ApiError;
use crate::fields::parse_id_address;
use crate::mixed_batch::{self, ParsedObject, reported};
use crate::parsed_object::ObjectLimits;
use crate::reported::{Reaction, ValueReport};
use crate::{App, exchange_statements, gate};

/// The type of the external ids with which a device keeps its other addresses.
const ALIAS_TYPE: &str = "tidegate_Alias";
/// The fields of a managed object that belong to the hardware. The owner is the user with which a device logs in.
const HARDWARE_FIELDS: [&str; 4] = ["owner", "c8y_Hardware", "c8y_Firmware", "c8y_SupportedOperations"];
const MAX_NAME_CHARS: usize = 200;

/// A replacement that has been checked.
pub struct Replacement {
    /// The objects that exchange their hardware.
    pub devices: DevicePair,
    /// The external ids that address either device now, and the kept one afterwards.
    pub addresses: Vec<Box<str>>,
    /// Those of `addresses` that mean the new hardware now.
    pub new_addresses: Vec<Box<str>>,
    kept_ids: Vec<ExternalId>,
    retired_ids: Vec<ExternalId>,
}

/// The objects that replacements have retired.
pub async fn retired_ids(app: &App, tenant: &Tenant) -> sqlx::Result<Vec<u64>> {
    let query = sqlx::query_scalar("SELECT id FROM managed_object_key WHERE tenant = ? AND type = ?");
    query.bind(tenant.as_str()).bind(RETIRED_TYPE).fetch_all(&app.store).await
}

fn names_hardware(id: &ExternalId) -> bool {
    !matches!(&*id.kind, ADDRESS_TYPE | ALIAS_TYPE)
}

impl Replacement {
    /// Plans to move the device `old` to the hardware of the device `new`. The caller must check access to both,
    /// and the rights for their rules.
    pub async fn plan(app: &App, user: &Principal, old: u64, new: u64) -> Result<Self, ApiError> {
        let tenant = &user.tenant;
        gate::check_change(app, user, &[], &powers_of_outputs_naming(app, tenant, [old, new]))?;
        let old_ids = app.inventory.external_ids(old);
        let new_ids = app.inventory.external_ids(new);
        check_devices(app, tenant, old == new, &old_ids, &new_ids).map_err(ApiError::unprocessable)?;
        let mut addresses = Vec::new();
        for (device, ids) in [(old, &old_ids), (new, &new_ids)] {
            for id in ids {
                if !addresses.contains(&id.value) && candidates(app, tenant, &id.value).await? == [device] {
                    addresses.push(id.value.clone());
                }
            }
        }
        let new_addresses =
            addresses.iter().filter(|address| new_ids.iter().any(|id| id.value == **address)).cloned().collect();
        let usual = app.inventory.external_id(tenant, &old.to_string());
        let mut kept_ids: Vec<_> = new_ids.into_iter().filter(names_hardware).collect();
        for address in &addresses {
            let is_usual = usual.as_deref() == Some(&**address);
            if is_usual || kept_ids.iter().all(|id| id.value != *address) {
                let kind = if is_usual { ADDRESS_TYPE } else { ALIAS_TYPE };
                let id = ExternalId { kind: kind.into(), value: address.clone() };
                if app
                    .inventory
                    .find_external_id(tenant, kind, address)
                    .is_some_and(|other| other != old && other != new)
                {
                    return Err(id.conflict_error());
                }
                kept_ids.push(id);
            }
        }
        let limit = app.config.limits.external_ids_per_object;
        if kept_ids.len() > limit {
            return Err(ApiError::unprocessable(format!(
                "The device would have more than {limit} external ids. Delete some with the type {ALIAS_TYPE}, or raise \
                 limits.external_ids_per_object."
            )));
        }
        let retired_ids = old_ids.into_iter().filter(names_hardware).collect();
        Ok(Self { devices: DevicePair { kept: old, retired: new }, addresses, new_addresses, kept_ids, retired_ids })
    }

    /// Whether `address`, by which the caller has named the new device, has come to that device with an earlier replacement.
    /// Repeating a command with another old device must not retire a device that is in use.
    pub fn is_earlier_replacement(&self, app: &App, address: &str) -> bool {
        let ids = app.inventory.external_ids(self.devices.retired);
        ids.iter().any(|id| &*id.kind == ADDRESS_TYPE && &*id.value != address) && parse_id_address(address).is_none()
    }

    /// Commits the replacement and `request` in one transaction. The caller must pass the returned reports to the rules. Not
    /// cancel safe.
    pub async fn commit(
        &self,
        app: &Arc<App>,
        caller: &Caller,
        mut request: PipelineRequest,
    ) -> Result<Vec<ValueReport>, ApiError> {
        let tenant = &caller.principal.tenant;
        let DevicePair { kept, retired } = self.devices;
        let old = load(app, tenant, Some(kept)).await?;
        let new = load(app, tenant, Some(retired)).await?;
        let now_ms = app.clock.now_ms();
        let mut updates = Vec::new();
        for (object, mut fields) in [(&old, hardware_fields(&new)), (&new, retired_fields(&old))] {
            let changes = hardware_changes::with_new_change(app, object, now_ms).await?;
            if !changes.is_empty() {
                write_field(HARDWARE_CHANGES_FIELD, &json!(changes).to_string(), &mut fields);
            }
            updates.push((object.id, to_update(&fields)));
        }
        updates.extend(clear_alarms(app, retired, now_ms).await?.into_iter().map(|alarm| (retired, alarm)));
        let values = current_values::get(app, &self.devices.both()).await?;
        let kept_values = carry_states(&values[1], &values[0]);
        let retired_values = carry_states(&values[0], &values[1]);
        let reports = [(kept, to_report(kept_values, now_ms)), (retired, to_report(retired_values, now_ms))];
        let reports: Vec<_> = reports.into_iter().filter(|(_, report)| !report.values.is_empty()).collect();

        let former = FormerAddress::of_retired(app, tenant, retired).await?;
        request.change.statements.extend(self.statements(tenant));
        request.change.statements.extend(FormerAddress::statements(former.as_slice()));
        audit::action(
            "replace",
            "device",
            &app.inventory.audit_name(kept),
            || json!({"with": app.inventory.audit_name(retired), "retired": format!("id:{retired}")}),
        );
        mixed_batch::commit(app, caller, request, updates, &reports, Reaction::default(), now_ms).await?;
        app.inventory.former_addresses.extend(former);
        let ids = [(kept, &self.kept_ids[..]), (retired, &self.retired_ids[..])];
        app.inventory.set_external_ids(tenant, &ids, (kept, &self.addresses));
        app.current_values.clocks.exchange(self.devices);
        // Inputs and sites cache the descriptions of values by device.
        app.current_values.note_removal();
        Ok(reported(&[], &reports).filter_map(|(device, values)| values.extract(device, |_| true)).collect())
    }

    fn statements(&self, tenant: &Tenant) -> Vec<Statement> {
        let DevicePair { kept, retired } = self.devices;
        let both = self.devices.both().map(|device| Value::Int(device.cast_signed()));
        let mut statements =
            vec![Statement { sql: "DELETE FROM external_id WHERE object IN (?, ?)", values: both.into() }];
        statements.extend(self.kept_ids.iter().map(|id| id.bind_statement(tenant, kept)));
        statements.extend(self.retired_ids.iter().map(|id| id.bind_statement(tenant, retired)));
        statements.extend(self.addresses.iter().map(|address| keep_statement(tenant, address, kept)));
        statements.extend(exchange_statements!("value_description", self.devices));
        statements.extend(exchange_statements!("source_clock", self.devices));
        // Otherwise Home would show the old hardware's readings where the user has pinned those of the new one.
        let sql = "UPDATE OR IGNORE pinned_value SET device = ? WHERE device = ?";
        statements
            .push(Statement { sql, values: vec![Value::Int(kept.cast_signed()), Value::Int(retired.cast_signed())] });
        let sql = "DELETE FROM pinned_value WHERE device = ?";
        statements.push(Statement { sql, values: vec![Value::Int(retired.cast_signed())] });
        statements.extend(self.devices.both().map(current_values::schedule::cancel_statement));
        statements
    }
}

fn check_devices(
    app: &App,
    tenant: &Tenant,
    is_same: bool,
    old_ids: &[ExternalId],
    new_ids: &[ExternalId],
) -> Result<(), &'static str> {
    let ids = || old_ids.iter().chain(new_ids);
    if is_same {
        Err("Both addresses mean the same device. `tidegate device list` shows the address of the new one.")
    } else if ids().any(|id| app.inventory.site_prefixes().covers(tenant, &id.value)) {
        Err("A device of a site cannot be replaced at the central gateway. Replace it at its site.")
    } else if ids().any(|id| &*id.kind == SERIES_ID_TYPE) {
        Err(
            "A series of the InfluxDB API cannot be replaced, because its tags identify it. Write the new points with the old tags.",
        )
    } else if !new_ids.iter().any(names_hardware) {
        Err(
            "The new device has no external id, so its data cannot be redirected. Configure it to post to the old device's object id instead.",
        )
    } else {
        Ok(())
    }
}

/// The fields of a patch that gives another object this one's hardware. `null` removes what this one lacks.
fn hardware_fields(object: &ManagedObject) -> Vec<u8> {
    let body = with_braces(&object.body);
    let body = String::from_utf8_lossy(&body);
    let mut fields = Vec::new();
    for name in HARDWARE_FIELDS {
        write_field(name, raw_field(&body, name).unwrap_or("null"), &mut fields);
    }
    fields
}

fn retired_fields(old: &ManagedObject) -> Vec<u8> {
    let mut fields = hardware_fields(old);
    let name = old.name().map_or_else(|| format!("id:{}", old.id), String::from);
    write_string_field("name", &format!("{}{RETIRED_SUFFIX}", shorten(&name, MAX_NAME_CHARS)), &mut fields);
    write_string_field("type", RETIRED_TYPE, &mut fields);
    write_field("c8y_RequiredAvailability", r#"{"responseInterval":0}"#, &mut fields);
    fields
}

/// Whatever has raised these alarms would look for them at the kept device.
async fn clear_alarms(app: &App, device: u64, now_ms: i64) -> Result<Vec<ParsedObject>, ApiError> {
    let sql = "SELECT DISTINCT type FROM alarm WHERE source = ? AND status <> 'CLEARED'";
    let kinds: Vec<String> = sqlx::query_scalar(sql).bind(device.cast_signed()).fetch_all(&app.store).await?;
    let limits = ObjectLimits::from(&app.config);
    kinds.iter().map(|kind| Ok(ParsedObject::cleared_alarm(kind, now_ms, limits)?)).collect()
}

fn to_update(fields: &[u8]) -> ParsedObject {
    ParsedObject::Update(String::from_utf8_lossy(&with_braces(fields)).into_owned())
}

/// The on/off and text values in `carried`, for a device whose current values are `replaced`. Hardware may report such
/// values only when they change. The other replaced values become unavailable, because they describe other hardware.
fn carry_states(carried: &[CurrentValue], replaced: &[CurrentValue]) -> Vec<(String, DiscreteValue)> {
    let mut values = Vec::new();
    for value in carried.iter().filter(|value| value.quality == Quality::Good) {
        if let ValueData::Discrete(state) = &value.data {
            values.push((value.name().to_string(), state.clone()));
        }
    }
    for name in replaced.iter().map(|value| value.name().to_string()) {
        if values.iter().all(|(carried, _)| *carried != name) {
            // The device must not stay offline for good if only the other hardware has reported its availability.
            let value = if name == ONLINE { DiscreteValue::OnOff(true) } else { DiscreteValue::Unavailable };
            values.push((name, value));
        }
    }
    values
}

/// The copied values count as retained, so they trigger no rule. Unavailable ones can put a rule into its safe state.
fn to_report(values: Vec<(String, DiscreteValue)>, now_ms: i64) -> DiscreteReport {
    let arrival = Arrival { received_ms: now_ms, is_retained: true, ..Arrival::default() };
    DiscreteReport { time_ms: now_ms, values: values.into(), has_objects: false, arrival }
}
