//! Keeps a central gateway from raising a second alarm for a problem that one of its sites reports.
//!
//! The site is the authority, but the centre cannot rely on it: the site may have turned its problem alarms off, be a
//! version in which they are off by default, or not forward alarms. So the centre goes by what arrives. It waits for the
//! site's alarm, and raises its own only if none comes.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::message::Tenant;
use tidegate_base::problems::{Component, Condition, ItemKind, Subject};
use tidegate_core::alarms::mirroring::SiteAlarm;
use tidegate_core::alarms::unavailability;
use tidegate_core::devices::connections::UnreachableCause;
use tidegate_core::devices::status::offline_among;
use tidegate_feature::Gateway;

use super::observation::Observation;
use super::planner::OpenAlarms;
use super::problem::{AlarmSubject, Cause, SiteProblem};
use super::storage::{DEVICE_TYPE, SUMMARY_TYPE, part_of_type};

/// With the usual delay of an alarm, this is longer than a site needs, even right after its start.
const SITE_WAIT_MS: i64 = 120_000;

/// For each problem that a site could report, whether it does.
pub(super) type SiteReports = BTreeMap<SiteProblem, bool>;

/// What decides whether an alarm that is not on a problem's device can stand for it.
#[derive(Clone, Copy)]
struct ProblemContext {
    /// It comes from a setting or a rule of the centre, so the site may know nothing of it.
    is_central: bool,
    /// Its device is offline, even if only to sleep.
    is_offline: bool,
}

pub(super) async fn load_site_reports(
    app: &Gateway,
    tenant: &Tenant,
    observation: &Observation,
) -> sqlx::Result<SiteReports> {
    let mut by_site = BTreeMap::<u64, Vec<&SiteProblem>>::new();
    for problem in &observation.problems {
        if let Some(site) = site_that_knows(app, tenant, problem) {
            by_site.entry(site).or_default().push(problem);
        }
    }
    let mut reports = SiteReports::new();
    for (site, problems) in by_site {
        let alarms = SiteAlarm::load(&app.store, site).await?;
        let devices = Vec::from_iter(problems.iter().filter_map(|problem| problem.subject.device()));
        let offline = offline_among(app, &devices).await?;
        for problem in problems {
            let context = ProblemContext {
                is_central: observation.found_by_rules.contains(problem) || has_own_setting(app, tenant, problem),
                is_offline: problem.subject.device().is_some_and(|device| offline.contains(&device)),
            };
            let is_reported = alarms.iter().any(|alarm| covers(alarm.device, &alarm.kind, problem, context));
            reports.insert(problem.clone(), is_reported);
        }
    }
    Ok(reports)
}

/// The id of the site that has the same problem.
fn site_that_knows(app: &Gateway, tenant: &Tenant, problem: &SiteProblem) -> Option<u64> {
    let site = match (&problem.subject, &problem.cause) {
        (AlarmSubject::Device(id), _) => {
            let is_lost = app.device_connections.unreachable_cause(*id) == Some(UnreachableCause::Lost);
            app.sites()?.of_device(*id).filter(|_| !is_lost)
        }
        (AlarmSubject::Part(Subject::Item(ItemKind::Site, name)), Cause::Status(Condition::Failing)) => {
            app.sites()?.named(name)
        }
        _ => None,
    };
    site.filter(|site| site.tenant == *tenant).map(|site| site.id)
}

/// Whether the problem may come from a `maxAge` or a range that is set only here.
fn has_own_setting(app: &Gateway, tenant: &Tenant, problem: &SiteProblem) -> bool {
    let Some(device) = problem.subject.device() else { return false };
    match &problem.cause {
        Cause::Stale(name) => app.device_settings.of_value(tenant, device, name).max_age_ms.is_some(),
        Cause::Unavailable(name) => app.device_settings.of_value(tenant, device, name).has_range(),
        Cause::Status(_) | Cause::Offline => false,
    }
}

/// Whether a site's alarm of the type `kind` on `device` stands for the problem.
fn covers(device: u64, kind: &str, problem: &SiteProblem, context: ProblemContext) -> bool {
    match (&problem.subject, part_of_type(kind, &[])) {
        (_, None) if kind == SUMMARY_TYPE => !context.is_central,
        (AlarmSubject::Device(id), None) => *id == device && [DEVICE_TYPE, unavailability::ALARM_TYPE].contains(&kind),
        // The devices behind an offline hub share the alarm of its input. The centre does not know which they are, but the
        // site has an alarm of its own for any other offline device.
        (AlarmSubject::Device(_), Some(part)) => {
            context.is_offline && matches!(part, Subject::Item(ItemKind::Input, _))
        }
        (AlarmSubject::Part(_), part) => {
            matches!(part, Some(Subject::Component(Component::Gateway | Component::Disk)))
        }
    }
}

/// Since when each problem has waited for the alarm of its site, on the monotonic clock.
#[derive(Default)]
pub(super) struct SitePrecedence(BTreeMap<SiteProblem, i64>);

impl SitePrecedence {
    /// Removes the problems that a site reports, or may still report. Those that have an alarm here keep it, because
    /// clearing it would be a false all-clear.
    pub(super) fn filter(
        &mut self,
        problems: &mut BTreeSet<SiteProblem>,
        reports: SiteReports,
        open: &OpenAlarms,
        now_ms: i64,
    ) {
        let waiting = std::mem::take(&mut self.0);
        for (problem, is_reported) in reports {
            let since_ms = waiting.get(&problem).copied().unwrap_or(now_ms);
            if (is_reported || now_ms - since_ms < SITE_WAIT_MS) && !open.reports(&problem) {
                problems.remove(&problem);
            }
            if !is_reported {
                self.0.insert(problem, since_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offline(device: u64) -> SiteProblem {
        SiteProblem { subject: AlarmSubject::Device(device), cause: Cause::Offline }
    }

    #[test]
    fn alarms_of_a_site_cover_the_problems_that_they_stand_for() {
        let subject = AlarmSubject::Part(Subject::item(ItemKind::Site, "north"));
        let problems = [offline(1), offline(2), SiteProblem { subject, cause: Cause::Status(Condition::Failing) }];
        let context = ProblemContext { is_central: false, is_offline: true };
        for (kind, expected) in [
            ("tidegate_Problem", [true, false, false]),
            ("c8y_UnavailabilityAlarm", [true, false, false]),
            ("tidegate_Problem_input zigbee", [true, true, false]),
            ("tidegate_Problem_gateway", [false, false, true]),
            ("tidegate_Problems", [true, true, true]),
            ("tidegate_Problem_output influx", [false; 3]),
            ("rule:warm", [false; 3]),
        ] {
            assert_eq!(problems.each_ref().map(|problem| covers(1, kind, problem, context)), expected, "{kind}");
        }
    }

    #[test]
    fn alarms_for_other_things_hide_no_problem_that_only_the_centre_knows() {
        let stale = SiteProblem { subject: AlarmSubject::Device(2), cause: Cause::Stale("t".into()) };
        let of_site = ProblemContext { is_central: false, is_offline: false };
        let central = ProblemContext { is_central: true, ..of_site };
        assert!(!covers(1, "tidegate_Problem_input zigbee", &stale, of_site));
        assert!(!covers(1, SUMMARY_TYPE, &stale, central));
        assert!(covers(1, SUMMARY_TYPE, &stale, of_site));
        assert!(covers(2, DEVICE_TYPE, &stale, central));
    }

    #[test]
    fn the_centre_waits_for_the_site_and_again_after_its_alarm_was_cleared() {
        let mut precedence = SitePrecedence::default();
        for (seconds, is_reported, is_kept) in
            [(0, false, false), (60, true, false), (600, true, false), (615, false, false), (735, false, true)]
        {
            let mut problems = BTreeSet::from([offline(1), offline(2)]);
            precedence.filter(
                &mut problems,
                [(offline(1), is_reported)].into(),
                &OpenAlarms::default(),
                seconds * 1000,
            );
            assert_eq!(problems.contains(&offline(1)), is_kept, "after {seconds} s");
            assert!(problems.contains(&offline(2)));
        }
    }
}
