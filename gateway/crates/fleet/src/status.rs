//! The `sites` lines of a central gateway's status. A site's own problems are only counted, because it raises their
//! alarms. A failing store is the exception: it also makes the site's values stale.

use jiff::tz::TimeZone;
use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_base::text::{format_bytes, pluralize};
use tidegate_feature::Gateway;
use tidegate_feature::sites::{SiteRegistry, SiteSummary};
use tidegate_feature::status::StatusProblem;

use crate::rollouts::{RevisionState, Rollouts};
use crate::sites::{Site, SiteState, SiteStatus, Sites};

fn site_subject(site: &SiteStatus) -> Subject {
    Subject::item(ItemKind::Site, &site.name)
}

pub(crate) fn check_sites(app: &Gateway) -> (String, Vec<StatusProblem>) {
    let sites = app.state::<Sites>().statuses();
    if sites.is_empty() {
        return Default::default();
    }
    let connected = sites.iter().filter(|site| site.state == SiteState::Connected);
    let mut summary = format!("{} of {} connected", connected.clone().count(), pluralize(sites.len(), "site"));
    let troubled = connected.filter_map(|site| site.report.as_ref()).filter(|report| report.problem_count > 0).count();
    if troubled > 0 {
        summary += &format!(", {troubled} with problems; see `tidegate site list`");
    }
    (summary, sites.iter().filter_map(check_site).chain(check_rollout(app, &sites)).collect())
}

fn check_rollout(app: &Gateway, sites: &[SiteStatus]) -> Option<StatusProblem> {
    let rollout = app.state::<Rollouts>().latest()?;
    let has_refused = |site: &&SiteStatus| {
        app.state::<Rollouts>().progress(site).is_some_and(|it| it.state == RevisionState::Refused)
    };
    let refusals = sites.iter().filter(has_refused).count();
    let description = match rollout.stopped {
        Some(reason) if rollout.has_failed => format!("revision {}: {reason}", rollout.revision),
        _ if refusals > 0 => format!("a revision does not fit {}", pluralize(refusals, "site")),
        _ => return None,
    };
    let sentence = "A revision has not reached its sites".to_owned();
    Some(StatusProblem::saying(sentence, Condition::Unapplied, format!("{description}; see `tidegate rollout show`")))
}

fn check_site(site: &SiteStatus) -> Option<StatusProblem> {
    let state = site.problem()?;
    let description = match (site.state, &site.refusal) {
        (SiteState::Silent, _) => format!("{} since {}", site.name, site.last_seen.as_deref()?),
        _ if site.has_conflict => format!(
            "{}: several gateways use its key, so their data is mixed; apply each one's own variables file",
            site.name
        ),
        _ if state == Condition::Failing => {
            format!("{} cannot store readings, so its values here are stale; its disk is full or failing", site.name)
        }
        (_, Some(reason)) => format!("{}: {reason}", site.name),
        (_, None) => format!(
            "{} uses {} of its {} here, and its data will have to wait: raise store.max_bytes, or set \
             retention.when_full = \"delete-oldest\"",
            site.name,
            format_bytes(site.stored_bytes),
            format_bytes(site.max_bytes)
        ),
    };
    Some(StatusProblem::about(site_subject(site), "", state, description))
}

impl SiteRegistry for Sites {
    fn is_empty(&self) -> bool {
        Sites::is_empty(self)
    }

    fn of_device(&self, device: u64) -> Option<SiteSummary> {
        self.site_of(device).as_deref().map(summarize)
    }

    fn named(&self, name: &str) -> Option<SiteSummary> {
        self.list().into_iter().find(|site| *site.name == *name).as_deref().map(summarize)
    }

    fn problems(&self) -> Vec<(Subject, Condition)> {
        self.statuses().iter().filter_map(|site| Some((site_subject(site), site.problem()?))).collect()
    }

    fn time_zone_of(&self, device: u64) -> Option<TimeZone> {
        self.site_of(device)?.time_zone()
    }
}

fn summarize(site: &Site) -> SiteSummary {
    SiteSummary { id: site.id, name: site.name.clone(), tenant: site.tenant.clone() }
}
