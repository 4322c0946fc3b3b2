//! The hash of a setup, which shows a central gateway which site has missed a change.
//!
//! The exports of sites differ in the values of their variables. So the reader of a file with variables sends the hash
//! of that shared file. The gateway stores it with the hash of the resulting export, which reveals later edits.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_base::digest::sha256_hex;
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::{ItemKind, SectionShape};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_store::{Statement, StoreError};

use super::export::describe;
use super::plugins::PluginForm;
use super::secrets::SecretForm;

/// Enough to compare setups, and short enough for a table.
const DIGITS: usize = 12;
/// Equals the hash of no export.
const NO_MATCH: i64 = -1;

/// The beginning of a SHA-256 digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShortHash(i64);

impl ShortHash {
    /// The order of fields does not matter.
    pub fn of(document: &Value) -> Self {
        let digest = sha256_hex(document.to_string().as_bytes());
        Self::parse(&digest[..DIGITS]).expect("invariant: a digest is hexadecimal")
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let is_valid = text.len() == DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        i64::from_str_radix(text, 16).ok().filter(|_| is_valid).map(Self)
    }
}

impl fmt::Display for ShortHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0DIGITS$x}", self.0)
    }
}

/// Returns `FILE` for a setup as its file describes it, `FILE+EXPORT` for one that differs, or else `EXPORT`.
pub async fn setup_hash(app: &Gateway, tenant: &Tenant) -> Result<String, ApiError> {
    let _setup_guard = app.setup_locks.lock(tenant.clone()).await;
    let current = export_hash(app, tenant).await?;
    Ok(match load(app).await?.filter(|_| tenant.as_str() == DEFAULT_TENANT) {
        Some((file, export)) if export == current.0 => ShortHash(file).to_string(),
        Some((file, _)) => format!("{}+{current}", ShortHash(file)),
        None => current.to_string(),
    })
}

/// Stores which file the default tenant has just applied. The caller holds its setup lock.
pub(super) async fn record_file(app: &Gateway, file: ShortHash, has_other_items: bool) -> Result<(), ApiError> {
    let export = if has_other_items { NO_MATCH } else { export_hash(app, &DEFAULT_TENANT.into()).await?.0 };
    if load(app).await? != Some((file.0, export)) {
        let sql = "INSERT OR REPLACE INTO meta(k, v) VALUES ('site_file_hash', ?), ('site_export_hash', ?)";
        let values = [file.0, export].map(tidegate_store::Value::Int).into();
        app.writer.commit_bookkeeping(vec![Statement { sql, values }]).await?;
    }
    Ok(())
}

/// The hash of the file that the default tenant has applied last.
pub async fn file_hash(app: &Gateway) -> Result<Option<ShortHash>, ApiError> {
    Ok(load(app).await?.map(|(file, _)| ShortHash(file)))
}

async fn load(app: &Gateway) -> Result<Option<(i64, i64)>, StoreError> {
    let sql = "SELECT a.v, b.v FROM meta a, meta b WHERE a.k = 'site_file_hash' AND b.k = 'site_export_hash'";
    Ok(sqlx::query_as(sql).fetch_optional(&app.store).await?)
}

/// Clients create the items of a feature's optional section by themselves, which is no edit of the set-up.
pub(super) fn counts_for_hash(app: &Gateway, kind: ItemKind) -> bool {
    app.features.section(kind).is_none_or(|section| section.outline().shape != SectionShape::Optional)
}

/// It depends on no secret, and not on the order in which the items were created.
async fn export_hash(app: &Gateway, tenant: &Tenant) -> Result<ShortHash, ApiError> {
    let caller = app.administrator(tenant);
    let mut document = describe(app, &caller, PluginForm::Digest, SecretForm::Reference).await?;
    for outline in app.features.outlines().iter().filter(|outline| !counts_for_hash(app, outline.kind)) {
        document.as_object_mut().and_then(|sections| sections.remove(outline.path[0]));
    }
    Ok(ShortHash::of(&document))
}
