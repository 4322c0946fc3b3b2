//! The registry of uploaded plugins: stores components and scripts in the database, and loads them on demand.
//!
//! An upload is compiled, linked and configured before it is stored, so unusable plugins are never stored. Each upload
//! becomes an immutable version of its name, and the number of a deleted version is never reused. A version is loaded
//! once for all of its users, and stays in memory as long as any of them holds it. Because uploads are in the database,
//! backups, store limits and tenant removal cover them.

mod source;

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use serde::de::IgnoredAny;
use serde_json::json;
use sqlx::SqlitePool;
use tidegate_base::digest::sha256_hex;
use tidegate_base::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::locks::{KeyedLocks, KeyedSemaphore};
use tidegate_base::message::Tenant;
use tidegate_plugin::{Plugin, PluginError, PluginFault, PluginId, PluginSource, Plugins, WeakPlugin, World};
use tidegate_store::{Statement, StoreError, Value};

pub use self::source::{PluginLanguage, plugin_source, script_world};
use super::writer::{WriteError, Writer};
use crate::audit::{self, View};

const MAX_NAME_CHARS: usize = 64;
/// Limit on the names that a tenant ever uses, because a name's version counter outlives its versions.
const MAX_NAMES_PER_TENANT: i64 = 10_000;
/// Limits on uploads that are running or queued, in total and per tenant. Each keeps its body in memory.
const MAX_CONCURRENT_UPLOADS: usize = 8;
const MAX_CONCURRENT_UPLOADS_PER_TENANT: usize = 4;
/// The settings that a plugin gets if none are given.
pub const EMPTY_SETTINGS: &str = "{}";

/// Limits on a tenant's uploads.
#[derive(Clone, Copy, Debug)]
pub struct RegistryLimits {
    /// Limit on the versions of all plugins together.
    pub max_versions: u64,
    /// Limit on their total size.
    pub max_bytes: u64,
}

/// A request to upload a plugin.
#[derive(Clone, Debug)]
pub struct PluginUpload {
    /// The plugin's name. The upload becomes its next version.
    pub name: String,
    /// The format of the body.
    pub language: PluginLanguage,
    /// The plugin's world. Optional for a component, which declares its own.
    pub world: Option<World>,
    /// JSON settings that `configure` must accept. If absent, `configure` is tried with an empty object, which it may
    /// reject.
    pub settings: Option<String>,
    /// The user who uploads the plugin.
    pub author: String,
    /// Whether that user is an operator.
    pub is_by_operator: bool,
    /// The component or the script.
    pub body: Bytes,
}

/// The metadata of one version of a plugin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PluginVersion {
    /// The plugin's name.
    pub name: String,
    /// The version number, starting at 1.
    pub version: u32,
    /// The interface that the plugin implements.
    pub world: World,
    /// The format of the body.
    pub language: PluginLanguage,
    /// SHA-256 of the body, hex.
    pub digest: String,
    /// Size of the body in bytes.
    pub size: u64,
    /// The user who uploaded it.
    pub author: String,
    /// Upload time in ms since the epoch.
    pub created_ms: i64,
}

impl PluginVersion {
    fn audit_view(&self) -> View {
        View::public(json!({"version": self.version, "world": self.world.name(), "digest": self.digest}))
    }

    /// The id of this version in the sandbox.
    #[must_use]
    pub fn id(&self, tenant: &Tenant) -> PluginId {
        PluginId { tenant: Some(tenant.clone()), name: self.name.as_str().into(), version: self.version }
    }
}

/// The result of a successful upload.
#[derive(Clone, Debug)]
pub struct UploadResult {
    /// The new version.
    pub version: PluginVersion,
    /// The plugin's error, if it was tried with empty settings and rejected them.
    pub settings_error: Option<Box<str>>,
}

/// Why a plugin could not be loaded, stored or deleted.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The tenant has no such plugin or version.
    #[error(
        "There is no plugin '{name}'{}.",
        version.map(|version| format!(" in version {version}")).unwrap_or_default()
    )]
    Missing {
        /// The plugin's name.
        name: String,
        /// The requested version, or `None` for any.
        version: Option<u32>,
    },
    /// The upload is invalid or exceeds a limit.
    #[error(transparent)]
    Invalid(#[from] InvalidInput),
    /// The plugin cannot be loaded.
    #[error(transparent)]
    Plugin(#[from] PluginError),
    /// An operator who saves an input gets the latest version of its driver, so nobody else may supply that version.
    #[error("Access is denied. Uploading a driver needs the role ROLE_TIDEGATE_OPERATOR.")]
    NeedsOperator,
    /// Too many uploads are in progress.
    #[error("Too many plugins are being uploaded.")]
    Busy,
    /// The database could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The database could not be written.
    #[error(transparent)]
    Refused(#[from] WriteError),
}

impl From<sqlx::Error> for RegistryError {
    fn from(error: sqlx::Error) -> Self {
        Self::Store(error.into())
    }
}

/// Stores and loads the uploaded plugins of all tenants.
pub struct PluginRegistry {
    readers: SqlitePool,
    writer: Writer,
    plugins: Plugins,
    limits: RegistryLimits,
    /// Limits concurrent uploads.
    upload_permits: KeyedSemaphore<Tenant>,
    /// Serializes a tenant's uploads, because each checks the limits on versions and bytes.
    upload_locks: KeyedLocks<Tenant>,
    load_locks: KeyedLocks<PluginId>,
    loaded: Mutex<HashMap<PluginId, WeakPlugin>>,
}

impl PluginRegistry {
    /// Creates a registry for the plugins in the database.
    #[must_use]
    pub fn new(readers: SqlitePool, writer: Writer, plugins: Plugins, limits: RegistryLimits) -> Self {
        Self {
            readers,
            writer,
            plugins,
            limits,
            upload_permits: KeyedSemaphore::new(MAX_CONCURRENT_UPLOADS, MAX_CONCURRENT_UPLOADS_PER_TENANT),
            upload_locks: KeyedLocks::new(),
            load_locks: KeyedLocks::new(),
            loaded: Mutex::default(),
        }
    }

    /// The sandbox that the plugins are loaded into.
    #[must_use]
    pub fn plugins(&self) -> &Plugins {
        &self.plugins
    }

    /// Stores an upload as the next version of its name. `now_ms` is the time since the epoch.
    ///
    /// # Errors
    /// Fails if the plugin is invalid, a limit is reached, or the commit fails. Nothing is stored in that case.
    pub fn upload<'a>(
        &'a self,
        tenant: &'a Tenant,
        upload: PluginUpload,
        now_ms: i64,
    ) -> BoxFuture<'a, Result<UploadResult, RegistryError>> {
        Box::pin(async move {
            check_name(&upload.name)?;
            if let Some(Err(error)) = upload.settings.as_deref().map(|text| json::parse::<IgnoredAny>(text.as_bytes()))
            {
                return Err(InvalidInput::new("settings", format!("must be JSON text: {error}")).into());
            }
            let source = plugin_source(upload.language, upload.world, &upload.body)?;
            let _permit = self.upload_permits.try_acquire(tenant).ok_or(RegistryError::Busy)?;
            let _upload_guard = self.upload_locks.lock(tenant.clone()).await;
            let plugin = self.load_next_version(tenant, &upload, source).await?;
            let digest = sha256_hex(&upload.body);
            let stored = self.store_version(tenant, &plugin, upload, digest.clone(), now_ms).await;
            match stored {
                Ok(_) => self.cache_loaded(&plugin),
                Err(_) => self.delete_compiled_code_if_unused(&digest).await?,
            }
            stored
        })
    }

    /// Runs the checks of [`PluginRegistry::upload`] without storing anything, and returns the plugin for trials. Its
    /// compiled code stays for the upload, until [`PluginRegistry::delete_compiled_code_if_unused`] is called.
    pub fn check_upload<'a>(
        &'a self,
        tenant: &'a Tenant,
        upload: &'a PluginUpload,
    ) -> BoxFuture<'a, Result<Plugin, RegistryError>> {
        Box::pin(async move {
            check_name(&upload.name)?;
            let source = plugin_source(upload.language, upload.world, &upload.body)?;
            let _permit = self.upload_permits.try_acquire(tenant).ok_or(RegistryError::Busy)?;
            let plugin = self.load_next_version(tenant, upload, source).await?;
            self.validate(tenant, &plugin, upload).await?;
            Ok(plugin)
        })
    }

    async fn load_next_version(
        &self,
        tenant: &Tenant,
        upload: &PluginUpload,
        source: PluginSource<'_>,
    ) -> Result<Plugin, RegistryError> {
        let version = self.next_version(tenant, upload).await?;
        let id = PluginId { tenant: Some(tenant.clone()), name: upload.name.as_str().into(), version };
        self.plugins.load(id, source).await.map_err(|error| match error {
            PluginError::Component { reason, .. } => unusable_error(reason),
            // Loading runs a script once to validate it.
            PluginError::Fault { fault, .. } if fault != PluginFault::Stopped => unusable_error(fault),
            error => error.into(),
        })
    }

    async fn store_version(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        upload: PluginUpload,
        digest: String,
        now_ms: i64,
    ) -> Result<UploadResult, RegistryError> {
        let settings_error = self.validate(tenant, plugin, &upload).await?;
        let PluginUpload { name, language, author, body, .. } = upload;
        let world = plugin.world();
        let version = plugin.id().version;
        let size = body.len() as u64;
        let version = PluginVersion { name, version, world, language, digest, size, author, created_ms: now_ms };
        audit::change("plugin", &version.name, || (None, Some(version.audit_view())));
        self.writer.commit_rows(version.insert_statements(tenant, body)).await?;
        Ok(UploadResult { version, settings_error })
    }

    /// Checks the tenant's limits, and returns the next version number.
    async fn next_version(&self, tenant: &Tenant, upload: &PluginUpload) -> Result<u32, RegistryError> {
        let RegistryLimits { max_versions, max_bytes } = self.limits;
        let (count, total_bytes): (i64, i64) =
            sqlx::query_as("SELECT count(*), ifnull(sum(size), 0) FROM plugin WHERE tenant = ?")
                .bind(tenant.as_str())
                .fetch_one(&self.readers)
                .await?;
        let advice = "delete unused versions";
        if count.cast_unsigned() >= max_versions {
            let text = format!(
                "A tenant may have at most {max_versions} versions of plugins (plugins.versions_per_tenant); {advice}."
            );
            return Err(InvalidInput::new("", text).into());
        }
        if total_bytes.cast_unsigned() + upload.body.len() as u64 > max_bytes {
            let text =
                format!("The plugins of a tenant may have at most {max_bytes} bytes (plugins.tenant_bytes); {advice}.");
            return Err(InvalidInput::new("", text).into());
        }
        let last_version: Option<u32> =
            sqlx::query_scalar("SELECT version FROM plugin_name WHERE tenant = ? AND name = ?")
                .bind(tenant.as_str())
                .bind(&upload.name)
                .fetch_optional(&self.readers)
                .await?;
        if last_version.is_none() {
            let name_count: i64 = sqlx::query_scalar("SELECT count(*) FROM plugin_name WHERE tenant = ?")
                .bind(tenant.as_str())
                .fetch_one(&self.readers)
                .await?;
            if name_count >= MAX_NAMES_PER_TENANT {
                let text = format!(
                    "must be a name that was used before: a tenant may use at most {MAX_NAMES_PER_TENANT} names"
                );
                return Err(InvalidInput::new("name", text).into());
            }
        }
        Ok(last_version.unwrap_or_default() + 1)
    }

    /// Checks the plugin's world, and that it accepts the given settings. If none were given, returns the plugin's
    /// error for empty settings, if it has one.
    async fn validate(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        upload: &PluginUpload,
    ) -> Result<Option<Box<str>>, RegistryError> {
        let world = plugin.world();
        if world == World::Driver && !upload.is_by_operator {
            return Err(RegistryError::NeedsOperator);
        }
        if let Some(requested) = upload.world.filter(|requested| *requested != world) {
            let text = format!("is '{}', but the component is of the kind '{}'", requested.name(), world.name());
            return Err(InvalidInput::new("world", text).into());
        }
        let other = self.versions_of(tenant, &upload.name).await?.into_iter().find(|other| other.world != world);
        if let Some(PluginVersion { version, world: other, .. }) = other {
            let text = format!(
                "belongs to a {} (version {version}); this upload is a {} and needs another name",
                other.name(),
                world.name()
            );
            return Err(InvalidInput::new("name", text).into());
        }
        let settings = upload.settings.as_deref();
        match (self.plugins.run_trials(tenant, plugin, settings.unwrap_or(EMPTY_SETTINGS), Vec::new()).await, settings)
        {
            (Ok(_), _) => Ok(None),
            (Err(PluginError::Settings(text)), None) => Ok(Some(text)),
            (Err(PluginError::Settings(text)), Some(_)) => Err(InvalidInput::new("settings", text).into()),
            (Err(PluginError::Fault { fault, .. }), _) if fault != PluginFault::Stopped => {
                let text = match settings {
                    None => format!(
                        "configure failed on the settings {EMPTY_SETTINGS}: {fault}. It must return an error text for \
                         settings that it cannot use; use the parameter 'settings' to try other settings"
                    ),
                    Some(_) => format!("configure failed on these settings: {fault}"),
                };
                Err(InvalidInput::new("", text).into())
            }
            (Err(error), _) => Err(error.into()),
        }
    }

    /// Loads a version of a plugin, by default the latest.
    ///
    /// # Errors
    /// [`RegistryError::Missing`], or the plugin can no longer be loaded.
    pub fn get<'a>(
        &'a self,
        tenant: &'a Tenant,
        name: &'a str,
        version: Option<u32>,
    ) -> BoxFuture<'a, Result<Plugin, RegistryError>> {
        Box::pin(async move {
            let id = |version| PluginId { tenant: Some(tenant.clone()), name: name.into(), version };
            if let Some(plugin) = version.and_then(|version| self.get_loaded(&id(version))) {
                return Ok(plugin);
            }
            let row = self.version(tenant, name, version).await?;
            let id = id(row.version);
            let _load_guard = self.load_locks.lock(id.clone()).await;
            if let Some(plugin) = self.get_loaded(&id) {
                return Ok(plugin);
            }
            let body = self.body(tenant, &row).await?;
            let plugin = self.plugins.reload(id, plugin_source(row.language, Some(row.world), &body)?).await?;
            self.cache_loaded(&plugin);
            Ok(plugin)
        })
    }

    /// Returns the metadata of a version, by default the latest.
    ///
    /// # Errors
    /// [`RegistryError::Missing`].
    pub async fn version(
        &self,
        tenant: &Tenant,
        name: &str,
        version: Option<u32>,
    ) -> Result<PluginVersion, RegistryError> {
        let mut versions = self.versions_of(tenant, name).await?;
        versions.retain(|row| version.is_none_or(|requested| row.version == requested));
        versions.pop().ok_or_else(|| RegistryError::Missing { name: name.to_owned(), version })
    }

    /// The body of a version.
    ///
    /// # Errors
    /// [`RegistryError::Missing`] if it was deleted meanwhile.
    pub async fn body(
        &self,
        tenant: &Tenant,
        PluginVersion { name, version, .. }: &PluginVersion,
    ) -> Result<Bytes, RegistryError> {
        let body: Option<Vec<u8>> =
            sqlx::query_scalar("SELECT body FROM plugin WHERE tenant = ? AND name = ? AND version = ?")
                .bind(tenant.as_str())
                .bind(name)
                .bind(version)
                .fetch_optional(&self.readers)
                .await?;
        body.map(Bytes::from).ok_or_else(|| RegistryError::Missing { name: name.clone(), version: Some(*version) })
    }

    /// The versions of all of a tenant's plugins, by name and oldest first.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn list(&self, tenant: &Tenant) -> Result<BTreeMap<String, Vec<PluginVersion>>, RegistryError> {
        let mut plugins: BTreeMap<String, Vec<PluginVersion>> = BTreeMap::new();
        for version in self.query_versions(tenant, None).await? {
            plugins.entry(version.name.clone()).or_default().push(version);
        }
        Ok(plugins)
    }

    /// The versions of one plugin, oldest first. Empty if the plugin does not exist.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn versions_of(&self, tenant: &Tenant, name: &str) -> Result<Vec<PluginVersion>, RegistryError> {
        self.query_versions(tenant, Some(name)).await
    }

    async fn query_versions(&self, tenant: &Tenant, name: Option<&str>) -> Result<Vec<PluginVersion>, RegistryError> {
        let rows: Vec<VersionRow> = sqlx::query_as(
            "SELECT name, version, world, language, digest, size, author, created FROM plugin
             WHERE tenant = ? AND name = ifnull(?, name) ORDER BY name, version",
        )
        .bind(tenant.as_str())
        .bind(name)
        .fetch_all(&self.readers)
        .await?;
        rows.into_iter().map(PluginVersion::from_row).collect()
    }

    /// Deletes versions of one plugin. The caller must ensure that nothing uses them.
    ///
    /// # Errors
    /// Fails if the commit fails.
    pub async fn delete(&self, tenant: &Tenant, versions: &[PluginVersion]) -> Result<(), RegistryError> {
        let delete = |row: &PluginVersion| Statement {
            sql: "DELETE FROM plugin WHERE tenant = ? AND name = ? AND version = ?",
            values: vec![
                Value::Text(tenant.to_string()),
                Value::Text(row.name.clone()),
                Value::Int(row.version.into()),
            ],
        };
        for version in versions {
            audit::change("plugin", &version.name, || (Some(version.audit_view()), None));
        }
        let statements = versions.iter().map(delete).collect();
        self.writer.delete_rows(statements).await?;
        self.release_resources(tenant, versions).await
    }

    /// Removes the cache entries, quarantines and compiled code of versions whose rows have been deleted.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn release_resources(
        &self,
        tenant: &Tenant,
        versions: impl IntoIterator<Item = &PluginVersion>,
    ) -> Result<(), RegistryError> {
        for row in versions {
            let id = row.id(tenant);
            self.lock_loaded().remove(&id);
            self.plugins.quarantine().lift(tenant, &id);
            self.delete_compiled_code_if_unused(&row.digest).await?;
        }
        Ok(())
    }

    /// Deletes compiled code that no plugin needs, as left behind by a crash or a restored backup.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub async fn prune_compiled_code(&self) -> Result<(), RegistryError> {
        let digests: Vec<String> =
            sqlx::query_scalar("SELECT DISTINCT digest FROM plugin").fetch_all(&self.readers).await?;
        self.plugins.prune_compiled(digests.into_iter().collect::<HashSet<_>>()).await;
        Ok(())
    }

    /// Clears the code cache of `digest`, unless a stored version of any tenant still has that digest.
    pub async fn delete_compiled_code_if_unused(&self, digest: &str) -> Result<(), RegistryError> {
        let is_used: bool = sqlx::query_scalar("SELECT EXISTS (SELECT 1 FROM plugin WHERE digest = ?)")
            .bind(digest)
            .fetch_one(&self.readers)
            .await?;
        if !is_used {
            self.plugins.remove_compiled(digest).await;
        }
        Ok(())
    }

    fn get_loaded(&self, id: &PluginId) -> Option<Plugin> {
        self.lock_loaded().get(id).and_then(WeakPlugin::upgrade)
    }

    fn cache_loaded(&self, plugin: &Plugin) {
        let mut loaded = self.lock_loaded();
        loaded.retain(|_, plugin| plugin.upgrade().is_some());
        loaded.insert(plugin.id().clone(), plugin.downgrade());
    }

    fn lock_loaded(&self) -> MutexGuard<'_, HashMap<PluginId, WeakPlugin>> {
        self.loaded.lock()
    }
}

type VersionRow = (String, u32, String, String, String, i64, String, i64);

impl PluginVersion {
    fn from_row(
        (name, version, world, language, digest, size, author, created_ms): VersionRow,
    ) -> Result<Self, RegistryError> {
        let unknown_value = |column: &str| StoreError::Damaged(format!("plugin '{name}' has an unknown {column}"));
        let name_of = |language: &PluginLanguage| language.name();
        Ok(Self {
            world: World::from_name(&world).ok_or_else(|| unknown_value("world"))?,
            language: PluginLanguage::ALL
                .into_iter()
                .find(|candidate| name_of(candidate) == language)
                .ok_or_else(|| unknown_value("language"))?,
            version,
            digest,
            size: size.cast_unsigned(),
            author,
            created_ms,
            name,
        })
    }

    /// The statements insert nothing if the tenant has been removed in the meantime.
    fn insert_statements(&self, tenant: &Tenant, body: Bytes) -> Vec<Statement> {
        let tenant = || Value::Text(tenant.to_string());
        let (name, version) = (|| Value::Text(self.name.clone()), || Value::Int(self.version.into()));
        vec![
            Statement {
                sql: "INSERT INTO plugin(tenant, name, version, world, language, digest, size, author, created, body)
                      SELECT name, ?, ?, ?, ?, ?, ?, ?, ?, ? FROM tenant WHERE name = ? AND removed IS NULL",
                values: vec![
                    name(),
                    version(),
                    Value::Text(self.world.name().to_owned()),
                    Value::Text(self.language.name().to_owned()),
                    Value::Text(self.digest.clone()),
                    Value::Int(self.size.cast_signed()),
                    Value::Text(self.author.clone()),
                    Value::Int(self.created_ms),
                    Value::Blob(body),
                    tenant(),
                ],
            },
            Statement {
                sql: "INSERT OR REPLACE INTO plugin_name(tenant, name, version)
                      SELECT name, ?, ? FROM tenant WHERE name = ? AND removed IS NULL",
                values: vec![name(), version(), tenant()],
            },
        ]
    }
}

fn unusable_error(reason: impl std::fmt::Display) -> RegistryError {
    InvalidInput::new("", format!("The plugin cannot be used: {reason}")).into()
}

/// A name is a lowercase letter followed by lowercase letters, digits and hyphens. Names of built-in plugins are
/// reserved.
fn check_name(name: &str) -> Result<(), InvalidInput> {
    let is_valid = name.len() <= MAX_NAME_CHARS
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    if !is_valid {
        let text =
            format!("must have 1 to {MAX_NAME_CHARS} lowercase letters, digits and hyphens, and start with a letter");
        return Err(InvalidInput::new("name", text));
    }
    if tidegate_plugin::is_reserved_name(name) {
        return Err(InvalidInput::new("name", format!("is reserved: '{name}' is built in")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn names_are_lowercase_and_not_built_in() {
        for good in ["a", "hot-pumps", "v2", "a-", &"a".repeat(64)] {
            assert_eq!(check_name(good), Ok(()), "{good}");
        }
        for bad in ["", "1a", "-a", "A", "a_b", "a.b", "a/b", "ä", "type-filter", &"a".repeat(65)] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }
}
