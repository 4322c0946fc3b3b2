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

use super::planner::OpenAlarms;
use super::problem::{AlarmSubject, Cause, SiteProblem};
use super::storage::{DEVICE_TYPE, SUMMARY_TYPE, part_of_type};
use crate::AdminState;

/// With the usual delay of an alarm, this is longer than a site needs, even right after its start.
const SITE_WAIT_MS: i64 = 120_000;

/// For each problem that a site could report, whether it does.
pub(super) type SiteReports = BTreeMap<SiteProblem, bool>;

pub(super) async fn load_site_reports(
    app: &AdminState,
    tenant: &Tenant,
    problems: &BTreeSet<SiteProblem>,
) -> sqlx::Result<SiteReports> {
    let mut by_site = BTreeMap::<u64, Vec<&SiteProblem>>::new();
    for problem in problems {
        if let Some(site) = site_that_knows(app, tenant, problem) {
            by_site.entry(site).or_default().push(problem);
        }
    }
    let mut reports = SiteReports::new();
    for (site, problems) in by_site {
        let alarms = SiteAlarm::load(&app.store, site).await?;
        for problem in problems {
            reports.insert(problem.clone(), alarms.iter().any(|alarm| covers(alarm.device, &alarm.kind, problem)));
        }
    }
    Ok(reports)
}

/// The id of the site that has the same problem.
fn site_that_knows(app: &AdminState, tenant: &Tenant, problem: &SiteProblem) -> Option<u64> {
    let site = match (&problem.subject, &problem.cause) {
        (AlarmSubject::Device(id), _) => {
            let is_withdrawn = app.device_connections.unreachable_cause(*id) == Some(UnreachableCause::Withdrawn);
            app.sites.site_of(*id).filter(|_| !is_withdrawn)
        }
        (AlarmSubject::Part(Subject::Item(ItemKind::Site, name)), Cause::Status(Condition::Failing)) => {
            app.sites.list().into_iter().find(|site| *site.name == **name)
        }
        _ => None,
    };
    site.filter(|site| site.tenant == *tenant).map(|site| site.id)
}

/// Whether a site's alarm of the type `kind` on `device` stands for the problem.
fn covers(device: u64, kind: &str, problem: &SiteProblem) -> bool {
    match (&problem.subject, part_of_type(kind)) {
        (_, None) if kind == SUMMARY_TYPE => true,
        (AlarmSubject::Device(id), None) => *id == device && [DEVICE_TYPE, unavailability::ALARM_TYPE].contains(&kind),
        // The devices behind an offline hub share the alarm of its input. The centre does not know which they are.
        (AlarmSubject::Device(_), Some(part)) => matches!(part, Subject::Item(ItemKind::Input, _)),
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
        for (kind, expected) in [
            ("tidegate_Problem", [true, false, false]),
            ("c8y_UnavailabilityAlarm", [true, false, false]),
            ("tidegate_Problem_input zigbee", [true, true, false]),
            ("tidegate_Problem_gateway", [false, false, true]),
            ("tidegate_Problems", [true, true, true]),
            ("tidegate_Problem_output influx", [false; 3]),
            ("rule:warm", [false; 3]),
        ] {
            assert_eq!(problems.each_ref().map(|problem| covers(1, kind, problem)), expected, "{kind}");
        }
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
