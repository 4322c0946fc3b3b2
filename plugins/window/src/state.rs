//! The state of one source, and its stored form.
//!
//! The form is a version byte, the list of histories and the list of open windows, with their fields in the order of
//! their declaration. Integers are LEB128, floats are 8 bytes in little-endian order, and strings and lists start with
//! their length. Stored states outlive a version of the plugin, so a new form needs a new version byte.

use crate::aggregate::{OpenWindow, Series};
use crate::history::History;

const VERSION: u8 = 1;

#[derive(Debug, Default)]
pub(crate) struct State<'a> {
    /// The least recently used first.
    pub(crate) histories: Vec<History<'a>>,
    /// In the order in which they were opened.
    pub(crate) windows: Vec<OpenWindow<'a>>,
}

impl<'a> State<'a> {
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, String> {
        let state = match bytes {
            [] => Some(Self::default()),
            [VERSION, rest @ ..] => Reader(rest).state(),
            _ => None,
        };
        state.ok_or_else(|| "the stored state was not written by this version of `window`".to_owned())
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        if self.histories.is_empty() && self.windows.is_empty() {
            return Vec::new();
        }
        let mut writer = Writer(Vec::with_capacity(256));
        writer.0.push(VERSION);
        writer.list(&self.histories, Writer::history);
        writer.list(&self.windows, Writer::window);
        writer.0
    }
}

/// Returns the stored size of a window.
pub(crate) fn window_bytes(window: &OpenWindow<'_>) -> usize {
    let mut writer = Writer(Vec::new());
    writer.window(window);
    writer.0.len()
}

struct Writer(Vec<u8>);

impl Writer {
    fn integer(&mut self, mut integer: u64) {
        while integer >= 0x80 {
            self.0.push(integer as u8 | 0x80);
            integer >>= 7;
        }
        self.0.push(integer as u8);
    }

    fn time(&mut self, time: i64) {
        self.integer(time.cast_unsigned());
    }

    fn text(&mut self, text: &str) {
        self.integer(text.len() as u64);
        self.0.extend_from_slice(text.as_bytes());
    }

    fn list<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T)) {
        self.integer(items.len() as u64);
        items.iter().for_each(|item| write(self, item));
    }

    fn history(&mut self, history: &History<'_>) {
        self.text(history.kind);
        self.time(history.expires);
        self.list(&history.emitted, |writer, range| {
            writer.time(range.start);
            writer.time(range.end);
        });
    }

    fn window(&mut self, window: &OpenWindow<'_>) {
        self.text(window.kind);
        self.time(window.start);
        self.time(window.end);
        self.integer(window.is_late.into());
        self.time(window.deadline);
        self.time(window.last_deadline);
        self.list(&window.series, Self::series);
    }

    fn series(&mut self, series: &Series<'_>) {
        self.text(&series.fragment);
        self.text(&series.name);
        self.text(&series.unit);
        self.integer(series.count);
        self.0.extend(series.sum.to_le_bytes());
        self.integer(series.is_scaled.into());
        self.0.extend(series.min.to_le_bytes());
        self.0.extend(series.max.to_le_bytes());
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn integer(&mut self) -> Option<u64> {
        let mut integer = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first()?;
            integer |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(integer);
            }
        }
        None
    }

    fn time(&mut self) -> Option<i64> {
        self.integer().map(u64::cast_signed)
    }

    fn float(&mut self) -> Option<f64> {
        Some(f64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?))
    }

    fn text(&mut self) -> Option<&'a str> {
        let length = usize::try_from(self.integer()?).ok()?;
        str::from_utf8(self.0.split_off(..length)?).ok()
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.integer()?).map(|_| read(self)).collect()
    }

    fn state(mut self) -> Option<State<'a>> {
        let state = State { histories: self.list(Self::history)?, windows: self.list(Self::window)? };
        self.0.is_empty().then_some(state)
    }

    fn history(&mut self) -> Option<History<'a>> {
        let range = |reader: &mut Self| Some(reader.time()?..reader.time()?);
        Some(History { kind: self.text()?, expires: self.time()?, emitted: self.list(range)? })
    }

    fn window(&mut self) -> Option<OpenWindow<'a>> {
        Some(OpenWindow {
            kind: self.text()?,
            start: self.time()?,
            end: self.time()?,
            is_late: self.integer()? != 0,
            deadline: self.time()?,
            last_deadline: self.time()?,
            series: self.list(Self::series)?,
        })
    }

    fn series(&mut self) -> Option<Series<'a>> {
        Some(Series {
            fragment: self.text()?.into(),
            name: self.text()?.into(),
            unit: self.text()?.into(),
            count: self.integer()?,
            sum: self.float()?,
            is_scaled: self.integer()? != 0,
            min: self.float()?,
            max: self.float()?,
        })
    }
}
