//! Stores what sites say about their devices, and routes commands by it.
//!
//! Settable values are read from the store for each command, so that a large fleet needs no memory for them.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_core::devices::descriptions::{MAX_DESCRIBED_VALUES, describe_statement};
use tidegate_core::devices::hardware_changes::{self, HARDWARE_CHANGES_FIELD};
use tidegate_core::devices::managed_object::RETIRED_TYPE;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, ParsedObject, store_objects};
use tidegate_engine::writer::Change;
use tidegate_input::command::link::{SiteDevice, SiteDirectory, SiteSettable};
use tidegate_server::http::json_response::to_json;
use tidegate_store::{Statement, StoreError, Value};

use super::state::{Centre, LinkState};
use crate::link::wire::{DeviceProfile, Refusals};
use crate::sites::{DEVICE_TYPE, DeviceRequest, Priority, Site, SiteRequest};

/// The limit on a device's profile is the first number, plus the second for each value. So the quotas on devices and
/// values also bound the disk space of profiles.
const PROFILE_BYTES: usize = 16 << 10;
const PROFILE_BYTES_PER_VALUE: usize = 512;
const MAX_SHOWN_CHARS: usize = 64;

/// The column `site_device.body`. It is empty for a device that the site has not described or has removed, and `lost`
/// for one that the site has lost.
#[derive(Serialize, Deserialize)]
struct StoredProfile {
    /// The last update of the device. It is not repeated, so that a change at the centre stands.
    patch: String,
    settable: Option<Vec<SiteSettable>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_retired: bool,
}

/// Returns the names of the values.
fn check_profile(profile: &DeviceProfile) -> Result<Vec<&str>, String> {
    let mut names = BTreeSet::new();
    for SiteSettable { value, .. } in profile.settable.iter().flatten() {
        let invalid = |reason| format!("The settable value {:?} {reason}.", shorten(&value.name, MAX_SHOWN_CHARS));
        value.check(PROFILE_BYTES).map_err(invalid)?;
        if !names.insert(value.name.as_str()) {
            return Err(invalid("is listed twice".to_owned()));
        }
    }
    names.extend(profile.descriptions.keys().map(String::as_str));
    let max_bytes = PROFILE_BYTES + PROFILE_BYTES_PER_VALUE * names.len().min(MAX_DESCRIBED_VALUES);
    if to_json(profile).len() > max_bytes {
        return Err(format!("Its labels and choices may have {max_bytes} bytes. Shorten them."));
    }
    Ok(names.into_iter().collect())
}

fn to_request(profile: &DeviceProfile) -> DeviceRequest<'_> {
    let priority = if profile.series { Priority::Series } else { Priority::Equipment };
    DeviceRequest { local_id: &profile.address, name: profile.name.as_deref(), priority }
}

fn patch_for(site: &Site, profile: &DeviceProfile) -> String {
    let mut patch = json!({"name": site.device_name(profile.name.as_ref().unwrap_or(&profile.address))});
    if profile.model.is_some() || profile.manufacturer.is_some() {
        patch["c8y_Hardware"] = json!({"model": profile.model, "manufacturer": profile.manufacturer});
    }
    if !profile.hardware_changes.is_empty() {
        patch[HARDWARE_CHANGES_FIELD] = json!(profile.hardware_changes);
    }
    if profile.retired {
        patch["type"] = RETIRED_TYPE.into();
        patch["c8y_RequiredAvailability"] = json!({"responseInterval": 0});
    }
    patch.to_string()
}

/// A replacement or a restore of the site can bring a retired device back into use.
fn reinstatement() -> ParsedObject {
    ParsedObject::Update(json!({"type": DEVICE_TYPE, "c8y_RequiredAvailability": null}).to_string())
}

fn profile_statements(device: u64, profile: DeviceProfile, patch: String) -> Vec<Statement> {
    let with_text = |sql, text| Statement { sql, values: vec![Value::Int(device.cast_signed()), Value::Text(text)] };
    let body = json!(StoredProfile { patch, settable: profile.settable, is_retired: profile.retired }).to_string();
    let names = json!(Vec::from_iter(profile.descriptions.keys())).to_string();
    let mut statements = vec![
        with_text("UPDATE site_device SET body = ?2 WHERE device = ?1 AND body != ?2", body),
        with_text("UPDATE site_device SET address = ?2 WHERE device = ?1 AND address != ?2", profile.address),
        with_text(
            "DELETE FROM value_description WHERE device = ? AND name NOT IN (SELECT value FROM json_each(?))",
            names,
        ),
    ];
    statements.extend(profile.descriptions.iter().map(|(name, described)| describe_statement(device, name, described)));
    statements
}

impl Centre {
    /// A device that is refused does not hold up the others.
    pub(super) async fn store_profiles(
        &self,
        sender: &SiteRequest,
        link: &LinkState,
        profiles: Vec<DeviceProfile>,
    ) -> Result<Refusals, ApiError> {
        let wanted: Vec<_> = profiles.iter().map(to_request).collect();
        let devices = self.sites.devices(sender, &wanted).await?;
        // A device exists at the site even if its profile is refused.
        for device in devices.iter().flatten() {
            self.sites.confirm_device(&sender.site, *device);
        }
        let mut refusals = Refusals::new();
        let mut updates = Vec::new();
        let mut statements = Vec::new();
        let mut replacements = Vec::new();
        let app = &self.sites.app;
        for (profile, device) in profiles.into_iter().zip(devices) {
            let device = match self.admit_profile(sender, device, &profile).await {
                Ok(device) => device,
                Err(error) if error.is_temporary() => return Err(error),
                Err(error) => {
                    refusals.insert(profile.address, error.to_string());
                    continue;
                }
            };
            link.record_described(device);
            let patch = patch_for(&sender.site, &profile);
            let stored = self.load_profile(device).await?;
            if !profile.retired && stored.as_ref().is_some_and(|stored| stored.is_retired) {
                updates.push((device, reinstatement()));
            }
            if stored.is_none_or(|stored| stored.patch != patch) {
                updates.push((device, ParsedObject::Update(patch.clone())));
                if let Some(&time_ms) = profile.hardware_changes.last()
                    && !hardware_changes::load(app, &sender.site.tenant, device).await?.contains(&time_ms)
                {
                    replacements.push((device, time_ms));
                }
            }
            statements.extend(profile_statements(device, profile, patch));
        }
        if !statements.is_empty() {
            let caller = &self.sites.caller;
            let change = Change::writing_rows(statements);
            let now_ms = app.clock.now_ms();
            store_objects(app, caller, updates, &mut Vec::new(), change, BatchOrigin::Posted, now_ms).await?;
        }
        if let Some(observer) = app.observer() {
            for (device, time_ms) in replacements {
                observer.on_hardware_changed(&sender.site.tenant, device, time_ms).await;
            }
        }
        Ok(refusals)
    }

    /// A site of version 0.5.0 does not say what it has `removed`. It is the authority, so nothing counts as lost then.
    pub(super) async fn compare_devices(
        &self,
        sender: &SiteRequest,
        link: &LinkState,
        existing: &[String],
        removed: Option<&BTreeSet<String>>,
    ) -> Result<(), ApiError> {
        // The list of one gateway says nothing about the devices of another.
        if self.is_key_shared(sender, link, None).await {
            return Ok(());
        }
        let existing = existing.iter().filter_map(|address| self.sites.find_device(&sender.site, address)).collect();
        self.sites.withdraw_others(&sender.site, &existing, removed).await
    }

    async fn admit_profile(
        &self,
        sender: &SiteRequest,
        device: Result<u64, ApiError>,
        profile: &DeviceProfile,
    ) -> Result<u64, ApiError> {
        let device = device?;
        let names = check_profile(profile).map_err(ApiError::unprocessable)?;
        self.sites.admit_values(sender, device, &names, to_request(profile).priority).await?;
        Ok(device)
    }

    async fn load_profile(&self, device: u64) -> sqlx::Result<Option<StoredProfile>> {
        let query = sqlx::query_scalar("SELECT body FROM site_device WHERE device = ?").bind(device.cast_signed());
        let body: Option<String> = query.fetch_optional(&self.sites.app.store).await?;
        Ok(body.and_then(|body| serde_json::from_str(&body).ok()))
    }
}

impl SiteDirectory for Centre {
    fn find<'a>(&'a self, tenant: &'a Tenant, device: u64) -> BoxFuture<'a, Result<Option<SiteDevice>, StoreError>> {
        Box::pin(async move {
            let Some(site) = self.sites.site_of(device).filter(|site| site.tenant == *tenant) else { return Ok(None) };
            let Some(address) = self.sites.local_id(&site, device) else { return Ok(None) };
            let name = &site.name;
            let settable = match self.load_profile(device).await? {
                _ if site.is_revoked() => Err(format!("the site '{name}' is revoked")),
                None => Err(format!("the site '{name}' no longer has this device, or has not described it yet")),
                Some(profile) => profile.settable.ok_or_else(|| {
                    format!("the site '{name}' does not allow that; add `setValues = true` to its output")
                }),
            };
            let link = self.link(&site);
            self.check_shared_key(&site, &link);
            Ok(Some(SiteDevice { queue: link.commands.clone(), address, settable }))
        })
    }
}
