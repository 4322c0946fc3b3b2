//! Stores a site file while it is being applied, so that the gateway can finish it after a kill or a failed write.
//!
//! Storing the journal is the commit point. A full store can refuse the journal, but not the commits after it. To finish
//! a file, the gateway plans it again, because a plan contains only what is left.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::gate::Power;
use tidegate_core::reported::TargetLossPolicy;
use tidegate_engine::audit;
use tidegate_engine::store_admission::StoreAdmission;
use tidegate_engine::writer::{Change, WriteError};
use tidegate_feature::Gateway;
use tidegate_feature::site_file::ItemKind;
use tidegate_server::access::Roles;
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, WriteEffect};

use super::hash::ShortHash;
use super::occasion::Occasion;
use super::plan::{AttachedFile, DataPolicy, ItemNames};
use super::{FILE_SECTIONS, PLUGIN_CONTENT};

/// The row with the [`JournalEntry`]. The other rows are named after the digests of their files.
const ENTRY_PART: &str = "entry";
/// The largest journal that a full store accepts, for a site file that adds no items.
const MAX_BYTES_IN_FULL_STORE: u64 = 1 << 20;
/// The rows of an item, with their indexes and its audit entry, can exceed its text by this factor.
const ROW_BYTES_PER_TEXT_BYTE: u64 = 3;
const OVERHEAD_BYTES_PER_CHANGE: u64 = 8 << 10;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ApplyOptions {
    pub(super) prune: bool,
    pub(super) file_hash: Option<ShortHash>,
    pub(super) occasion: Occasion,
    #[serde(default)]
    pub(super) data: DataPolicy,
    #[serde(default)]
    pub(super) target_loss: TargetLossPolicy,
    /// Whether the rules are stored without the checks that new rules get, because they have been accepted before.
    #[serde(skip)]
    pub(super) trusts_rules: bool,
}

/// A request to apply a site file. Later releases must be able to read it.
#[derive(Serialize, Deserialize)]
pub(super) struct JournalEntry {
    /// Without the contents of its files, until [`load`] returns it.
    pub(super) document: Value,
    pub(super) files: Vec<AttachedFile>,
    pub(super) options: ApplyOptions,
    pub(super) deletions: ItemNames,
    /// See [`super::plan::Planner::dropped`].
    #[serde(default)]
    pub(super) dropped: ItemNames,
    user: String,
    roles: String,
}

impl JournalEntry {
    pub(super) fn new(caller: &Caller, document: &Value, options: ApplyOptions) -> Self {
        Self {
            document: without_file_contents(document),
            files: Vec::new(),
            options,
            deletions: ItemNames::new(),
            dropped: ItemNames::new(),
            user: caller.principal.user.to_string(),
            roles: caller.principal.roles.to_string(),
        }
    }

    /// Rebuilds the caller, with the roles that it had at the time of the request.
    pub(super) fn caller(&self, app: &Gateway, tenant: &Tenant) -> Result<Caller, ApiError> {
        let mut caller = Caller::internal(tenant, app.base_url());
        caller.principal.user = self.user.as_str().into();
        caller.principal.roles = self.roles.parse().map_err(unreadable)?;
        Ok(caller)
    }

    /// Replaces the tenant's journal, and returns the admission of the changes.
    pub(super) async fn store(
        &self,
        app: &Gateway,
        tenant: &Tenant,
        size: PlanSize,
    ) -> Result<StoreAdmission, WriteError> {
        let entry = serde_json::to_vec(self).expect("invariant: an entry is JSON");
        let mut statements = vec![delete_statement(tenant), insert_statement(tenant, ENTRY_PART, entry.into())];
        for file in &self.files {
            statements.extend(file.new_content.clone().map(|content| insert_statement(tenant, &file.digest, content)));
        }
        let bytes = statements.iter().map(|statement| statement.bytes() as u64).sum::<u64>();
        // Items can be corrected, disabled and deleted in a full store.
        let grows = size.adds_items || bytes > MAX_BYTES_IN_FULL_STORE;
        let effect = if grows { WriteEffect::Grows } else { WriteEffect::Bookkeeping };
        audit::suspended(app.writer.commit(Change { effect, statements, ..Change::default() })).await?;
        Ok(if grows { size.admission(bytes) } else { StoreAdmission::with_extra_bytes(0) })
    }
}

/// How much a plan writes.
#[derive(Clone, Copy)]
pub(super) struct PlanSize {
    pub(super) change_count: usize,
    /// Whether it creates an item, or uploads a file.
    pub(super) adds_items: bool,
}

impl PlanSize {
    /// The admission of the changes whose journal has `journal_bytes`.
    pub(super) fn admission(self, journal_bytes: u64) -> StoreAdmission {
        let overhead_bytes = OVERHEAD_BYTES_PER_CHANGE * self.change_count as u64;
        StoreAdmission::with_extra_bytes(ROW_BYTES_PER_TEXT_BYTE * journal_bytes + overhead_bytes)
    }
}

/// Checks that the caller may replace the tenant's journal, and so leave its file applied in part.
pub(super) async fn check_replacement(app: &Gateway, caller: &Caller) -> Result<(), ApiError> {
    let sql = "SELECT CAST(content AS TEXT) ->> 'roles' FROM site_file_journal WHERE tenant = ? AND part = ?";
    let query = sqlx::query_scalar(sql).bind(caller.principal.tenant.as_str()).bind(ENTRY_PART);
    let roles: Option<String> = query.fetch_optional(&app.store).await?;
    let roles: Roles = roles.and_then(|roles| roles.parse().ok()).unwrap_or(Roles::NONE);
    let powers: Vec<_> = roles.iter().map(|role| Power::of_role("replacing an unfinished site file", role)).collect();
    gate::check_use(app, &caller.principal, &powers)
}

/// The tenants that have a journal.
pub(super) async fn tenants(app: &Gateway) -> sqlx::Result<Vec<Tenant>> {
    let names: Vec<String> =
        sqlx::query_scalar("SELECT DISTINCT tenant FROM site_file_journal").fetch_all(&app.store).await?;
    Ok(names.iter().map(|name| Tenant::from(name.as_str())).collect())
}

/// Returns the tenant's entry with its complete document, and the size of the journal.
pub(super) async fn load(app: &Gateway, tenant: &Tenant) -> Result<Option<(JournalEntry, u64)>, ApiError> {
    let query = sqlx::query_as("SELECT part, content FROM site_file_journal WHERE tenant = ?");
    let parts: Vec<(String, Vec<u8>)> = query.bind(tenant.as_str()).fetch_all(&app.store).await?;
    if parts.is_empty() {
        return Ok(None);
    }
    let parts: BTreeMap<_, _> = parts.into_iter().collect();
    let entry = parts.get(ENTRY_PART).map_or(&[][..], Vec::as_slice);
    let mut entry: JournalEntry = serde_json::from_slice(entry).map_err(unreadable)?;
    for file in &entry.files {
        let content = match parts.get(&file.digest) {
            Some(content) => STANDARD.encode(content),
            None => STANDARD.encode(stored_content(app, tenant, file).await?),
        };
        let section = app.features.outline(file.kind).and_then(|outline| entry.document.get_mut(outline.path[0]));
        let item = section.and_then(|section| section.get_mut(&file.item)?.as_object_mut());
        item.ok_or_else(|| unreadable("an item is missing"))?.insert(PLUGIN_CONTENT.to_owned(), content.into());
    }
    super::upgrade_defaults::upgrade_stored(&mut entry.document);
    Ok(Some((entry, parts.values().map(|content| content.len() as u64).sum())))
}

pub(super) async fn delete(app: &Gateway, tenant: &Tenant) -> Result<(), WriteError> {
    audit::suspended(app.writer.delete_rows(vec![delete_statement(tenant)])).await
}

async fn stored_content(app: &Gateway, tenant: &Tenant, file: &AttachedFile) -> Result<Bytes, ApiError> {
    let deleted = || ApiError::unprocessable(format!("The file of '{}' has been deleted.", file.item));
    if file.kind == ItemKind::Table {
        return Ok(app.tables.file(tenant, &file.item).await?.ok_or_else(deleted)?.into());
    }
    let plugins = app.registry.list(tenant).await?;
    let version = plugins.values().flatten().find(|version| version.digest == file.digest).ok_or_else(deleted)?;
    Ok(app.registry.body(tenant, version).await?)
}

/// Files can be large, and most of them are stored already.
fn without_file_contents(document: &Value) -> Value {
    let copy_item = |item: &Value| match item.as_object() {
        Some(fields) => {
            let kept = fields.iter().filter(|(name, _)| *name != PLUGIN_CONTENT);
            kept.map(|(name, value)| (name.clone(), value.clone())).collect()
        }
        None => Value::Null,
    };
    let copy_section = |(name, section): (&String, &Value)| match section.as_object() {
        Some(items) if FILE_SECTIONS.contains(&name.as_str()) => {
            (name.clone(), items.iter().map(|(name, item)| (name.clone(), copy_item(item))).collect())
        }
        _ => (name.clone(), section.clone()),
    };
    document.as_object().into_iter().flatten().map(copy_section).collect()
}

fn insert_statement(tenant: &Tenant, part: &str, content: Bytes) -> Statement {
    use tidegate_store::Value::{Blob, Text};

    // It inserts nothing if the tenant has been removed in the meantime.
    let sql = "INSERT OR REPLACE INTO site_file_journal(tenant, part, content)
               SELECT name, ?, ? FROM tenant WHERE name = ? AND removed IS NULL";
    Statement { sql, values: vec![Text(part.to_owned()), Blob(content), Text(tenant.to_string())] }
}

fn delete_statement(tenant: &Tenant) -> Statement {
    let values = vec![tidegate_store::Value::Text(tenant.to_string())];
    Statement { sql: "DELETE FROM site_file_journal WHERE tenant = ?", values }
}

fn unreadable(reason: impl std::fmt::Display) -> ApiError {
    ApiError::unprocessable(format!("The stored site file is unreadable: {reason}."))
}
