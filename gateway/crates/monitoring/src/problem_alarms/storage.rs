//! Stores the planner's changes as ordinary alarms, and reads them back after a restart.
//!
//! | Alarm | Source | Type |
//! |---|---|---|
//! | Of a device | The device | `tidegate_Problem` |
//! | Of a part | The gateway's object | `tidegate_Problem_` and the subject |
//! | The summary | The gateway's object | `tidegate_Problems` |
//!
//! The fragment `tidegate_Problem` lists an alarm's causes. There is no other stored state.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde_json::json;
use tidegate_base::message::Tenant;
use tidegate_base::problems::{FeatureComponent, ItemKind, Subject};
use tidegate_core::App;
use tidegate_core::alarms::raising;
use tidegate_core::devices::descriptions;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::status::labelled_rule;
use tidegate_server::http::caller::Caller;

use super::planner::{AlarmChange, OpenAlarms};
use super::problem::{AlarmSubject, Cause, SiteProblem};
use super::texts;
use crate::gateway_object;
use crate::status::device_name;

pub(super) const DEVICE_TYPE: &str = "tidegate_Problem";
const PART_TYPE_PREFIX: &str = "tidegate_Problem_";
pub(super) const SUMMARY_TYPE: &str = "tidegate_Problems";

/// The index has only open alarms. A central gateway also has the alarms that its sites have forwarded, which it must
/// not clear. Those were created later than they occurred.
const OPEN_ALARMS_SQL: &str = "SELECT tenant, source, type,
        CASE WHEN json_valid('{' || body || '}') THEN ('{' || body || '}') -> '$.tidegate_Problem.causes' END
    FROM alarm INDEXED BY alarm_open_type
    WHERE status <> 'CLEARED' AND type GLOB 'tidegate_Problem*' AND first = created";

/// A copy of a site's alarm takes the place of ours on the same device, and then belongs to the site.
const STILL_OPEN_SQL: &str = "SELECT source, type FROM alarm INDEXED BY alarm_open_type
    WHERE status <> 'CLEARED' AND type GLOB 'tidegate_Problem*' AND tenant = ?
      AND NOT EXISTS (SELECT 1 FROM site_alarm WHERE device = source AND site_alarm.type = alarm.type AND site_alarm.alarm = id)";

pub(super) async fn load_open_alarms(app: &Gateway) -> sqlx::Result<HashMap<Tenant, OpenAlarms>> {
    let rows: Vec<(String, u64, String, Option<String>)> =
        sqlx::query_as(OPEN_ALARMS_SQL).fetch_all(&app.store).await?;
    let mut tenants = HashMap::<Tenant, OpenAlarms>::new();
    for (tenant, source, kind, causes) in rows {
        // A client can edit the fragment. An alarm without causes is updated or cleared.
        let causes = causes.and_then(|causes| serde_json::from_str(&causes).ok()).unwrap_or_default();
        add_alarm(app, tenants.entry(tenant.as_str().into()).or_default(), source, &kind, causes);
    }
    Ok(tenants)
}

/// The open alarms of a tenant, without their causes.
pub(super) async fn still_open(app: &Gateway, tenant: &Tenant) -> sqlx::Result<OpenAlarms> {
    let rows: Vec<(u64, String)> = sqlx::query_as(STILL_OPEN_SQL).bind(tenant.as_str()).fetch_all(&app.store).await?;
    let mut open = OpenAlarms::default();
    for (source, kind) in rows {
        add_alarm(app, &mut open, source, &kind, BTreeSet::new());
    }
    Ok(open)
}

fn add_alarm(app: &Gateway, open: &mut OpenAlarms, source: u64, kind: &str, causes: BTreeSet<Cause>) {
    if kind == SUMMARY_TYPE {
        open.summary = Some(BTreeSet::new());
    } else if kind == DEVICE_TYPE {
        open.causes.insert(AlarmSubject::Device(source), causes);
    } else if let Some(part) = part_of_type(kind, &app.features.components()) {
        open.causes.insert(AlarmSubject::Part(part), causes);
    }
}

/// The part that an alarm of this type is about.
pub(super) fn part_of_type(kind: &str, declared: &[&'static FeatureComponent]) -> Option<Subject> {
    Subject::from_key(kind.strip_prefix(PART_TYPE_PREFIX)?, declared)
}

/// Commits a change in the caller's tenant.
pub(super) async fn store(state: &Gateway, caller: &Caller, change: &AlarmChange) -> Result<(), ApiError> {
    let app = &state.core;
    match change {
        AlarmChange::Put(subject, causes) => put(state, caller, subject, causes).await,
        AlarmChange::PutSummary { added, earlier } => {
            let label = |problem: &SiteProblem| SiteProblem {
                subject: with_label(state, caller, &problem.subject),
                cause: problem.cause.clone(),
            };
            let added: Vec<_> = added.iter().map(label).collect();
            let text = texts::summarize(&added, *earlier, |id| device_name(app, id));
            let source = gateway_object::find_or_create(app, caller).await?;
            raising::put_internal(app, caller, source, SUMMARY_TYPE, json!({"text": text})).await
        }
        AlarmChange::Clear(AlarmSubject::Device(id)) if !app.inventory.exists(&caller.principal.tenant, *id) => Ok(()),
        AlarmChange::Clear(AlarmSubject::Device(id)) => raising::clear_internal(app, caller, *id, DEVICE_TYPE).await,
        AlarmChange::Clear(subject) => clear_on_gateway(app, caller, &alarm_type(subject)).await,
        AlarmChange::ClearSummary => clear_on_gateway(app, caller, SUMMARY_TYPE).await,
    }
}

fn alarm_type(subject: &AlarmSubject) -> String {
    match subject {
        AlarmSubject::Device(_) => DEVICE_TYPE.to_owned(),
        AlarmSubject::Part(part) => format!("{PART_TYPE_PREFIX}{part}"),
    }
}

/// The subject for an alarm's text, which calls a rule as people do.
fn with_label(state: &Gateway, caller: &Caller, subject: &AlarmSubject) -> AlarmSubject {
    if let AlarmSubject::Part(Subject::Item(ItemKind::Rule, name)) = subject
        && let Some(rule) = state.rules.get(&caller.principal.tenant, name)
        && let Some(label) = &rule.label
    {
        return AlarmSubject::Part(labelled_rule(label));
    }
    subject.clone()
}

async fn put(
    state: &Gateway,
    caller: &Caller,
    subject: &AlarmSubject,
    causes: &BTreeSet<Cause>,
) -> Result<(), ApiError> {
    let app = &state.core;
    let tenant = &caller.principal.tenant;
    let source = match subject {
        // Its alarm was deleted with it.
        AlarmSubject::Device(id) if !app.inventory.exists(tenant, *id) => return Ok(()),
        AlarmSubject::Device(id) => *id,
        AlarmSubject::Part(_) => gateway_object::find_or_create(app, caller).await?,
    };
    let description = descriptions::load(app, tenant, &[source]).await?.remove(&source).unwrap_or_default();
    let label_of = |name: &str| {
        let label = description.values.get(name).and_then(|value| value.label.as_deref());
        label.unwrap_or(name).to_owned()
    };
    let text = texts::describe(&with_label(state, caller, subject), causes, label_of);
    let fields = json!({"text": text, "tidegate_Problem": {"causes": causes}});
    raising::put_internal(app, caller, source, &alarm_type(subject), fields).await
}

async fn clear_on_gateway(app: &Arc<App>, caller: &Caller, kind: &str) -> Result<(), ApiError> {
    match gateway_object::find(app, &caller.principal.tenant).await? {
        Some(source) => raising::clear_internal(app, caller, source, kind).await,
        None => Ok(()),
    }
}
