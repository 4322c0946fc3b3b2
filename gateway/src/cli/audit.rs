//! `tidegate audit`: shows who changed what.

use clap::{Args, Subcommand};
use tidegate_audit::AuditEntry;
use tidegate_audit::api::{AUDIT_PATH, AuditPage, MAX_LIMIT};
use tidegate_engine::audit::{AuditRecord, FieldChange};

use super::client::ClientArgs;
use super::terminal::{eprint, print};

/// `tidegate audit`
#[derive(Args, Debug)]
pub(crate) struct AuditArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Only entries of this user
    #[arg(long, global = true, value_name = "USER")]
    by: Option<String>,
    /// Only this action, such as create, update, delete or command
    #[arg(long, global = true)]
    action: Option<String>,
    /// Only this kind of item, such as input, rule, output, user, device or history
    #[arg(long, global = true)]
    kind: Option<String>,
    /// Only the item of this name
    #[arg(long, global = true)]
    name: Option<String>,
    /// Only entries that contain this text
    #[arg(long, global = true, value_name = "TEXT")]
    search: Option<String>,
    /// The earliest time, such as 2027-03-01 or -7d
    #[arg(long, global = true, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// The end of the period
    #[arg(long, global = true, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// The maximum number of entries
    #[arg(long, global = true, value_name = "COUNT", default_value_t = 50)]
    limit: usize,
    /// Print each entry as a line of JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Option<AuditCommand>,
}

#[derive(Subcommand, Debug)]
enum AuditCommand {
    /// List the entries (the default)
    List,
}

impl AuditArgs {
    fn path(&self, limit: usize, before: Option<&str>) -> String {
        let filters = [
            ("user", self.by.as_deref()),
            ("action", self.action.as_deref()),
            ("kind", self.kind.as_deref()),
            ("name", self.name.as_deref()),
            ("search", self.search.as_deref()),
            ("from", self.from.as_deref()),
            ("to", self.to.as_deref()),
            ("before", before),
        ];
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.append_pair("limit", &limit.to_string());
        query.extend_pairs(filters.into_iter().filter_map(|(name, value)| Some((name, value?))));
        format!("{AUDIT_PATH}?{}", query.finish())
    }
}

/// Runs `tidegate audit`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: AuditArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    let mut remaining = args.limit;
    let mut last_id = None;
    loop {
        let path = args.path(remaining.min(MAX_LIMIT), last_id.as_deref());
        let AuditPage { entries, has_more, hint } = serde_json::from_value(client.get_unlimited(&path).await?)?;
        remaining = remaining.saturating_sub(entries.len());
        for entry in entries {
            print(&if args.json { vec![serde_json::to_string(&entry)?] } else { entry_lines(&entry) })?;
            last_id = Some(entry.id);
        }
        if last_id.is_none() {
            eprint(hint.as_deref().unwrap_or("No entries match."));
        } else if has_more && remaining == 0 {
            eprint("Older entries match too. To see them, raise --limit.");
        }
        if !has_more || remaining == 0 {
            return Ok(());
        }
    }
}

fn entry_lines(AuditEntry { time, record, .. }: &AuditEntry) -> Vec<String> {
    let AuditRecord { user, via, from, request, action, kind, name, changes, omitted_changes } = record;
    let origin = from.as_ref().map_or_else(|| via.clone(), |from| format!("{via} {from}"));
    let mut lines = vec![format!("{time}  {user} ({origin})  {action} {kind} {name}")];
    lines.extend(request.iter().map(|request| format!("    {request}")));
    for FieldChange { field, old, new } in changes {
        lines.push(match (old, new) {
            (Some(old), Some(new)) => format!("    {field}: {old} -> {new}"),
            (Some(old), None) => format!("    {field}: removed {old}"),
            (None, Some(new)) if action == "update" => format!("    {field}: added {new}"),
            (None, Some(new)) => format!("    {field}: {new}"),
            (None, None) => format!("    {field}"),
        });
    }
    lines.extend(omitted_changes.map(|count| format!("    and {count} more")));
    lines
}
