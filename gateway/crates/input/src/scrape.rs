//! Reads the current values of the inputs' metrics when `/metrics` is scraped.

use std::cmp::Reverse;

use crate::handle::Input;
use crate::metrics;
use crate::registry::Inputs;
use crate::status::statistics::InputStatistics;

/// Records the metrics of the inputs. Only `max_inputs` get their own series. Those with problems come first, so that
/// alerts can fire.
pub fn observe_metrics(inputs: &Inputs, max_inputs: usize) {
    let mut inputs: Vec<_> = inputs.list(None).into_iter().map(|input| (input.queue.statistics(), input)).collect();
    metrics::INPUTS.set(inputs.len() as f64);
    metrics::INPUTS_LEFT_OUT.set(inputs.len().saturating_sub(max_inputs) as f64);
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
    let tenant = input.queue.tenant.as_str();
    let name = &*input.queue.name;
    let labels = [tenant, name];
    metrics::INPUT_MESSAGES_RECEIVED.with(&labels).absolute(statistics.received);
    metrics::INPUT_MESSAGES_QUEUED.with(&labels).absolute(statistics.queued);
    metrics::INPUT_MESSAGES_DECODED.with(&labels).absolute(statistics.decoded);
    metrics::INPUT_MESSAGES_REFUSED.with(&labels).absolute(statistics.refused);
    metrics::INPUT_OBJECTS.with(&labels).absolute(statistics.objects);
    metrics::INPUT_FAULTS.with(&labels).absolute(statistics.faults);
    for (reason, count) in statistics.dropped() {
        metrics::INPUT_MESSAGES_DROPPED.with(&[tenant, name, reason]).absolute(count);
    }
    metrics::INPUT_WAITING_MESSAGES.with(&labels).set(statistics.waiting_messages as f64);
    metrics::INPUT_HELD_MESSAGES.with(&labels).set(statistics.held_messages as f64);
    metrics::INPUT_SET_ASIDE_MESSAGES.with(&labels).set(statistics.set_aside_messages as f64);
    metrics::INPUT_BYTES.with(&labels).set(statistics.bytes as f64);
    metrics::INPUT_QUOTA_BYTES.with(&labels).set(input.quota_bytes() as f64);
    metrics::INPUT_FAILING.with(&labels).set(f64::from(u8::from(is_failing(statistics))));
    if let Some(driver) = &statistics.driver {
        metrics::DRIVER_CONNECTED.with(&labels).set(f64::from(u8::from(driver.is_connected)));
        metrics::DRIVER_PROBLEMS.with(&labels).set(driver.problems.len() as f64);
        metrics::DRIVER_CONNECTIONS.with(&labels).absolute(driver.connections);
        metrics::DRIVER_RESTARTS.with(&labels).absolute(driver.restarts);
        metrics::DRIVER_SENT_BYTES.with(&labels).absolute(driver.sent_bytes);
        metrics::DRIVER_RECEIVED_BYTES.with(&labels).absolute(driver.received_bytes);
        metrics::DRIVER_THROTTLED.with(&labels).absolute(driver.throttled);
    }
}
