//! Keeps a rule from raising a second alarm for a failed command or a dead sensor.
//!
//! A rule with a short `maxAge` notices a dead sensor long before the table of current values does. Hiding the rule's
//! problem only once the device has one would still give two alarms. So the rule's problem becomes that of the device.

use std::collections::BTreeSet;

use tidegate_base::message::Tenant;
use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_base::reading::Quality;
use tidegate_core::devices::address::candidates;
use tidegate_core::devices::connections::UnreachableCause;
use tidegate_core::devices::descriptions;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_rules::runtime::{LostReading, ProblemCause};

use super::planner::OpenAlarms;
use super::problem::{AlarmSubject, Cause, SiteProblem};

/// Removes from `problems` those of rules that another alarm stands for. Returns the problems of devices that it has
/// added in their place.
pub(super) async fn attribute(
    app: &Gateway,
    tenant: &Tenant,
    problems: &mut BTreeSet<SiteProblem>,
    open: &OpenAlarms,
) -> Result<BTreeSet<SiteProblem>, ApiError> {
    let mut added = BTreeSet::new();
    let is_of_rule =
        |problem: &SiteProblem| matches!(problem.subject, AlarmSubject::Part(Subject::Item(ItemKind::Rule, _)));
    if !problems.iter().any(is_of_rule) {
        return Ok(added);
    }
    'rules: for (name, cause) in app.rules.problem_causes(tenant).await {
        let subject = AlarmSubject::part(Subject::item(ItemKind::Rule, name));
        let own = SiteProblem { subject, cause: Cause::Status(Condition::Failing) };
        // Ending an alarm that came first would be a false all-clear.
        if !problems.contains(&own) || open.reports(&own) {
            continue;
        }
        let mut of_devices = Vec::new();
        if let ProblemCause::LostReadings(readings) = cause {
            for reading in readings {
                let Some(device) = device_with_alarms(app, tenant, &reading, problems).await? else { continue 'rules };
                // A device that misses its required interval has the alarm `c8y_UnavailabilityAlarm`.
                if !app.availability.is_unavailable(device, &app.clock) {
                    of_devices.extend(new_problem(device, reading, problems));
                }
            }
        }
        problems.remove(&own);
        added.extend(of_devices);
    }
    problems.extend(added.iter().cloned());
    Ok(added)
}

/// The device of a reading, unless its failure raises no alarm. The rule then needs its own.
async fn device_with_alarms(
    app: &Gateway,
    tenant: &Tenant,
    reading: &LostReading,
    problems: &BTreeSet<SiteProblem>,
) -> Result<Option<u64>, ApiError> {
    let [device] = candidates(app, tenant, &reading.device).await?[..] else { return Ok(None) };
    let is_reported = match app.device_connections.unreachable_cause(device) {
        None | Some(UnreachableCause::Lost) => true,
        Some(UnreachableCause::Withdrawn) => false,
        // A revoked site has no problem.
        Some(UnreachableCause::SiteUnavailable) => {
            app.sites().and_then(|sites| sites.of_device(device)).is_some_and(|site| {
                let subject = AlarmSubject::part(Subject::item(ItemKind::Site, &site.name));
                problems.iter().any(|problem| problem.subject == subject)
            })
        }
    };
    let description = descriptions::load(app, tenant, &[device]).await?.remove(&device).unwrap_or_default();
    let is_hidden = description.values.get(&reading.value).is_some_and(|value| value.is_hidden);
    let is_offline = problems.contains(&SiteProblem { subject: AlarmSubject::Device(device), cause: Cause::Offline });
    let is_exempt = (is_hidden && !is_offline) || app.availability.is_in_maintenance(device);
    Ok((is_reported && !is_exempt).then_some(device))
}

/// `None` if the device already has a problem that explains the lost reading.
fn new_problem(device: u64, reading: LostReading, problems: &BTreeSet<SiteProblem>) -> Option<SiteProblem> {
    let problem = |cause| SiteProblem { subject: AlarmSubject::Device(device), cause };
    let stale = problem(Cause::Stale(reading.value.clone()));
    let unavailable = problem(Cause::Unavailable(reading.value));
    if [&stale, &unavailable, &problem(Cause::Offline)].into_iter().any(|known| problems.contains(known)) {
        return None;
    }
    Some(if reading.quality == Quality::Unavailable { unavailable } else { stale })
}
