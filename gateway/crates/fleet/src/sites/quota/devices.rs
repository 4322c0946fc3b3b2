//! Finds and creates the devices of a site.
//!
//! A device has the external id `SITE:device:ID`. A site's name has no colon, so no choice of `ID` gives the id of
//! another site's device. An uplink in Cumulocity's format creates the same ids, so a site that changes its format
//! *adopts* its devices with their history. So does a site that is removed and enrolled again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;
use tidegate_base::json::{MAX_NAME_CHARS, is_too_long};
use tidegate_core::devices::creation::store_new_objects;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::devices::managed_object::{self, NewManagedObject};
use tidegate_core::devices::site_prefixes::SITE_SEPARATOR;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, ParsedObject, store_objects};
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_engine::writer::Change;
use tidegate_server::http::request::json_limits;
use tidegate_store::{Statement, Value};

use super::Priority;
use crate::sites::login::SiteRequest;
use crate::sites::registry::Sites;
use crate::sites::site::Site;

pub(crate) const DEVICE_TYPE: &str = "tidegate_SiteDevice";

/// A device that a site has named.
#[derive(Clone, Copy)]
pub(crate) struct DeviceRequest<'a> {
    /// Its address at the site.
    pub(crate) local_id: &'a str,
    pub(crate) name: Option<&'a str>,
    pub(crate) priority: Priority,
}

fn serial(site: &Site, local_id: &str) -> String {
    [&site.name, SITE_SEPARATOR, local_id].concat()
}

fn check_local_id(site: &Site, local_id: &str) -> Result<(), ApiError> {
    ExternalId::new(SERIAL_TYPE, local_id)?;
    if is_too_long(&serial(site, local_id)) {
        return Err(ApiError::unprocessable(format!(
            "With the prefix '{}', the device's id is longer than {MAX_NAME_CHARS} characters. Shorten it.",
            serial(site, "")
        )));
    }
    Ok(())
}

fn assign_statement(site: &Site, device: u64) -> Statement {
    let values = [device, site.id].map(|id| Value::Int(id.cast_signed())).to_vec();
    Statement { sql: "INSERT OR REPLACE INTO site_device(device, site) VALUES (?, ?)", values }
}

impl Sites {
    /// The central id of the device that the site calls `local_id`.
    pub fn find_device(&self, site: &Site, local_id: &str) -> Option<u64> {
        self.find_serial(site, local_id).filter(|device| site.record.lock().devices.contains(device))
    }

    /// What the site calls a device.
    pub fn local_id(&self, site: &Site, device: u64) -> Option<String> {
        let prefix = serial(site, "");
        let mut candidates = Vec::new();
        self.app.inventory.for_each_external_id(device, |id| {
            if let Some(local_id) = id.strip_prefix(&prefix) {
                candidates.push(local_id.to_owned());
            }
        });
        candidates.into_iter().find(|local_id| self.find_device(site, local_id) == Some(device))
    }

    /// Finds or creates devices. Returns the central id of each, or why the site
    /// cannot have it. The future must run to completion.
    pub(crate) async fn devices(
        &self,
        request: &SiteRequest,
        wanted: &[DeviceRequest<'_>],
    ) -> Result<Vec<Result<u64, ApiError>>, ApiError> {
        let site = &request.site;
        let _guard = site.device_lock.lock().await;
        request.check_not_revoked()?;
        let limit = site.record.lock().limits.max_devices;
        if wanted.iter().any(|wanted| self.find_device(site, wanted.local_id).is_none()) {
            self.add_missing(site, wanted, limit).await?;
        }
        let resolve = |&DeviceRequest { local_id, priority, .. }: &DeviceRequest<'_>| {
            if let Some(device) = self.find_device(site, local_id) {
                return Ok(device);
            }
            check_local_id(site, local_id)?;
            if self.find_serial(site, local_id).is_some_and(|device| self.site_of(device).is_some()) {
                let message = "On the central gateway, another site's device has this external id. Remove it there.";
                return Err(ApiError::unprocessable(message));
            }
            Err(self.refuse_count(site, limit, "devices", priority))
        };
        Ok(wanted.iter().map(resolve).collect())
    }

    /// Checks that the centre can keep this many more objects free for a site.
    pub(crate) fn check_reservation(&self, additional: usize) -> Result<(), ApiError> {
        let limit = self.app.config.limits.objects_per_tenant;
        let free = limit.saturating_sub(self.app.inventory.used_or_reserved(&self.caller.principal.tenant));
        if additional <= free {
            return Ok(());
        }
        Err(ApiError::unprocessable(format!(
            "maxDevices: needs {additional} more managed objects, but only {free} are neither used nor reserved for a \
             site; choose less, or raise limits.objects_per_tenant"
        )))
    }

    /// How many devices a new site of this name would adopt. They need no further objects.
    pub(crate) async fn count_adoptable(&self, name: &str) -> sqlx::Result<usize> {
        // A site's name has no character that is special in a pattern.
        let sql = "SELECT count(*) FROM external_id WHERE tenant = ? AND type = ? AND value GLOB ?";
        let query = sqlx::query_scalar(sql).bind(self.caller.principal.tenant.as_str()).bind(SERIAL_TYPE);
        let count: u32 = query.bind(format!("{name}{SITE_SEPARATOR}*")).fetch_one(&self.app.store).await?;
        Ok(count as usize)
    }

    fn find_serial(&self, site: &Site, local_id: &str) -> Option<u64> {
        self.app.inventory.find_external_id(&site.tenant, SERIAL_TYPE, &serial(site, local_id))
    }

    async fn add_missing(&self, site: &Arc<Site>, wanted: &[DeviceRequest<'_>], limit: u32) -> Result<(), ApiError> {
        let existing = self.devices_of(site).len();
        let mut adopted = BTreeSet::new();
        let mut created = BTreeMap::new();
        for &DeviceRequest { local_id, name, priority } in wanted {
            if existing + adopted.len() + created.len() >= priority.limit(limit) {
                continue;
            }
            match self.find_serial(site, local_id) {
                Some(device) if self.site_of(device).is_none() => {
                    adopted.insert(device);
                }
                None if !created.contains_key(local_id) && check_local_id(site, local_id).is_ok() => {
                    created.insert(local_id, self.new_device(site, local_id, name)?);
                }
                _ => {}
            }
        }
        if !adopted.is_empty() {
            self.adopt(site, adopted).await?;
        }
        if !created.is_empty() {
            self.create(site, created.into_values().collect()).await?;
        }
        Ok(())
    }

    fn new_device(&self, site: &Site, local_id: &str, name: Option<&str>) -> Result<NewManagedObject, ApiError> {
        let body = json!({
            "name": site.device_name(name.unwrap_or(local_id)),
            "type": DEVICE_TYPE,
            "c8y_IsDevice": {},
            "com_cumulocity_model_Agent": {},
            "externalIds": [{"type": SERIAL_TYPE, "externalId": serial(site, local_id)}],
        });
        let limits = json_limits(&self.app.config);
        Ok(managed_object::parse(body.to_string().as_bytes(), &self.caller.principal.user, &limits)?)
    }

    async fn create(&self, site: &Arc<Site>, new: Vec<NewManagedObject>) -> Result<(), ApiError> {
        let count = new.len() as u64;
        let assign = |first_id: u64| (first_id..first_id + count).map(|id| assign_statement(site, id)).collect();
        let mode = ProcessingOptions::skipping_full_topics();
        let (created, _) = store_new_objects(&self.app, &self.caller, mode, new, assign).await?;
        let mut known = site.values.lock().await;
        for device in created {
            self.index_device(site, device.id);
            known.add_device(device.id);
        }
        Ok(())
    }

    /// The previous owner loses its access, so that creating a site's ids in advance gains nothing.
    async fn adopt(&self, site: &Arc<Site>, devices: BTreeSet<u64>) -> Result<(), ApiError> {
        let patch = json!({"owner": &*self.caller.principal.user}).to_string();
        let updates = devices.iter().map(|device| (*device, ParsedObject::Update(patch.clone()))).collect();
        let mut change = Change::writing_rows(devices.iter().map(|device| assign_statement(site, *device)).collect());
        let now_ms = self.app.clock.now_ms();
        // Nothing says what users have deleted from their history so far, so a replay must leave it alone.
        let sql = "INSERT INTO site_deletion(site, address, kind, first, last) VALUES (?, '', '', ?, ?)";
        let values = [site.id.cast_signed(), i64::MIN, now_ms].map(Value::Int).into();
        change.statements.push(Statement { sql, values });
        store_objects(&self.app, &self.caller, updates, &mut Vec::new(), change, BatchOrigin::Posted, now_ms).await?;
        for device in devices {
            self.index_device(site, device);
        }
        // Their history and values count from now on.
        site.record.lock().disk_check = None;
        Ok(site.values.lock().await.refresh(&self.app, self.devices_of(site)).await?)
    }
}
