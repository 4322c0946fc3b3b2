//! Finds series of a device that more than one topic feeds. Such a series usually mixes different quantities.

use std::hash::BuildHasher as _;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::text::shorten;
use tidegate_plugin::{DecodedObject, Notice};

/// The limit on tracked topics, and on tracked series. Mixed series repeat on every device of a kind, so the first
/// devices are enough to find them.
const MAX_TRACKED: usize = 1_024;
const MAX_NAME_CHARS: usize = 96;

/// Remembers which topic fed each series first.
#[derive(Default)]
pub(crate) struct SharedSeries {
    /// The number of measurements, by the hash of their device and topic.
    measurements: FastHashMap<u64, u64>,
    /// The first topic, by the hash of the device and series.
    topics: FastHashMap<u64, FirstTopic>,
}

struct FirstTopic {
    /// The hash of the device and the whole topic.
    key: u64,
    shortened: Box<str>,
}

impl SharedSeries {
    /// Returns a notice if another topic has fed one of the object's series.
    pub(crate) fn check(&mut self, topic: &str, object: &DecodedObject) -> Option<Notice> {
        if !object.is_measurement() {
            return None;
        }
        let device = (&object.external_id, &object.external_id_type);
        let topic_key = self.measurements.hasher().hash_one((device, topic));
        if !self.should_inspect(topic_key) {
            return None;
        }
        let mut notice = None;
        object.for_each_name(&mut |name| {
            let series_key = self.topics.hasher().hash_one((device, name));
            let has_capacity = self.topics.len() < MAX_TRACKED;
            match self.topics.get(&series_key) {
                Some(first) if first.key != topic_key && notice.is_none() => {
                    let series = format!("{}.{}", name.fragment, name.series);
                    notice = Some(describe(&series, &object.external_id, [&first.shortened, topic]));
                }
                None if has_capacity => {
                    let shortened = shorten(topic, MAX_NAME_CHARS).into();
                    self.topics.insert(series_key, FirstTopic { key: topic_key, shortened });
                }
                _ => {}
            }
        });
        notice
    }

    /// Counts a measurement of a topic. Only the 1st, 2nd, 4th, 8th and so on are inspected, because a topic's series
    /// rarely change and reading each body again would slow the input down.
    fn should_inspect(&mut self, topic_key: u64) -> bool {
        if self.measurements.len() >= MAX_TRACKED && !self.measurements.contains_key(&topic_key) {
            return false;
        }
        let count = self.measurements.entry(topic_key).or_default();
        *count += 1;
        count.is_power_of_two()
    }
}

fn describe(series: &str, device: &str, topics: [&str; 2]) -> Notice {
    let [first, second] = topics.map(|topic| shorten(topic, MAX_NAME_CHARS));
    let series = shorten(series, MAX_NAME_CHARS);
    let device = shorten(device, MAX_NAME_CHARS);
    let text = format!(
        "the topics '{first}' and '{second}' both feed the series {series} of the device '{device}'. If they are different \
         readings, add the wildcard that tells them apart to the decoder's setting 'device', or give each topic an \
         input with its own 'rename'"
    );
    Notice { subject: format!("shared-series:{series}").into(), text: text.into() }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_plugin::DecodedBody;

    use super::*;

    fn measurement(device: &str, series: &str) -> DecodedObject {
        let body = format!(r#"{{"type":"t","f":{{"{series}":{{"value":1}}}}}}"#);
        DecodedObject {
            api: "measurements".into(),
            external_id: device.into(),
            external_id_type: None,
            body: DecodedBody::Json(body),
        }
    }

    #[test]
    fn only_the_same_series_of_the_same_device_is_shared() {
        let mut shared = SharedSeries::default();
        assert_eq!(shared.check("gx/battery", &measurement("gx", "value")), None);
        assert_eq!(shared.check("gx/battery", &measurement("gx", "value")), None);
        assert_eq!(shared.check("gx/solar", &measurement("gx", "power")), None);
        assert_eq!(shared.check("other/grid", &measurement("other", "value")), None);
        let notice = shared.check("gx/grid", &measurement("gx", "value")).unwrap();
        assert!(notice.text.starts_with("the topics 'gx/battery' and 'gx/grid' both feed the series f.value"));
    }

    #[test]
    fn tracked_topics_and_series_are_limited() {
        let mut shared = SharedSeries::default();
        for index in 0..2 * MAX_TRACKED {
            shared.check(&format!("t/{index}"), &measurement("d", &format!("a{index}")));
            shared.check(&format!("t/{index}"), &measurement("d", &format!("b{index}")));
        }
        assert_eq!((shared.measurements.len(), shared.topics.len()), (MAX_TRACKED, MAX_TRACKED));
    }
}
