//! Deletes readings of one value, or the whole value. Subscribers are not notified, as with other bulk deletions.
//!
//! A deletion takes many short steps, oldest reading first. Each commit leaves a valid history, so a deletion can be
//! stopped or killed anywhere, and repeating it finishes the work. What is stored after its start stays. A preview
//! takes the same steps without the locks and the commits, so it finds the same readings.

mod changes;
mod numbers;
pub mod tally;

use std::ops::Range;

use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tidegate_base::message::Tenant;
use tidegate_base::reading::ValueName;
use tidegate_base::text::suggestion;
use tidegate_server::http::problem::Problem;
use tidegate_store::{Snapshot, Statement, StoreError, Value};
use tokio::sync::watch;

use self::changes::ChangeDeletion;
use self::numbers::NumberDeletion;
use self::tally::DeletionTally;
use crate::App;
use crate::current_values::{self, retained, value_names};
use crate::devices::descriptions::forget_statement;
use crate::devices::settings::ValueSettings;
use crate::devices::site_deletions::{DeletedKind, SiteDeletion};
use crate::discrete::rows::end_outage_statement;
use crate::error::ApiError;
use crate::history::reading_filter::{NumberBounds, ReadingFilter};
use crate::history::selection::Selection;
use crate::history_query::series_set::SeriesName;
use crate::measurements::known_series;

/// What to delete of a value.
#[derive(Clone, Debug)]
pub enum DeletionScope {
    /// Numbers, and without bounds also the changes of on/off and text. The marks that the value was unavailable stay,
    /// or the reading before an outage would seem to have held throughout.
    Readings {
        /// In ms since the epoch.
        times: Range<i64>,
        /// Which numbers.
        bounds: NumberBounds,
        /// The unit of the bounds, if it is not the one in which the current value is shown. A reading that cannot be
        /// converted to it is not compared, and stays.
        unit: Option<String>,
    },
    /// Its whole history, its current and retained value, the mark that it is unavailable, and its pin.
    Value {
        /// For a value that is still announced. Nothing would describe it again when it returns.
        keeps_description: bool,
    },
}

/// A value that a device has stored.
pub struct StoredName {
    /// The id of the device.
    pub device: u64,
    /// As it is displayed.
    pub name: String,
    series: Option<SeriesName>,
    /// Whether another series is displayed with this name. What is stored by name then stays.
    is_shared: bool,
}

impl StoredName {
    /// Finds a value by its name, or with `fragment` by its series. The caller must check access to the device.
    pub async fn find(app: &App, device: u64, name: &str, fragment: Option<&str>) -> Result<Self, ApiError> {
        let name = ValueName { fragment: fragment.unwrap_or(name), series: name }.to_string();
        let wanted = name.clone();
        let find = move |snapshot: &Snapshot| -> Result<_, StoreError> {
            let has_name = value_names::exists_outside_measurements(snapshot, device, &wanted)?;
            Ok((SeriesName::find(snapshot, device, &wanted)?, has_name))
        };
        let (mut all_series, has_name) = app.long_reads.read_step(find).await?;
        if all_series.is_empty() {
            let saved = value_names::saved_series(app, device, &name).await?;
            all_series.extend(saved.into_iter().map(|(fragment, series)| SeriesName { fragment, series }));
        }
        let is_shared = all_series.len() > 1;
        all_series.retain(|series| fragment.is_none_or(|fragment| series.fragment == fragment));
        if let [SeriesName { fragment, series }, _, ..] = &all_series[..] {
            let message = format!(
                "{name} is the name of several values. Choose one, as in the value {series} of the fragment {fragment}."
            );
            return Err(ApiError::new(StatusCode::CONFLICT, "value/Ambiguous", message));
        }
        if all_series.is_empty() && (fragment.is_some() || !has_name) {
            let known = value_names::of_device(&app.store, device).await?;
            let mut hint = suggestion(&name, known.iter().map(|(other, _)| other.as_str()));
            if hint.is_empty() {
                hint.push_str("; `tidegate device show` lists its values.");
            }
            return Err(ApiError::not_found("value", format!("The device has no such value{hint}")));
        }
        Ok(Self { device, name, series: all_series.pop(), is_shared })
    }
}

/// A request to delete, or to find out what would be deleted.
pub struct ValueDeletion {
    /// The tenant of the device.
    pub tenant: Tenant,
    /// The value.
    pub value: StoredName,
    /// What to delete of it.
    pub scope: DeletionScope,
    /// Whether only to count.
    pub is_preview: bool,
}

impl ValueDeletion {
    /// Updates `progress` after each step, and stops when that has no receiver. The future must run to completion.
    pub fn run<'a>(
        &'a self,
        app: &'a App,
        progress: &'a watch::Sender<DeletionTally>,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let StoredName { device, name, series, is_shared } = &self.value;
            let (times, bounds) = match &self.scope {
                DeletionScope::Readings { times, bounds, .. } => (times.clone(), *bounds),
                DeletionScope::Value { .. } => (i64::MIN..i64::MAX, NumberBounds::default()),
            };
            let range = Selection::of_source(*device).between(times.start, times.end - 1);
            let mut before_id = u64::MAX;
            if !self.is_preview {
                // A reading that has arrived but is not committed yet would bring the value back.
                app.deferred_data.commit(&self.tenant).await;
                before_id = app.ids.allocate(1, &app.writer).await?;
                let times = times.start..=times.end - 1;
                SiteDeletion { device: Some(*device), kind: DeletedKind::Values, times }
                    .record(app, &self.tenant)
                    .await?;
            }

            if let Some(SeriesName { fragment, series }) = series.clone() {
                let settings = Box::new(app.device_settings.of_value(&self.tenant, *device, name));
                let unit = self.find_unit(app, &settings, ValueName { fragment: &fragment, series: &series }).await?;
                let filter =
                    ReadingFilter { range: range.clone(), fragment, series, bounds, unit, settings, before_id };
                let mut numbers = NumberDeletion {
                    tenant: self.tenant.clone(),
                    device: *device,
                    filter,
                    is_preview: self.is_preview,
                };
                while numbers.step(app, progress).await? {
                    check_continues(app, progress)?;
                }
                if !self.is_preview {
                    // The current number may have outlasted its measurement.
                    if bounds == NumberBounds::default() {
                        app.writer.delete_rows(vec![numbers.doubt(app, &range)]).await?;
                    }
                    known_series::settle(app, *device).await?;
                    app.current_values.note_change(&self.tenant, Some(*device));
                }
            }
            if *is_shared || bounds != NumberBounds::default() {
                return Ok(());
            }
            let includes_marks = matches!(self.scope, DeletionScope::Value { .. });
            let changes = ChangeDeletion { device: *device, name: name.clone(), range, before_id, includes_marks };
            changes.count_current(app, progress).await?;
            let mut next = Some(changes.range.first);
            while let Some(start) = next {
                check_continues(app, progress)?;
                next = changes.step(app, start, self.is_preview, progress).await?;
            }
            if !self.is_preview {
                changes.replace_current(app).await?;
                self.forget(app).await?;
                app.current_values.note_change(&self.tenant, Some(*device));
            }
            Ok(())
        })
    }

    /// The unit of the bounds and of the examples.
    async fn find_unit(&self, app: &App, settings: &ValueSettings, name: ValueName<'_>) -> Result<String, ApiError> {
        if let DeletionScope::Readings { unit: Some(unit), .. } = &self.scope {
            return Ok(unit.clone());
        }
        let values = current_values::get(app, &[self.value.device]).await?;
        let current = values.iter().flatten().find(|value| value.name() == name);
        Ok(settings.shown_unit(current.map_or("", |value| &value.unit)).to_owned())
    }

    /// Deletes what a removed value has besides its history.
    async fn forget(&self, app: &App) -> Result<(), ApiError> {
        let DeletionScope::Value { keeps_description } = self.scope else { return Ok(()) };
        let StoredName { device, name, .. } = &self.value;
        let values = vec![Value::Int(device.cast_signed()), Value::Text(name.clone())];
        let mut statements = vec![
            end_outage_statement(*device, name),
            retained::delete_statement(*device, name),
            Statement { sql: "DELETE FROM pinned_value WHERE device = ? AND name = ?", values },
        ];
        if !keeps_description {
            statements.push(forget_statement(*device, name));
        }
        let _lock = app.object_locks.lock(*device).await;
        app.writer.delete_rows(statements).await?;
        app.current_values.discrete.end_outage(*device, name);
        app.current_values.note_removal();
        app.range_counts.forget(*device, name);
        Ok(())
    }
}

fn check_continues(app: &App, progress: &watch::Sender<DeletionTally>) -> Result<(), Problem> {
    if progress.is_closed() {
        return Err(Problem::unavailable("The client has disconnected."));
    }
    if app.stopping.is_cancelled() {
        return Err(Problem::unavailable("The gateway is stopping."));
    }
    Ok(())
}
