//! Counts today's part of a rule's daily totals in history, as a trial from midnight would.

use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::site::Calendar;
use tidegate_csv::CsvOptions;
use tidegate_server::http::problem::Problem;

use super::{RuleTrialRequest, Trial};
use crate::logic::CountedTotals;
use crate::spec::Rule;

/// `rule` comes from [`Rule::into_totals`]. The live rules go on meanwhile. They lose nothing by the readings that arrive
/// before they get the result, because a total continues from its last reading.
pub(crate) async fn count_today(
    app: &Arc<App>,
    tenant: &Tenant,
    rule: Rule,
    calendar: &Calendar,
) -> Result<CountedTotals, ApiError> {
    let midnight_ms = calendar.last_midnight(app.clock.now_ms());
    let request = RuleTrialRequest {
        rule,
        calendar: calendar.clone(),
        from: Some(format_ms(midnight_ms).into()),
        to: None,
        csv: None,
        csv_options: CsvOptions::default(),
    };
    let app = app.clone();
    let tenant = tenant.clone();
    let runtime = tokio::runtime::Handle::current();
    let count = move || {
        runtime.block_on(async {
            let mut simulation = Trial::prepare(&app, &tenant, request).await?.simulation;
            while !simulation.is_finished() {
                simulation.step().await?;
            }
            Ok(simulation.into_totals())
        })
    };
    tokio::task::spawn_blocking(count).await.map_err(|_| Problem::unavailable("The gateway is stopping."))?
}
