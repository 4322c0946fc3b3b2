//! The `gateway` line of the status: readiness, the clock and lost data.

use tidegate_base::clock::Clock;
use tidegate_base::problems::Condition;
use tidegate_base::time::timestamps;
use tidegate_base::time::timestamps::format_duration;
use tidegate_feature::Gateway;
use tidegate_feature::status::StatusProblem;
use tidegate_store::DataLoss;

use super::storage_checks::check_storage;
use crate::health;

/// How long after startup a data loss counts as a problem. It cannot be repaired, so the warning has to expire.
const DATA_LOSS_WARNING_MS: i64 = 24 * 3_600_000;

/// `of_features` are the problems that features report for the gateway as a whole.
pub(super) fn check_gateway(
    app: &Gateway,
    of_features: Vec<StatusProblem>,
    has_shared_checks: bool,
) -> (String, Vec<StatusProblem>) {
    let condition = if app.writer.is_degraded() { Condition::Degraded } else { Condition::Unready };
    let unready = health::unready_reason(app).map(|reason| (condition, reason));
    let data_loss = app.find_state::<DataLoss>().filter(|_| app.clock.monotonic_ms() < DATA_LOSS_WARNING_MS);
    let data_loss = data_loss.map(|loss| (Condition::Lost, loss.to_string()));
    let mut problems: Vec<StatusProblem> =
        [unready, check_clock(&app.clock), data_loss].into_iter().flatten().map(Into::into).collect();
    problems.extend(of_features);
    let mut summary = "accepting requests".to_owned();
    if has_shared_checks {
        problems.extend(check_storage(app).into_iter().map(Into::into));
        let uptime = format_duration(app.clock.monotonic_ms().unsigned_abs() / 1000);
        let version = env!("CARGO_PKG_VERSION");
        summary += &format!(": {}; version {version}, started {uptime} ago", app.listeners.summary);
    }
    // An estimate is normal for a machine without a network, so it does not fail the status by itself.
    match describe_estimated_clock(&app.clock) {
        Some(estimate) if problems.is_empty() => summary += &format!("; {estimate}"),
        // Problems replace the summary.
        Some(estimate) => problems.push((Condition::Clock, estimate).into()),
        None => {}
    }
    (summary, problems)
}

/// Describes a system clock that looks plausible, but may have stood still while the power was off.
fn describe_estimated_clock(clock: &Clock) -> Option<String> {
    if clock.is_trusted() || clock.unset_system_ms().is_some() {
        return None;
    }
    Some(format!(
        "the clock says {}, but may be behind by the time that the machine was off; schedules follow this estimate \
         until the clock is set",
        timestamps::format_ms(clock.now_ms())
    ))
}

fn check_clock(clock: &Clock) -> Option<(Condition, String)> {
    let system_time = timestamps::format_ms(clock.unset_system_ms()?);
    let own_time = timestamps::format_ms(clock.now_ms());
    let description = format!(
        "the system clock says {system_time}, which is before the gateway's last run or its release, so the gateway \
         uses {own_time}, and schedules follow this estimate: set the correct time; if the system clock is correct, \
         stop the gateway and delete clock.json in its data directory"
    );
    Some((Condition::Clock, description))
}
