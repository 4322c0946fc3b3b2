//! The `tls` lines of the status: the local CA, or the user's own certificate.

use std::ops::Range;

use tidegate_base::problems::Condition;
use tidegate_base::time::timestamps::{DAY_MS, format_ms};
use tidegate_ca::Machine;
use tidegate_feature::Gateway;
use tidegate_feature::status::StatusProblems;

/// Let's Encrypt's clients renew 30 days ahead, so a working renewal never causes a warning.
const EXPIRY_WARNING_MS: i64 = 21 * DAY_MS;
/// A short-lived certificate is usually renewed with a third of its lifetime left.
const SHORT_LIFETIME_DIVISOR: i64 = 4;

pub(super) fn check_tls(app: &Gateway) -> (String, StatusProblems) {
    let errors = app.listeners.certificate_files.errors();
    let mut problems: StatusProblems = errors.into_iter().map(|error| (Condition::Failing, error)).collect();
    let checked = match (&app.listeners.local_ca, app.listeners.certificate_files.validity()) {
        (Some(local_ca), _) => local_ca.status(&Machine::detect()).map_err(|problem| (Condition::Faulty, problem)),
        (None, Some(validity)) => check_expiry(&validity, app.clock.now_ms()),
        (None, None) => Ok(String::new()),
    };
    let summary = checked.map_err(|problem| problems.push(problem)).unwrap_or_default();
    (summary, problems)
}

fn check_expiry(validity: &Range<i64>, now_ms: i64) -> Result<String, (Condition, String)> {
    let end = format_ms(validity.end);
    let warning_ms = EXPIRY_WARNING_MS.min((validity.end - validity.start) / SHORT_LIFETIME_DIVISOR);
    if now_ms >= validity.end {
        Err((Condition::Failing, format!("http.tls_cert expired at {end}, so clients refuse it: renew it")))
    } else if now_ms < validity.start {
        let start = format_ms(validity.start);
        Err((Condition::Failing, format!("http.tls_cert is not valid before {start}: check it, and the clock")))
    } else if now_ms >= validity.end - warning_ms {
        Err((Condition::Expiring, format!("http.tls_cert expires at {end}: renew it")))
    } else {
        Ok(format!("http.tls_cert is valid until {end}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_a_problem_after_the_usual_renewal() {
        for (lifetime_days, days_left, expected) in [
            (90, 30, None),
            (90, 21, Some(Condition::Expiring)),
            (3_650, 22, None),
            (6, 2, None),
            (6, 1, Some(Condition::Expiring)),
            (90, 91, Some(Condition::Failing)),
            (90, 0, Some(Condition::Failing)),
        ] {
            let checked = check_expiry(&(0..lifetime_days * DAY_MS), (lifetime_days - days_left) * DAY_MS);
            assert_eq!(checked.err().map(|(condition, _)| condition), expected, "{lifetime_days} {days_left}");
        }
    }
}
