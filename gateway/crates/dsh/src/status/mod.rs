//! The lines of the status for streams and Kafka.

mod kafka_checks;
mod stream_checks;

use std::time::Instant;

use tidegate_base::problems::{Component, Condition, FeatureComponent};
use tidegate_feature::status::StatusSection;

use self::kafka_checks::check_kafka;
use self::stream_checks::{check_open_streams, check_streams};
use crate::DshState;
use crate::settings::DshConfig;

pub(crate) static COMPONENTS: [&FeatureComponent; 2] = [&STREAMS, &KAFKA];

static STREAMS: FeatureComponent = FeatureComponent {
    name: "streams",
    noun_phrase: "A stream",
    sentences: &[(Condition::Open, "A stream is open to all tenants")],
    remedy: "Check the stream's limits and permissions.",
};

static KAFKA: FeatureComponent = FeatureComponent {
    name: "kafka",
    noun_phrase: "The Kafka connection",
    sentences: &[],
    remedy: "Check Kafka's brokers, and the gateway's settings for them.",
};

pub(crate) fn check(app: &DshState) -> Vec<StatusSection> {
    let usages = app.streams.list().iter().map(|stream| (stream.name.clone(), stream.live.latest_usage())).collect();
    let (summary, mut problems) = check_streams(usages, app.config.section::<DshConfig>().latest_bytes as u64);
    problems.extend(check_open_streams(app));
    let mut sections = vec![StatusSection::new(Component::Feature(&STREAMS), (summary, problems))];
    if let Some(status) = app.streams.kafka_status() {
        sections.push(StatusSection::new(Component::Feature(&KAFKA), check_kafka(&status, Instant::now())));
    }
    sections
}
