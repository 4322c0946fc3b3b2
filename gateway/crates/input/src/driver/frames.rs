//! The last frames of a driver's connection. They stay in memory.

use std::collections::VecDeque;

use tidegate_client::secret_filter::SecretFilter;
use tidegate_plugin::{ExchangeEntry, ExchangeLine};

const MAX_FRAMES: usize = 100;
/// The newest frame is kept whatever its size.
const MAX_BYTES: usize = 16 << 10;
/// Serial ports deliver a frame in small pieces. Those that follow each other this closely are joined.
const MAX_GAP_MS: u64 = 50;
const MAX_JOINED_BYTES: usize = 4 << 10;

#[derive(Default)]
pub(super) struct RecentFrames {
    lines: VecDeque<ExchangeLine>,
    /// How the connection of the oldest line was opened, if that line is gone. A replay needs it.
    opening: Option<ExchangeEntry>,
    bytes: usize,
    last_ms: i64,
    secret_filter: SecretFilter,
}

impl RecentFrames {
    pub(super) fn new(secret_filter: SecretFilter) -> Self {
        Self { secret_filter, ..Self::default() }
    }

    pub(super) fn list(&self) -> Vec<ExchangeLine> {
        let opening = self.opening.clone().map(|entry| ExchangeLine { time_ms: None, entry });
        opening.into_iter().chain(self.lines.iter().map(|line| self.redact(line.clone()))).collect()
    }

    fn redact(&self, mut line: ExchangeLine) -> ExchangeLine {
        if let ExchangeEntry::Sent(frame) | ExchangeEntry::Received(frame) = &mut line.entry {
            let mut bytes = frame.to_vec();
            self.secret_filter.redact_bytes(&mut bytes);
            *frame = bytes.into();
        }
        line
    }

    pub(super) fn push(&mut self, entry: ExchangeEntry, time_ms: i64) {
        self.bytes += size(&entry);
        if let ExchangeEntry::Received(piece) = &entry
            && let Some(ExchangeLine { entry: ExchangeEntry::Received(frame), .. }) = self.lines.back_mut()
            && time_ms.abs_diff(self.last_ms) <= MAX_GAP_MS
            && frame.len() + piece.len() <= MAX_JOINED_BYTES
        {
            *frame = [&frame[..], &piece[..]].concat().into();
        } else {
            self.lines.push_back(ExchangeLine { time_ms: Some(time_ms), entry });
        }
        self.last_ms = time_ms;
        while self.lines.len() > MAX_FRAMES || (self.bytes > MAX_BYTES && self.lines.len() > 1) {
            self.remove_oldest();
        }
    }

    fn remove_oldest(&mut self) {
        let Some(ExchangeLine { entry, .. }) = self.lines.pop_front() else { return };
        self.bytes -= size(&entry);
        match entry {
            ExchangeEntry::Opened { .. } => self.opening = Some(entry),
            ExchangeEntry::Closed => self.opening = None,
            _ => {}
        }
    }
}

fn size(entry: &ExchangeEntry) -> usize {
    match entry {
        ExchangeEntry::Sent(bytes) | ExchangeEntry::Received(bytes) => bytes.len(),
        ExchangeEntry::Query(request) => request.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_even_if_it_arrives_in_pieces() {
        let mut frames = RecentFrames::new(SecretFilter::new(["s3cret"]));
        frames.push(ExchangeEntry::Sent("LOGIN s3cret".into()), 0);
        frames.push(ExchangeEntry::Received("s3c".into()), 1);
        frames.push(ExchangeEntry::Received("ret?".into()), 2);
        let entries: Vec<_> = frames.list().into_iter().map(|line| line.entry).collect();
        assert_eq!(entries, [ExchangeEntry::Sent("LOGIN ******".into()), ExchangeEntry::Received("******?".into())]);
    }

    #[test]
    fn pieces_are_joined_until_a_gap() {
        let mut frames = RecentFrames::default();
        for (piece, time_ms) in [("a", 0), ("b", 40), ("c", 80), ("d", 200)] {
            frames.push(ExchangeEntry::Received(piece.into()), time_ms);
        }
        let entries: Vec<_> = frames.list().into_iter().map(|line| line.entry).collect();
        assert_eq!(entries, ["abc", "d"].map(|frame| ExchangeEntry::Received(frame.into())));
    }

    #[test]
    fn count_and_size_are_limited() {
        let mut frames = RecentFrames::default();
        (0..=MAX_FRAMES).for_each(|_| frames.push(ExchangeEntry::Closed, 0));
        assert_eq!(frames.list().len(), MAX_FRAMES);
        frames.push(ExchangeEntry::Opened { baud: None }, 0);
        (0..100).for_each(|_| frames.push(ExchangeEntry::Received(vec![0; 1 << 10].into()), 0));
        assert_eq!(frames.list().len(), 1 + MAX_BYTES / MAX_JOINED_BYTES);
        assert_eq!(frames.list()[0].entry, ExchangeEntry::Opened { baud: None });
    }
}
