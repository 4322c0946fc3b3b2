//! Random measurements, and the paths of random queries and deletions that are likely to select some of them.

use super::{DAY_MS, HOUR_MS, MEASUREMENTS, days_ago, time_text};
use crate::harness::SeededRng;

pub(super) const VALUE_NAMES: [&str; 3] = ["air.T", "air.H", "meter.E"];
const TYPES: [&str; 3] = ["climate", "climate", "power"];
const DAYS: i64 = 9;
const ODD_NUMBERS: [&str; 10] = [
    "0",
    "-0",
    "-0.0",
    "32.0",
    "1.50",
    "1e3",
    "2.5E+01",
    "-4e-2",
    "0.30000000000000004",
    "21.0000000000000000000000001",
];
/// These are kept out of the history query, where the last digit of their sum may depend on the grouping.
const EXTREME_NUMBERS: [&str; 4] = ["1.7e308", "5e-324", "9007199254740993", "-123456789012345678901234567890"];

pub(super) struct RandomRequests {
    rng: SeededRng,
    start_ms: i64,
    /// Reusing times gives equal times, and ranges that end exactly at a measurement.
    used_times: Vec<i64>,
}

impl RandomRequests {
    pub(super) fn new(rng: SeededRng) -> Self {
        let start_ms = days_ago(DAYS);
        Self { rng, start_ms, used_times: vec![start_ms] }
    }

    pub(super) fn time_zone(&mut self) -> &'static str {
        self.choose(&["UTC", "Europe/Berlin", "Asia/Kathmandu", "America/St_Johns"])
    }

    pub(super) fn time_range(&mut self) -> [i64; 2] {
        let mut range = [self.time(), self.time()];
        range.sort_unstable();
        range
    }

    /// The body as text, because a JSON library would normalize the spellings.
    pub(super) fn measurement(&mut self, device: &str) -> String {
        let time_ms = self.time();
        self.used_times.push(time_ms);
        let (zone, minutes) = self.choose(&[("Z", 0), ("Z", 0), ("+00:00", 0), ("+05:45", 345), ("-0330", -210)]);
        let time = time_text(time_ms + minutes * 60_000).replace(".000", "").replace('Z', zone);
        let mut fields = vec![
            format!(r#""source":{{"id":"{device}"}}"#),
            format!(r#""type":"{}""#, self.choose(&TYPES)),
            format!(r#""time":"{time}""#),
        ];
        if !self.rng.one_in(5) {
            let names = self.choose::<&[&str]>(&[&["T"], &["T", "H"], &["H", r"\u0054"], &["T", "T"]]);
            let series = Vec::from_iter(names.iter().map(|name| format!(r#""{name}":{}"#, self.series_object())));
            fields.push(format!(r#""air":{{{}}}"#, series.join(",")));
        }
        if self.rng.one_in(2) {
            // A counter with jitter, which is reset every 50 hours.
            let count = (time_ms - self.start_ms) % (50 * HOUR_MS) / 60_000;
            fields.push(format!(r#""meter":{{"E":{{"value":{count}.{},"unit":"kWh"}}}}"#, self.rng.below(100)));
        }
        if self.rng.one_in(60) {
            fields.push(format!(r#""rare":{{"T":{{"value":{}}}}}"#, self.choose(&EXTREME_NUMBERS)));
        }
        if self.rng.one_in(4) {
            let text = self.choose(&["open", "Tür 🚪", r#"a\"b\\\n\u0001"#, "=1+1", &time]);
            fields.push(format!(r#""note":"{text}","tags":[true,null,{{"n":{}}}]"#, self.number()));
        }
        fields.rotate_left(self.choose(&[0, 0, 2, 3]));
        format!("{{{}}}", fields.join(","))
    }

    pub(super) fn list(&mut self, device: &str) -> String {
        let [from, to] = self.time_range().map(time_text);
        let mut path = format!("{MEASUREMENTS}?pageSize={}", self.choose(&[1, 5, 17, 120]));
        path += &self.filter(device);
        path += &self.sometimes(2, "dateFrom", &[&from, &from, &to]);
        path += &self.sometimes(2, "dateTo", &[&to]);
        path += &self.sometimes(2, "revert", &["false"]);
        path += &self.sometimes(3, "currentPage", &["2", "3", "11"]);
        path += &self.sometimes(3, "withTotalPages", &["true"]);
        path += &self.sometimes(3, "withTotalElements", &["true"]);
        path + &self.sometimes(4, "format", &["csv"])
    }

    pub(super) fn deletion(&mut self, device: &str) -> String {
        if self.rng.one_in(6) {
            return format!("{MEASUREMENTS}?source={device}&fragmentType=rare");
        }
        let from_ms = self.time();
        let to_ms = from_ms + self.choose(&[0, 1, HOUR_MS, 6 * HOUR_MS, 2 * DAY_MS]);
        format!("{MEASUREMENTS}?dateFrom={}&dateTo={}{}", time_text(from_ms), time_text(to_ms), self.filter(device))
    }

    pub(super) fn series(&mut self, device: &str) -> String {
        let [from, to] = self.time_range().map(time_text);
        let mut path = format!("{MEASUREMENTS}/series?source={device}&dateFrom={from}&dateTo={to}");
        if self.rng.one_in(2) {
            path += &self.sometimes(1, "aggregationInterval", &["15m", "6h", "1d", "1w"]);
            path += &self.sometimes(2, "aggregationFunction", &["avg", "sum", "count", "stdDevPop"]);
        }
        path += &self.sometimes(2, "series", &VALUE_NAMES);
        path + &self.sometimes(3, "revert", &["false"])
    }

    pub(super) fn history(&mut self, device: &str, other_device: &str) -> String {
        let [from_ms, to_ms] = self.time_range();
        let mut path = format!("/tidegate/v1/history?value=id:{device}/{}", self.choose(&["air.T", "meter.E"]));
        path += &self.sometimes(3, "value", &[&format!("id:{other_device}/air.H")]);
        path += &self.sometimes(2, "from", &[&time_text(from_ms)]);
        let end = self.sometimes(2, "to", &[&time_text(to_ms + 1)]);
        path += &end;
        // An average up to now would differ between two requests.
        let has_ended = !end.is_empty() && to_ms < self.start_ms + DAYS * DAY_MS;
        let all = format!("sum,count,first,last,increase{}", if has_ended { ",average" } else { "" });
        if !self.rng.one_in(4) {
            path += &self.sometimes(1, "step", &["1h", "1d", "1d", "1w", "1mo"]);
            let aggregates = self.sometimes(2, "aggregate", &["increase", &all, &all]);
            // The default includes the average.
            let needs_aggregates = aggregates.is_empty() && !has_ended;
            path += if needs_aggregates { "&aggregate=mean,min,max" } else { aggregates.as_str() };
        }
        let zone = self.time_zone();
        path += &self.sometimes(5, "timeZone", &[zone]);
        path += &self.sometimes(2, "format", &["csv"]);
        path
    }

    fn filter(&mut self, device: &str) -> String {
        let mut query = self.sometimes(2, "source", &[device]);
        query += &self.sometimes(3, "type", &TYPES);
        query += &self.sometimes(3, "valueFragmentType", &["air", "meter", "rare", "note"]);
        query + &self.sometimes(4, "valueFragmentSeries", &["T", "H", "E"])
    }

    /// A query parameter with one of the values, with a probability of 1 in `n`.
    fn sometimes(&mut self, n: u64, name: &str, values: &[&str]) -> String {
        if self.rng.one_in(n) { format!("&{name}={}", self.choose(values)) } else { String::new() }
    }

    fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        *self.rng.choose(items)
    }

    /// Times come in no order, so most measurements are late data. The newest are too young to be sealed.
    fn time(&mut self) -> i64 {
        let time_ms = self.start_ms + self.rng.below((DAYS * DAY_MS).cast_unsigned()).cast_signed();
        match self.rng.below(10) {
            0..3 => *self.rng.choose(&self.used_times),
            3 => time_ms - time_ms % HOUR_MS,
            4 => time_ms - time_ms % DAY_MS + self.choose(&[0, DAY_MS - 1, DAY_MS]),
            _ => time_ms,
        }
    }

    fn number(&mut self) -> String {
        let number = (self.rng.below(5000) as f64 - 1000.0) / 100.0;
        match self.rng.below(8) {
            0 => self.choose(&ODD_NUMBERS).to_owned(),
            1 => format!("{number:.3}"),
            2 => f64::from(number as f32).to_string(),
            3 => (number / 3.0).to_string(),
            _ => number.to_string(),
        }
    }

    fn series_object(&mut self) -> String {
        let number = self.number();
        match self.rng.below(200) {
            // These two cannot be sealed, so rows remain within the ranges of chunks.
            0 => format!(r#"{{"value":null,"value":{number}}}"#),
            1 => format!(r#"{{"value":{number},"value":null}}"#),
            2..10 => r#"{"value":null}"#.to_owned(),
            10..20 => format!(r#"{{"value":1, "min":0.0, "value":{number}}}"#),
            20..50 => format!(r#"{{"unit":"\u00b0F","v\u0061lue":{number}}}"#),
            _ => format!(r#"{{"value":{number},"unit":"°C"}}"#),
        }
    }
}
