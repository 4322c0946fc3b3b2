//! Adds, changes, revokes and removes sites. The futures must run to completion.

use std::sync::Arc;

use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_engine::audit::{self, View};
use tidegate_server::access::generate_password;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_store::{Statement, Value};

use super::login::hash_key;
use super::presence::{InstanceHistory, SiteState};
use super::quota::limits::{SiteLimits, SiteLimitsPatch, check_sum};
use super::registry::Sites;
use super::site::{Site, SiteRecord};

const MAX_SITES: usize = 1_000;
const MAX_NAME_CHARS: usize = 48;

impl Sites {
    /// Like [`Sites::get`], with the error for an unknown name.
    pub fn require(&self, name: &str) -> Result<Arc<Site>, ApiError> {
        self.get(name).ok_or_else(|| ApiError::not_found("site", "There is no such site. See `tidegate site list`."))
    }

    /// Adds a site, and returns its key.
    pub async fn enrol(&self, name: &str, patch: SiteLimitsPatch) -> Result<String, ApiError> {
        check_name(name)?;
        let _guard = self.change_lock.lock().await;
        let others = self.list();
        if let Some(Site { name, .. }) =
            others.iter().map(Arc::as_ref).find(|site| site.name.eq_ignore_ascii_case(name))
        {
            let message =
                format!("The site {name} exists. For a new key, run `tidegate site create {name} --replace`.");
            return Err(Problem::new(ProblemKind::NameTaken, message).into());
        }
        if others.len() >= MAX_SITES {
            return Err(ApiError::unprocessable(format!("A gateway can have {MAX_SITES} sites. Remove unused ones.")));
        }
        let limits = patch.apply(SiteLimits::default());
        self.check_limits(name, limits)?;
        let adoptable = self.count_adoptable(name).await?;
        self.check_reservation((limits.max_devices as usize).saturating_sub(adoptable))?;
        let key = generate_password();
        let key_hash = hash_key(&key);
        let id = self.app.ids.allocate(1, &self.app.writer).await?;
        let values = vec![Value::Text(name.to_owned()), Value::Blob(key_hash.clone().into()), limits.to_column()];
        let insert = statement("INSERT INTO site(name, key_hash, limits, id) VALUES (?, ?, ?, ?)", values, id);
        audit::change("site", name, || (None, Some(audit_view(limits))));
        self.app.writer.commit_rows(vec![insert]).await?;
        let site = Site::new(id, name, SiteRecord { key_hash, limits, ..SiteRecord::default() });
        self.insert(site);
        self.update_disk_weight();
        Ok(key)
    }

    /// Changes the limits that `patch` names. Devices and values beyond a lowered limit stay.
    pub async fn set_limits(&self, name: &str, patch: SiteLimitsPatch) -> Result<(), ApiError> {
        let _guard = self.change_lock.lock().await;
        let site = self.require(name)?;
        let before = site.record.lock().limits;
        let limits = patch.apply(before);
        // Lowering must also work while the sum is too high, as after a change of the configuration.
        if limits.max_devices > before.max_devices || limits.max_values > before.max_values {
            self.check_limits(name, limits)?;
        }
        let covered = self.devices_of(&site).len().max(before.max_devices as usize);
        self.check_reservation((limits.max_devices as usize).saturating_sub(covered))?;
        let update = statement("UPDATE site SET limits = ? WHERE id = ?", vec![limits.to_column()], site.id);
        audit::change("site", name, || (Some(audit_view(before)), Some(audit_view(limits))));
        self.app.writer.commit_bookkeeping(vec![update]).await?;
        let mut record = site.record.lock();
        record.limits = limits;
        record.refusal = None;
        drop(record);
        self.app.inventory.site_prefixes().reserve(&site.tenant, name, limits.max_devices);
        self.update_disk_weight();
        Ok(())
    }

    /// Replaces a site's key, and returns the new one. A silent site keeps its alarm until the key is used.
    pub async fn replace_key(&self, name: &str) -> Result<String, ApiError> {
        let _guard = self.change_lock.lock().await;
        let site = self.require(name)?;
        let key = generate_password();
        let key_hash = hash_key(&key);
        let sql = "UPDATE site SET key_hash = ?, revoked = 0 WHERE id = ?";
        let update = statement(sql, vec![Value::Blob(key_hash.clone().into())], site.id);
        audit::action("replace-key", "site", name, || json!({}));
        self.app.writer.commit_bookkeeping(vec![update]).await?;
        let mut record = site.record.lock();
        record.key_hash = key_hash;
        record.instances = InstanceHistory::default();
        std::mem::take(&mut record.revoked).cancel();
        if record.state() == SiteState::Revoked {
            record.set_state(SiteState::Waiting, &self.app);
        }
        Ok(key)
    }

    /// Refuses a site's key from now on. This also works in a full store.
    pub async fn revoke(&self, name: &str) -> Result<(), ApiError> {
        let _guard = self.change_lock.lock().await;
        let site = self.require(name)?;
        let update = statement("UPDATE site SET revoked = 1 WHERE id = ?", Vec::new(), site.id);
        audit::action("revoke", "site", name, || json!({}));
        self.app.writer.commit_bookkeeping(vec![update]).await?;
        self.disconnect(&site);
        Ok(())
    }

    /// Forgets a site. Its devices and their history stay, as the centre's own.
    pub async fn remove(&self, name: &str) -> Result<(), ApiError> {
        let _guard = self.change_lock.lock().await;
        let site = self.require(name)?;
        let _device_guard = site.device_lock.lock().await;
        audit::change("site", name, || (Some(audit_view(site.record.lock().limits)), None));
        self.app.writer.delete_rows(vec![statement("DELETE FROM site WHERE id = ?", Vec::new(), site.id)]).await?;
        self.disconnect(&site);
        self.by_name.write().remove(name);
        self.app.inventory.site_prefixes().release(&site.tenant, name);
        let devices = std::mem::take(&mut site.record.lock().devices);
        for device in devices {
            self.forget_device(device);
        }
        self.update_disk_weight();
        Ok(())
    }

    fn disconnect(&self, site: &Site) {
        let mut record = site.record.lock();
        record.set_state(SiteState::Revoked, &self.app);
        record.refusal = None;
        record.instances = InstanceHistory::default();
        record.revoked.cancel();
    }

    fn check_limits(&self, name: &str, limits: SiteLimits) -> Result<(), ApiError> {
        let others = self.list().into_iter().filter(|site| *site.name != *name);
        let all: Vec<_> = others.map(|site| site.record.lock().limits).chain([limits]).collect();
        check_sum(&all, self.app.config.limits.objects_per_tenant)
    }
}

/// The site's id is the last parameter.
fn statement(sql: &'static str, mut values: Vec<Value>, site: u64) -> Statement {
    values.push(Value::Int(site.cast_signed()));
    Statement { sql, values }
}

fn audit_view(limits: SiteLimits) -> View {
    View::public(json!(limits))
}

fn check_name(name: &str) -> Result<(), ApiError> {
    let is_valid = name.len() <= MAX_NAME_CHARS
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_valid {
        return Ok(());
    }
    Err(ApiError::unprocessable(format!(
        "name: must have 1 to {MAX_NAME_CHARS} ASCII letters, digits and . _ -, and begin with a letter or a digit"
    )))
}
