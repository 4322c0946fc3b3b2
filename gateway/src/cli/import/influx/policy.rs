//! Gives each database the name of its imported retention policy, and keeps two policies out of one database.

use anyhow::{Context as _, bail};
use http_body_util::BodyExt as _;
use serde_json::Value;
use tidegate_influx::influxql::{AUTOGEN, PolicyNames, duration_warning, quote};
use tidegate_influx::routes::PREFIX;

use super::options::InfluxImportOptions;
use super::source::survey::SourcePolicy;
use crate::cli::client::GatewayClient;
use crate::cli::terminal::{eprint, print};

/// A database of the gateway, before the import. One that does not exist is like an empty one.
pub(super) struct TargetDatabase<'a> {
    name: &'a str,
    policy_names: PolicyNames,
    has_points: bool,
}

impl<'a> TargetDatabase<'a> {
    pub(super) async fn read(client: &GatewayClient, name: &'a str, has_points: bool) -> anyhow::Result<Self> {
        let results = query(client, &format!("SHOW RETENTION POLICIES ON {}", quote(name, '"'))).await?;
        let rows = results[0]["series"][0]["values"].as_array().into_iter().flatten();
        let names = rows.filter_map(|row| row[0].as_str()).map(str::to_owned).collect();
        Ok(Self { name, policy_names: PolicyNames::new(names), has_points })
    }

    /// Returns the statements that let this database take a policy of the database `source`.
    pub(super) fn plan(
        &self,
        source: &str,
        policy: &SourcePolicy,
        options: &InfluxImportOptions,
    ) -> anyhow::Result<Vec<String>> {
        let name = policy.name.as_str();
        let current = self.policy_names.as_slice()[0].as_str();
        let is_merge_requested = options.retention_policy.is_some() && options.into.is_some();
        // If `autogen` is only an alias, the source's `autogen` may hold other points, so it is merged only on request.
        if name == current || self.policy_names.contains(name) && (name != AUTOGEN || is_merge_requested) {
            return Ok(Vec::new());
        }
        let database = quote(self.name, '"');
        let make_default = |name| format!("ALTER RETENTION POLICY {} ON {database} DEFAULT", quote(name, '"'));
        // Writers that have already moved here have written to the default policy.
        let is_same_policy = policy.is_known_default && !policy.has_separate_autogen;
        if self.policy_names == PolicyNames::default() && (!self.has_points || is_same_policy) {
            let mut statements = vec![format!("CREATE DATABASE {database}"), make_default(name)];
            if policy.has_separate_autogen && !is_merge_requested {
                statements.push(format!("DROP RETENTION POLICY {AUTOGEN} ON {database}"));
            }
            return Ok(statements);
        }
        let target = self.name;
        if !is_merge_requested {
            bail!(
                "the database {target} has the retention policy '{current}' here, but the imported points belong to \
                 '{name}'. To keep them apart, use --database '{source}' --retention-policy '{name}' --into \
                 '{target}_{name}'. If they belong together, use these options with --into '{target}'"
            );
        }
        eprint(&format!("warning: the retention policies '{current}' and '{name}' of {target} get the same points"));
        Ok(vec![make_default(name), make_default(current)])
    }
}

/// Says what becomes of a policy's name and duration.
pub(super) fn describe(database: &str, policy: &SourcePolicy, retention_days: u64) -> anyhow::Result<()> {
    let name = &policy.name;
    if let Some(warning) = policy.duration_ns.and_then(|duration_ns| duration_warning(duration_ns, retention_days)) {
        eprint(&format!("warning: the retention policy '{name}' of {database}: {warning}"));
    }
    print(&[format!("{database} gets the retention policy '{name}', which keeps points for {retention_days} days")])
}

/// Runs the statements of [`TargetDatabase::plan`].
pub(super) async fn run_statements(client: &GatewayClient, statements: &[String]) -> anyhow::Result<()> {
    for statement in statements {
        if let Some(error) = query(client, statement).await?[0]["error"].as_str() {
            bail!("{statement}: {error}");
        }
    }
    Ok(())
}

/// Returns the results of the gateway's InfluxQL.
async fn query(client: &GatewayClient, statement: &str) -> anyhow::Result<Value> {
    let form = form_urlencoded::Serializer::new(String::new()).append_pair("q", statement).finish();
    let body = client.post_form(&format!("{PREFIX}/query"), form).await?.collect().await?.to_bytes();
    let mut response: Value = serde_json::from_slice(&body).context("the gateway's response is not JSON")?;
    response.get_mut("results").map(Value::take).context("the gateway's response has no results")
}
