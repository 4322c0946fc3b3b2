//! The metrics of inputs, which are read at each scrape.

use std::cmp::Reverse;

use metrics::{counter, gauge};
use tidegate_base::telemetry::escape_label;
use tidegate_input::{Input, InputStatistics, Inputs};

/// Only `max_inputs` inputs get their own series. Those with problems come first, so that alerts can fire.
pub(crate) fn observe_inputs(inputs: &Inputs, max_inputs: usize) {
    let mut inputs: Vec<_> = inputs.list(None).into_iter().map(|input| (input.queue.statistics(), input)).collect();
    gauge!("tidegate_inputs").set(inputs.len() as f64);
    gauge!("tidegate_inputs_left_out").set(inputs.len().saturating_sub(max_inputs) as f64);
    // The sort is stable, so ties stay in the order of their names.
    inputs.sort_by_key(|(statistics, _)| {
        let lost = statistics.dropped_on_fault + statistics.dropped_for_quota + statistics.refused;
        Reverse((is_failing(statistics), statistics.held_messages, lost))
    });
    for (statistics, input) in inputs.iter().take(max_inputs) {
        observe_input(input, statistics);
    }
}

fn is_failing(statistics: &InputStatistics) -> bool {
    let has_problems = statistics.driver.as_ref().is_some_and(|driver| !driver.problems.is_empty());
    has_problems || statistics.connection_error.is_some() || statistics.store_error.is_some()
}

fn observe_input(input: &Input, statistics: &InputStatistics) {
    let labels = [("tenant", escape_label(input.queue.tenant.as_str())), ("input", escape_label(&input.queue.name))];
    counter!("tidegate_input_messages_received_total", &labels).absolute(statistics.received);
    counter!("tidegate_input_messages_queued_total", &labels).absolute(statistics.queued);
    counter!("tidegate_input_messages_decoded_total", &labels).absolute(statistics.decoded);
    counter!("tidegate_input_messages_refused_total", &labels).absolute(statistics.refused);
    counter!("tidegate_input_objects_total", &labels).absolute(statistics.objects);
    counter!("tidegate_input_faults_total", &labels).absolute(statistics.faults);
    for (reason, count) in statistics.dropped() {
        let labels = [&labels[..], &[("reason", reason.to_owned())]].concat();
        counter!("tidegate_input_messages_dropped_total", &labels).absolute(count);
    }
    gauge!("tidegate_input_waiting_messages", &labels).set(statistics.waiting_messages as f64);
    gauge!("tidegate_input_held_messages", &labels).set(statistics.held_messages as f64);
    gauge!("tidegate_input_set_aside_messages", &labels).set(statistics.set_aside_messages as f64);
    gauge!("tidegate_input_bytes", &labels).set(statistics.bytes as f64);
    gauge!("tidegate_input_quota_bytes", &labels).set(input.quota_bytes() as f64);
    gauge!("tidegate_input_failing", &labels).set(f64::from(u8::from(is_failing(statistics))));
    if let Some(driver) = &statistics.driver {
        gauge!("tidegate_driver_connected", &labels).set(f64::from(u8::from(driver.is_connected)));
        gauge!("tidegate_driver_problems", &labels).set(driver.problems.len() as f64);
        counter!("tidegate_driver_connections_total", &labels).absolute(driver.connections);
        counter!("tidegate_driver_restarts_total", &labels).absolute(driver.restarts);
        counter!("tidegate_driver_sent_bytes_total", &labels).absolute(driver.sent_bytes);
        counter!("tidegate_driver_received_bytes_total", &labels).absolute(driver.received_bytes);
        counter!("tidegate_driver_throttled_total", &labels).absolute(driver.throttled);
    }
}
