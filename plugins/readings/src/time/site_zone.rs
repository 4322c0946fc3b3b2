//! Local times in the site's zone, which a plugin knows only by its offset at each instant.

const DAY_MS: i64 = 86_400_000;

/// Returns the first and the last instant at which the site's clocks show `local`, which is in milliseconds since the
/// local start of 1970. They differ only in the hour that occurs twice. A skipped time has the earlier offset.
pub fn instants(local: i64, offset_at: impl Fn(i64) -> i32) -> [i64; 2] {
    let offsets = [offset_at(local - DAY_MS), offset_at(local + DAY_MS)];
    let [before, after] = offsets.map(|offset| local - i64::from(offset) * 1000);
    if before == after || offset_at(after) != offsets[1] {
        return [before; 2];
    }
    [if offset_at(before) == offsets[0] { before } else { after }, after]
}
