//! Joins the sources of one series, such as a device's own values and their imported history.

use tidegate_influxql::{Block, BlockCursor, Direction, FieldKey, PointBlock, QueryError, ScanRequest};

use super::points::PointBuffer;

pub(super) struct MergeCursor<'a> {
    /// The sources that have not ended, each with the points that it has read ahead.
    sources: Vec<(Box<dyn BlockCursor + 'a>, PointBlock)>,
    fields: Vec<FieldKey>,
    newest_first: bool,
}

impl<'a> MergeCursor<'a> {
    pub(super) fn new(cursors: Vec<Box<dyn BlockCursor + 'a>>, request: &ScanRequest<'_>) -> Self {
        Self {
            sources: cursors.into_iter().map(|cursor| (cursor, PointBlock::default())).collect(),
            fields: request.fields.to_vec(),
            newest_first: request.direction == Direction::Descending,
        }
    }
}

impl BlockCursor for MergeCursor<'_> {
    fn next_block(&mut self, is_one_bucket: Option<&dyn Fn(i64, i64) -> bool>) -> Result<Option<Block>, QueryError> {
        // Grows in the direction of the scan.
        let rank = |time: &i64| if self.newest_first { !*time } else { *time };
        while let Some(index) = self.sources.iter().position(|(_, ahead)| ahead.times.is_empty()) {
            // A summary must end before the next point of every other source.
            let others = self.sources.iter().enumerate().filter(|(other, _)| *other != index);
            let next =
                others.map(|(_, (_, ahead))| ahead.times.first().map_or(i64::MIN, rank)).min().unwrap_or(i64::MAX);
            let accepts =
                |start, end| rank(&start).max(rank(&end)) < next && is_one_bucket.is_some_and(|test| test(start, end));
            match self.sources[index].0.next_block(Some(&accepts))? {
                Some(Block::Points(points)) => self.sources[index].1 = points,
                Some(summary) => return Ok(Some(summary)),
                None => {
                    self.sources.remove(index);
                }
            }
        }
        let ends = self.sources.iter().filter_map(|(_, ahead)| ahead.times.last());
        let Some(end) = ends.map(rank).min() else { return Ok(None) };
        let mut merged = PointBuffer::new(&self.fields);
        for (_, ahead) in &mut self.sources {
            let count = ahead.times.partition_point(|time| rank(time) <= end);
            merged.take_from(ahead, count);
        }
        Ok(Some(merged.finish(&(i64::MIN..=i64::MAX), self.newest_first)))
    }
}
