//! Spreads a long read over short snapshots, so that it delays neither checkpoints nor the gateway's stop.

use std::time::Instant;

use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::history_query::reader::SNAPSHOT_TIME;
use tidegate_server::http::problem::Problem;
use tidegate_store::{Snapshot, StoreError};

/// Calls `advance` repeatedly, each time with a new snapshot and deadline, until it returns true.
pub(super) async fn read_to_end<Reader: Send + 'static>(
    app: &App,
    mut reader: Reader,
    advance: fn(&mut Reader, &Snapshot, Instant) -> Result<bool, StoreError>,
) -> Result<Reader, ApiError> {
    let mut is_finished = false;
    while !is_finished {
        check_running(app)?;
        let step =
            move |snapshot: &Snapshot| Ok((advance(&mut reader, snapshot, Instant::now() + SNAPSHOT_TIME)?, reader));
        (is_finished, reader) = app.long_reads.read_step(step).await?;
    }
    Ok(reader)
}

pub(super) fn check_running(app: &App) -> Result<(), ApiError> {
    if app.stopping.is_cancelled() { Err(Problem::unavailable("The gateway is stopping.").into()) } else { Ok(()) }
}
