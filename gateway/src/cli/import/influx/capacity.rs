//! Says beforehand whether the gateway would keep what an import adds.

use anyhow::{bail, ensure};
use tidegate_base::text::format_bytes;
use tidegate_base::time::timestamps::{DAY_MS, format_ms};
use tidegate_influx::import::handlers::{ImportSpace, PointImportLimits};
use tidegate_influx::import::sealed_bytes;

use super::plan::SeriesPlan;
use super::points::{read_points, to_series};
use super::source::ImportSource;

const SAMPLE_COUNT: u64 = 16;
const SAMPLE_POINTS: usize = 4096;
/// A device, with its entries in the catalog.
const SERIES_BYTES: u64 = 1500;
/// Chunks do not fill the pages of the database.
const PAGE_FILL_PERCENT: u64 = 80;

/// Compresses the start of some series, which are chosen by their share of the values.
pub(super) async fn estimate_bytes(source: &ImportSource, plans: &[SeriesPlan]) -> anyhow::Result<u64> {
    let with_copies = |plan: &SeriesPlan| {
        let copies = plan.fields.iter().filter(|field| field.copy_to.is_some()).count();
        plan.source.value_count + plan.source.value_count * copies as u64 / plan.fields.len() as u64
    };
    let values_per_sample = plans.iter().map(with_copies).sum::<u64>().div_ceil(SAMPLE_COUNT).max(1);
    let mut unsampled = values_per_sample / 2;
    let mut bytes = 0;
    for plan in plans {
        unsampled += with_copies(plan);
        let represented = unsampled - unsampled % values_per_sample;
        unsampled -= represented;
        if represented == 0 {
            continue;
        }
        let mut reader = source.read(&plan.source, plan.source.first_ns)?;
        let mut points = loop {
            match read_points(plan, &mut reader).await? {
                (points, true) if points.is_empty() => {}
                (points, _) => break points,
            }
        };
        points.truncate(SAMPLE_POINTS);
        let value_count: usize = points.iter().map(|point| point.value_count).sum();
        bytes += represented * sealed_bytes(&to_series(plan, &points)?) as u64 / value_count.max(1) as u64;
    }
    Ok(bytes * 100 / PAGE_FILL_PERCENT + plans.len() as u64 * SERIES_BYTES)
}

pub(super) fn check_retention(limits: &PointImportLimits, first_ms: i64, now_ms: i64) -> anyhow::Result<()> {
    let days = limits.retention_days;
    let age_days = (now_ms - first_ms) / DAY_MS + 1;
    let is_in_1970 = (0..365 * DAY_MS).contains(&first_ms);
    ensure!(
        age_days <= days.cast_signed(),
        "the points start at {}, but history is deleted after {days} days; {}run `tidegate retention update DAYS` with \
         more than {age_days} days, or leave out the older points with --from {}",
        format_ms(first_ms),
        if is_in_1970 { "check --precision, " } else { "" },
        if days > 1 { format!("{}d", days - 1) } else { "23h".to_owned() }
    );
    Ok(())
}

pub(super) fn check_space(limits: &PointImportLimits, space: ImportSpace, bytes: u64) -> anyhow::Result<()> {
    let needed = format_bytes(bytes);
    let remedy = "raise store.max_bytes, free space on the disk, or import less with --from or --measurement";
    if bytes > space.free_bytes {
        let effect =
            if space.deletes_oldest { "delete the history that has arrived first" } else { "refuse all new data" };
        let free = format_bytes(space.free_bytes);
        bail!("the points need about {needed}, and after {free} the store would be full and {effect}; {remedy}");
    }
    if let Some(lasting_bytes) = space.lasting_bytes.filter(|lasting_bytes| bytes > *lasting_bytes) {
        bail!(
            "the points need about {needed}, and after {} the default retention would delete history that is older \
             than {} days; run `tidegate retention update {}` to prevent that, {remedy}",
            format_bytes(lasting_bytes),
            limits.guaranteed_days,
            limits.retention_days
        );
    }
    Ok(())
}
