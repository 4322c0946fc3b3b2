//! Checks rules before they are stored, for the API and the site file alike.
//!
//! A rule that stays as it is, or is only disabled, is never refused for what has happened since it was written. So a
//! rule can always be switched off, and a gateway always starts with the site file that it last applied.

use std::collections::{BTreeMap, HashMap};

use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::spec;
use tidegate_core::error::ApiError;
use tidegate_core::site::{Calendar, SiteSettings};
use tidegate_rules::spec::{Name, Rule, RuleSpec, SharedTarget, ValueRef, Write, find_loop, find_shared_targets};
use tidegate_server::access::Principal;
use tokio::task::coop::consume_budget;

pub use super::device_checks::PlannedCommands;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, FieldErrors};

use super::device_checks::{DeviceChecks, Finding};
use super::likely_mistakes::{comparison_with_text, likely_mistakes};
use super::range_checks::ValueRanges;
use super::safety_checks::{check_repetition, missing_safe_state};
use super::units::UnitResolver;

/// A rule that is valid in itself.
pub struct Candidate {
    /// Where the rule is, for errors.
    pub path: DocumentPath,
    /// The compiled rule.
    pub rule: Rule,
    /// See [`is_changed`].
    pub is_changed: bool,
}

/// Parses and compiles the JSON of a rule.
pub fn parse_rule(name: &str, text: &str) -> Result<(RuleSpec, Rule), InvalidInput> {
    let spec = spec::parse(text)?;
    let rule = Rule::new(name, &spec)?;
    Ok((spec, rule))
}

/// Parses a rule in which `***` stands for a secret of the `stored` rule's plugin.
pub(crate) fn parse_edit(name: &str, text: &str, stored: Option<&RuleSpec>) -> Result<(RuleSpec, Rule), InvalidInput> {
    let mut spec: RuleSpec = spec::parse(text)?;
    if let Some(plugin) = &mut spec.plugin {
        plugin.keep_secrets(stored.and_then(|stored| stored.plugin.as_ref()), "plugin")?;
    }
    let rule = Rule::new(name, &spec)?;
    Ok((spec, rule))
}

/// Parses settings that replace `stored`.
pub fn parse_settings(text: &str, stored: &SiteSettings) -> Result<(SiteSettings, Calendar), InvalidInput> {
    let settings = spec::parse::<SiteSettings>(text)?.replacing(stored);
    let calendar = Calendar::new(&settings)?;
    Ok((settings, calendar))
}

/// Whether `spec` does anything that `stored` does not.
pub(crate) fn is_changed(stored: Option<&RuleSpec>, spec: &RuleSpec) -> bool {
    let Some(mut stored) = stored.cloned() else { return true };
    stored.enabled &= spec.enabled;
    stored != *spec
}

/// Refuses settings with which one of the rules would never fire.
pub fn check_location<'a>(calendar: &Calendar, rules: impl IntoIterator<Item = &'a Rule>) -> Result<(), InvalidInput> {
    match rules.into_iter().find(|rule| rule.needs_location() && !calendar.has_location()) {
        Some(rule) => {
            Err(InvalidInput::new("latitude", format!("is missing, but the rule '{}' follows the sun", rule.name)))
        }
        None => Ok(()),
    }
}

/// Collects the errors and warnings of rules.
pub struct RuleValidator<'a> {
    /// The gateway.
    pub app: &'a Gateway,
    /// The user who makes the change.
    pub principal: &'a Principal,
    /// The calendar that the rules will run with.
    pub calendar: &'a Calendar,
    /// Gets the reasons to refuse a rule.
    pub errors: &'a mut FieldErrors,
    /// Gets what is valid, but probably a mistake.
    pub warnings: &'a mut FieldErrors,
}

impl RuleValidator<'_> {
    /// Runs all checks. `kept` are the other rules that will run.
    pub async fn check_for_storing(
        &mut self,
        candidates: &[Candidate],
        kept: &[&Rule],
        planned: &PlannedCommands,
        ranges: &ValueRanges,
        units: &mut UnitResolver<'_>,
    ) -> Result<(), ApiError> {
        self.check_for_running(candidates).await;
        self.check_loops(candidates, kept);
        let mut devices = DeviceChecks::new(self.app, self.principal, planned);
        devices.expect_stored_values(candidates.iter().map(|candidate| &candidate.rule));
        for candidate in candidates {
            self.check_devices(&mut devices, candidate).await?;
            // The status of an unchanged rule already has this problem.
            if candidate.is_changed {
                for finding in units.find_mismatches(&candidate.rule).await? {
                    self.report(candidate, "units", Some(finding));
                }
            }
            for conflict in ranges.conflicts(self.app, &self.principal.tenant, &candidate.rule).await? {
                self.report(candidate, &conflict.field, Some(Finding::Warning(conflict.message)));
            }
            consume_budget().await;
        }
        // These come last, so that a site with many of their warnings still shows the others.
        for candidate in candidates {
            self.check_safety(&mut devices, candidate).await?;
            consume_budget().await;
        }
        self.check_shared_targets(candidates, kept, &devices.ids_by_address().await?);
        Ok(())
    }

    /// The checks that a trial needs too.
    pub(super) async fn check_for_running(&mut self, candidates: &[Candidate]) {
        check_expressions(self.app, &self.principal.tenant, candidates, self.errors).await;
        for Candidate { path, rule, .. } in candidates.iter().filter(|candidate| candidate.rule.enabled) {
            for mistake in likely_mistakes(rule) {
                self.warnings.add_invalid(path, mistake);
            }
            if rule.needs_location() && !self.calendar.has_location() {
                self.errors.add(&path.join("at"), "follows the sun; set the site's latitude and longitude first");
            }
        }
        let with_local_time = candidates.iter().find(|candidate| candidate.rule.uses_local_time());
        if let Some(Candidate { path, .. }) = with_local_time.filter(|_| !self.calendar.has_zone()) {
            self.warnings.add(path, "local times are in UTC until you set the site's timeZone");
        }
    }

    fn check_loops(&mut self, candidates: &[Candidate], kept: &[&Rule]) {
        let rules = candidates.iter().map(|candidate| &candidate.rule).chain(kept.iter().copied());
        let Some(found) = find_loop(rules) else { return };
        let changed = candidates.iter().filter(|candidate| candidate.is_changed);
        let paths: BTreeMap<_, _> = changed.map(|candidate| (&candidate.rule.name, &candidate.path)).collect();
        // A rule outside the loop can also be its cause, by keeping it from settling.
        let path = found.rules.iter().find_map(|name| paths.get(name)).or(paths.values().next());
        if let Some(path) = path {
            self.errors.add(path, found.to_string());
        }
    }

    async fn check_devices(&mut self, devices: &mut DeviceChecks<'_>, candidate: &Candidate) -> Result<(), ApiError> {
        for (alias, value) in candidate.rule.reads() {
            let finding = devices.check_read(value).await?;
            self.report(candidate, &format!("values.{alias}"), finding);
            if let Some(field) = comparison_with_text(&candidate.rule, alias).filter(|_| devices.is_never_text(value)) {
                let message = format!("compares `{alias}` with a text, but it is on/off or a number; on is `true`");
                self.report(candidate, field, Some(Finding::Warning(message)));
            }
        }
        let has_instances = candidate.rule.reads().any(|(_, value)| value.is_wildcard());
        for (field, write) in candidate.rule.writes() {
            let finding = match write {
                Write::Set(target, to) => devices.check_set(target, to, candidate.rule.unit_of(target)).await?,
                Write::Store(target) if has_instances && !target.is_wildcard() => Some(shared_store_error(target)),
                Write::Store(target) => devices.check_store(target).await?,
                _ => None,
            };
            self.report(candidate, &field, finding);
        }
        Ok(())
    }

    async fn check_safety(&mut self, devices: &mut DeviceChecks<'_>, candidate: &Candidate) -> Result<(), ApiError> {
        let rule = &candidate.rule;
        let mut buttons = Vec::new();
        for action in &rule.actions {
            let Some(target) = action.set_target() else { continue };
            let possible = devices.possible_settables(target).await?;
            if let Some((field, finding)) = check_repetition(action, &possible) {
                self.report(candidate, &field, Some(finding));
            }
            if possible.is_button() {
                buttons.push(&*action.path);
            }
        }
        if let Some(warning) = missing_safe_state(rule, &buttons).filter(|_| rule.enabled) {
            self.warnings.add(&candidate.path, warning);
        }
        Ok(())
    }

    fn check_shared_targets(&mut self, candidates: &[Candidate], kept: &[&Rule], device_ids: &HashMap<Name, u64>) {
        // Of two rules, the later one is reported, and only a changed one can be refused.
        let mut candidates: Vec<_> = candidates.iter().collect();
        candidates.sort_by_key(|candidate| candidate.is_changed);
        let rules: Vec<_> = kept.iter().copied().chain(candidates.iter().map(|candidate| &candidate.rule)).collect();
        for SharedTarget { rule, is_conflict, explanation } in find_shared_targets(&rules, device_ids) {
            let Some(index) = rule.checked_sub(kept.len()) else { continue };
            let InvalidInput { field, reason, .. } = explanation;
            let finding = if is_conflict { Finding::Error(reason) } else { Finding::Warning(reason) };
            self.report(candidates[index], &field, Some(finding));
        }
    }

    fn report(&mut self, candidate: &Candidate, field: &str, finding: Option<Finding>) {
        let (list, message) = match finding {
            Some(Finding::Error(message)) if candidate.is_changed => (&mut *self.errors, message),
            Some(Finding::Error(message) | Finding::Warning(message)) => (&mut *self.warnings, message),
            None => return,
        };
        list.add_invalid(&candidate.path, InvalidInput::new(field, message));
    }
}

/// This is no error of [`Rule::new`], because a stored rule that has it must keep running.
fn shared_store_error(target: &ValueRef) -> Finding {
    Finding::Error(format!(
        "every device that `*` matches would overwrite {target} with its own result; for a sum, name each device in \
         `values` and compute \"a + b\"; for a value on each device, store \"*/{}\"",
        target.value
    ))
}

async fn check_expressions(app: &Gateway, tenant: &Tenant, candidates: &[Candidate], errors: &mut FieldErrors) {
    let mut fields = Vec::new();
    let mut expressions = Vec::new();
    for candidate in candidates.iter().filter(|candidate| candidate.is_changed) {
        for (field, expression) in candidate.rule.expressions() {
            fields.push((&candidate.path, field));
            expressions.push(expression.clone());
        }
    }
    let results = app.plugins.check_expressions(tenant, &expressions).await;
    for ((path, field), result) in fields.into_iter().zip(results) {
        if let Err(error) = result {
            errors.add_invalid(path, InvalidInput::new(field, error));
        }
    }
}
