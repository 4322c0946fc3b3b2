//! The `rules` lines of the status.

use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_base::text::{pluralize, shorten};
use tidegate_core::data_guard::DataOwner;
use tidegate_feature::Gateway;
use tidegate_feature::status::{StatusProblem, labelled_rule, problem_sentence, tenant_suffix};
use tidegate_server::access::Principal;

use super::quotes::may_quote;
use super::sees_all_tenants;

/// Expressions and plugins choose their error texts, which can be longer than a screen.
const MAX_REASON_CHARS: usize = 200;

/// Returns the summary and the problems of the rules, as `viewer` may see them. It must run on a blocking thread.
pub(super) fn check_rules(app: &Gateway, viewer: &Principal) -> (String, Vec<StatusProblem>) {
    let mut problems = Vec::new();
    let only_tenant = (!sees_all_tenants(viewer)).then_some(&viewer.tenant);
    for (tenant, name, reason) in tokio::runtime::Handle::current().block_on(app.rules.problems(only_tenant)) {
        let sees_reason = may_quote(app, viewer, &tenant, DataOwner::Rule);
        // A safe command outlasts its rule.
        let spec = app.rules.get(&tenant, &name);
        let (prefix, hint) = match spec {
            Some(_) => ("", "see `tidegate rule show`"),
            None => ("the deleted rule ", "its last safe command has not arrived; the gateway keeps trying"),
        };
        let reason = if sees_reason { shorten(&reason, MAX_REASON_CHARS) } else { hint.into() };
        let of_tenant = tenant_suffix(&tenant, viewer);
        let description = format!("{prefix}{name}{of_tenant}: {reason}");
        let mut problem =
            StatusProblem::about(Subject::item(ItemKind::Rule, &name), &of_tenant, Condition::Failing, description);
        if let Some(label) = spec.as_ref().and_then(|spec| spec.label.as_ref()) {
            problem.sentence = Some(problem_sentence(&labelled_rule(label), &of_tenant, Condition::Failing));
        }
        problems.push(problem);
    }
    let count = app.rules.count();
    let summary = if count > 0 && sees_all_tenants(viewer) { pluralize(count, "rule") } else { String::new() };
    (summary, problems)
}
