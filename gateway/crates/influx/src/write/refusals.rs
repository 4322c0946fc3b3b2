//! The lines of a request that were not stored.

#[derive(Default)]
pub(crate) struct RefusedLines {
    pub(crate) count: usize,
    /// The number of the first one, and the reason.
    pub(crate) first: Option<(usize, String)>,
}

impl RefusedLines {
    pub(crate) fn add(&mut self, line_number: usize, reason: impl FnOnce() -> String) {
        self.count += 1;
        if self.first.as_ref().is_none_or(|(first, _)| line_number < *first) {
            self.first = Some((line_number, reason()));
        }
    }
}
