//! An entry of the audit log: who did what.

use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_store::{Statement, audit_rows};

use super::view::{FieldChange, View, differences};

const MAX_NAME_CHARS: usize = 255;
const MAX_REQUEST_CHARS: usize = 1_000;
/// Further changes of one entry are only counted.
const MAX_CHANGES_BYTES: usize = 8 << 10;

/// Who acts, and from where.
#[derive(Clone)]
pub struct Actor {
    /// The tenant whose log gets the entries.
    pub tenant: Tenant,
    /// See [`AuditRecord::user`].
    pub user: String,
    /// See [`AuditRecord::via`].
    pub via: &'static str,
    /// See [`AuditRecord::from`].
    pub from: Option<String>,
    /// See [`AuditRecord::request`].
    pub request: Option<String>,
}

impl Actor {
    /// An actor on the gateway's own machine.
    pub fn local(tenant: &Tenant, user: &str, via: &'static str) -> Self {
        Self { tenant: tenant.clone(), user: user.to_owned(), via, from: None, request: None }
    }

    /// The gateway, while it starts.
    pub fn startup(tenant: &Tenant) -> Self {
        Self::local(tenant, "tidegate", "startup")
    }

    /// The running gateway.
    pub fn gateway(tenant: &Tenant) -> Self {
        Self::local(tenant, "tidegate", "gateway")
    }

    /// A client of the protocol `via`.
    pub fn client(tenant: &Tenant, user: &str, via: &'static str, address: IpAddr) -> Self {
        Self { from: Some(address.to_canonical().to_string()), ..Self::local(tenant, user, via) }
    }

    /// The other end of an output, with the user that it names.
    pub fn output(tenant: &Tenant, output: &str, user: Option<&str>) -> Self {
        Self { from: Some(output.to_owned()), ..Self::local(tenant, user.unwrap_or(output), "output") }
    }
}

/// What is stored of an entry, besides its id and time.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AuditRecord {
    /// Who acted. For a command from a central gateway, the user there.
    pub user: String,
    /// `http`, `mqtt`, `output`, `startup`, `offline` or `gateway`.
    pub via: String,
    /// The client's IP address, or the name of the output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The method and path of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// Such as `create`, `update`, `delete` or `command`.
    pub action: String,
    /// Such as `input`, `rule`, `user`, `device` or `history`.
    pub kind: String,
    /// The name of the item. For the kind `request`, the path.
    pub name: String,
    /// The changed fields, or the details of an action.
    pub changes: Vec<FieldChange>,
    /// The number of further changes, for which the entry had no space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub omitted_changes: Option<usize>,
}

/// What was done.
pub(super) struct PendingEntry {
    pub(super) action: &'static str,
    kind: &'static str,
    name: String,
    changes: Vec<FieldChange>,
    omitted_changes: usize,
}

impl PendingEntry {
    pub(super) fn new(action: &'static str, kind: &'static str, name: &str, mut changes: Vec<FieldChange>) -> Self {
        let count = changes.len();
        let mut free_bytes = MAX_CHANGES_BYTES;
        changes.retain(|change| {
            let bytes = to_json(change).len();
            let fits = bytes <= free_bytes;
            if fits {
                free_bytes -= bytes;
            }
            fits
        });
        let omitted_changes = count - changes.len();
        Self { action, kind, name: shorten(name, MAX_NAME_CHARS).into_owned(), changes, omitted_changes }
    }

    /// Returns `None` if nothing changes.
    pub(super) fn for_change(kind: &'static str, name: &str, views: &(Option<View>, Option<View>)) -> Option<Self> {
        let changes = differences(views.0.as_ref(), views.1.as_ref());
        let action = match views {
            (None, Some(_)) => "create",
            (Some(_), None) => "delete",
            _ if changes.is_empty() => return None,
            _ => "update",
        };
        Some(Self::new(action, kind, name, changes))
    }

    pub(super) fn into_statement(self, actor: &Actor, time_ms: i64) -> Statement {
        let record = AuditRecord {
            user: shorten(&actor.user, MAX_NAME_CHARS).into_owned(),
            via: actor.via.to_owned(),
            from: actor.from.clone(),
            request: actor.request.as_ref().map(|request| shorten(request, MAX_REQUEST_CHARS).into_owned()),
            action: self.action.to_owned(),
            kind: self.kind.to_owned(),
            name: self.name,
            changes: self.changes,
            omitted_changes: Some(self.omitted_changes).filter(|count| *count > 0),
        };
        // A user's many commands must not displace the same user's few changes. And the other end of an output can
        // name any user, so it must not reach the share of a local one.
        let class = if matches!(self.action, "command" | "trim") { self.action } else { "change" };
        let output = actor.from.as_deref().filter(|_| actor.via == "output").unwrap_or_default();
        let account = format!("{class}/{}/{output}/{}", actor.via, record.user);
        audit_rows::insert_statement(actor.tenant.as_str(), time_ms, account, to_json(&record))
    }
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("invariant: all keys are text")
}
