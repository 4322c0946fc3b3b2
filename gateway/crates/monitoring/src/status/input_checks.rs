//! The `inputs` lines of the status: held, dropped and refused messages, inputs that cannot read, store or keep up,
//! and inputs that write the same values.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::problems::{Condition, ItemKind, Subject};
use tidegate_base::telemetry::escape_controls;
use tidegate_base::text::{format_bytes, pluralize, shorten};
use tidegate_base::time::timestamps::format_duration;
use tidegate_core::App;
use tidegate_core::data_guard::DataOwner;
use tidegate_feature::status::{REFUSAL_WARNING_PERIOD, StatusProblem, StatusProblems, abbreviate_list, tenant_suffix};
use tidegate_input::{Input, InputStatistics};
use tidegate_server::access::Principal;

use super::quotes::may_quote;

/// Decoders choose their error texts, which can be longer than a screen.
const MAX_REASON_CHARS: usize = 160;
/// The states of inputs, most severe first.
const STATES: [Condition; 6] =
    [Condition::Failing, Condition::Silent, Condition::Dropped, Condition::Refused, Condition::Behind, Condition::Held];

/// Returns the summary and the problems of `inputs`, as `viewer` may see them.
pub(super) fn check_inputs(app: &App, inputs: &[Arc<Input>], viewer: &Principal) -> (String, Vec<StatusProblem>) {
    if inputs.is_empty() {
        return (String::new(), Vec::new());
    }
    let mut problems = Vec::new();
    let mut waiting = 0;
    let mut decoded = 0;
    let mut dropped = 0;
    let mut refused = 0;
    let mut set_aside = 0;
    let now_ms = app.clock.now_ms();
    for input in inputs {
        let tenant = &input.queue.tenant;
        let name = &input.queue.name;
        let statistics = input.queue.statistics();
        let sees_errors = may_quote(app, viewer, tenant, DataOwner::Input);
        let suffix = tenant_suffix(tenant, viewer);
        let peer = input.active().spec.source.peer_name();
        let to_problem = |(state, text)| {
            StatusProblem::about(
                Subject::item(ItemKind::Input, name),
                &suffix,
                state,
                format!("{name}{suffix}: {text}"),
            )
        };
        let approval = check_approval(name, &statistics).map(to_problem);
        problems.extend(approval.map(|problem| StatusProblem { awaits_approval: true, ..problem }));
        problems.extend(check_input(name, peer, &statistics, sees_errors, now_ms).into_iter().map(to_problem));
        problems.extend(check_hubs(input, sees_errors).map(to_problem));
        waiting += statistics.waiting_messages;
        decoded += statistics.decoded;
        dropped += statistics.dropped().iter().map(|(_, count)| count).sum::<u64>();
        refused += statistics.refused;
        set_aside += statistics.set_aside_messages;
    }
    problems.sort_by_key(|problem| STATES.iter().position(|known| *known == problem.state));
    problems.extend(check_overlaps(inputs, viewer));
    let mut summary = format!(
        "{}, {} waiting; since startup {decoded} decoded, {dropped} dropped, {refused} refused",
        pluralize(inputs.len(), "input"),
        pluralize(waiting, "message")
    );
    if set_aside > 0 {
        summary += &format!("; {} set aside", pluralize(set_aside, "message"));
    }
    let disabled = inputs.iter().filter(|input| !input.active().spec.enabled);
    let names: Vec<_> = disabled.map(|input| input.queue.name.to_string()).collect();
    if !names.is_empty() {
        summary += &format!("; disabled: {}", abbreviate_list(&names));
    }
    let with_notices = inputs.iter().filter(|input| !input.notices().is_empty());
    let names: Vec<_> = with_notices.map(|input| input.queue.name.to_string()).collect();
    if !names.is_empty() {
        summary += &format!("; notices for {}: see `tidegate input show NAME`", abbreviate_list(&names));
    }
    summary += &describe_shared_values(app, inputs, viewer);
    (summary, problems)
}

/// Finds ordinary inputs that write discovered values. An announcement can give a value another unit or meaning.
/// Two ordinary inputs can share a value on purpose.
fn check_overlaps(inputs: &[Arc<Input>], viewer: &Principal) -> Vec<StatusProblem> {
    let (discovering, ordinary): (Vec<_>, Vec<_>) =
        inputs.iter().partition(|input| input.active().spec.discovery.is_some());
    let mut problems = Vec::new();
    for input in ordinary {
        let name = &input.queue.name;
        let shared = input.shared_values();
        let mut of_tenant = discovering.iter().filter(|other| other.queue.tenant == input.queue.tenant);
        let Some(other) = of_tenant.find(|other| shared.iter().any(|value| value.inputs.contains(&other.queue.name)))
        else {
            continue;
        };
        let suffix = tenant_suffix(&input.queue.tenant, viewer);
        let text = format!(
            "{name}{suffix}: writes values that the input {} has discovered, so a closed door can show as open; delete \
             {name}, or narrow its topic; see `tidegate input show {name}`",
            other.queue.name
        );
        problems.push(StatusProblem::about(Subject::item(ItemKind::Input, name), &suffix, Condition::Overlap, text));
    }
    problems
}

/// Names the first pair of inputs that write the same values. The notices have any further ones.
fn describe_shared_values(app: &App, inputs: &[Arc<Input>], viewer: &Principal) -> String {
    // The names of values come from payloads.
    let visible = inputs.iter().filter(|input| may_quote(app, viewer, &input.queue.tenant, DataOwner::Input));
    let Some(mut shared) = visible.map(|input| input.shared_values()).find(|shared| !shared.is_empty()) else {
        return String::new();
    };
    let pair = shared[0].inputs.clone();
    shared.retain(|value| value.inputs == pair);
    let values: Vec<_> = shared.into_iter().map(|shared| shared.value).collect();
    format!("; the inputs {} and {} both write {}", pair[0], pair[1], abbreviate_list(&values))
}

/// The most severe state of an input's problems, if it has any.
pub fn input_state(statistics: &InputStatistics, now_ms: i64) -> Option<Condition> {
    let mut problems = check_input("", "", statistics, false, now_ms);
    problems.extend(check_approval("", statistics));
    STATES.into_iter().find(|known| problems.iter().any(|(state, _)| state == known))
}

/// `peer` is what the input reads, such as `broker`.
fn check_input(name: &str, peer: &str, statistics: &InputStatistics, sees_errors: bool, now_ms: i64) -> StatusProblems {
    let cause =
        |error: &str| if sees_errors { format!(": {}", shorten(error, MAX_REASON_CHARS)) } else { String::new() };
    let recent = |time_ms: i64| {
        let age = Duration::from_millis(now_ms.abs_diff(time_ms));
        (age < REFUSAL_WARNING_PERIOD).then(|| format!("{} ago", format_duration(age.as_secs())))
    };
    let messages = |count: u64| pluralize(usize::try_from(count).unwrap_or(usize::MAX), "message");
    let mut problems = check_entities(name, statistics);
    if let Some(error) = &statistics.store_error {
        problems.push((Condition::Failing, format!("cannot store decoded objects, and keeps trying{}", cause(error))));
    }
    if let Some(error) = &statistics.connection_error {
        problems.push((Condition::Failing, format!("cannot read its {peer}, and keeps trying{}", cause(error))));
    } else if let Some(driver) = &statistics.driver
        && let Some(first) = driver.problems.first()
    {
        let count = pluralize(driver.problems.len(), "problem");
        let text = format!("the driver reports {count}{}; see `tidegate input show {name}`", cause(first));
        problems.push((Condition::Failing, text));
    }
    // While the store fails, messages wait however fast the decoder is.
    if statistics.store_error.is_none()
        && let Some(wait) = statistics.behind_by
    {
        let text = format!(
            "{} waiting, the oldest for {}: the decoder does not keep up; see `tidegate input samples {name}` for what \
             arrives",
            pluralize(statistics.waiting_messages, "message"),
            format_duration(wait.as_secs())
        );
        problems.push((Condition::Behind, text));
    }
    let fault = statistics.last_fault.as_ref();
    let reason = fault.map(|fault| cause(&fault.reason)).unwrap_or_default();
    let (count, size) = (pluralize(statistics.held_messages, "message"), format_bytes(statistics.bytes));
    if statistics.held_messages > statistics.set_aside_messages {
        problems.push((Condition::Held, format!("{count} held ({size}){reason}; see `tidegate input held {name}`")));
    } else if statistics.set_aside_messages > 0
        // Messages that were set aside block nothing, so they are only reported for a while.
        && let Some(age) = statistics.last_held_ms.and_then(recent)
    {
        let text = format!(
            "{count} held ({size}) while later ones continue; the last one was set aside {age}{reason}; see \
             `tidegate input held {name}`"
        );
        problems.push((Condition::Held, text));
    } else if statistics.dropped_on_fault > 0
        && let Some(age) = fault.and_then(|fault| recent(fault.time_ms))
    {
        let text = format!(
            "{} dropped since startup because decoding failed, most recently {age}{reason}; see `tidegate input show \
             {name}`",
            messages(statistics.dropped_on_fault)
        );
        problems.push((Condition::Dropped, text));
    }
    if let Some(age) = statistics.last_full_ms.and_then(recent) {
        let counts = [(Condition::Dropped, statistics.dropped_for_quota), (Condition::Refused, statistics.refused)];
        let sender = statistics.offender.as_deref().filter(|_| sees_errors);
        let sender = sender.map(|sender| format!("; the largest sender{}", cause(sender))).unwrap_or_default();
        let (limit, advice) = if statistics.is_shared_limit {
            ("all inputs together were full", "raise store.max_bytes or limits.input_messages".to_owned())
        } else {
            ("the input was full", format!("raise the quota with `tidegate input update {name} --quota-bytes N`"))
        };
        for (state, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            let text = format!(
                "{} {state} since startup because {limit}, most recently {age}{sender}: clear its held messages, or \
                 {advice}",
                messages(count)
            );
            problems.push((state, text));
        }
    }
    problems
}

fn check_hubs(input: &Input, shows_names: bool) -> Option<(Condition, String)> {
    let hubs = input.offline_hubs();
    let names: Vec<_> = hubs.iter().map(|hub| escape_controls(&hub.name).to_string()).collect();
    let subject = match names.len() {
        0 => return None,
        1 if shows_names => format!("the hub {} is", names[0]),
        _ if shows_names => format!("the hubs {} are", abbreviate_list(&names)),
        _ => "a hub is".to_owned(),
    };
    let devices = pluralize(hubs.iter().map(|hub| hub.devices.len()).sum::<usize>(), "device");
    let text = format!(
        "{subject} offline, which affects {devices}; start the hub, or delete its devices if it is gone for good"
    );
    Some((Condition::Silent, text))
}

fn check_approval(name: &str, statistics: &InputStatistics) -> Option<(Condition, String)> {
    let waiting = statistics.discovery.map(|counts| counts.waiting).filter(|waiting| *waiting > 0)?;
    let text = format!(
        "{} waiting for approval; see `tidegate input entities {name}`, then run `tidegate input approve {name}`",
        pluralize(waiting, "announced value")
    );
    Some((Condition::Held, text))
}

/// Unusable entities are no problem, because many devices announce kinds that the gateway does not support.
fn check_entities(name: &str, statistics: &InputStatistics) -> StatusProblems {
    let counts = statistics.discovery.unwrap_or_default();
    let mut problems = Vec::new();
    if counts.refused > 0 {
        let count = pluralize(counts.refused, "announced value");
        problems.push((
            Condition::Refused,
            format!("{count} refused; see `tidegate input entities {name} --state refused`"),
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use tidegate_input::InputFault;

    use super::*;

    const WARNING_MS: i64 = 15 * 60_000;

    fn with_fault(reason: &str) -> InputStatistics {
        let fault = InputFault { time_ms: 0, reason: reason.to_owned(), message: Arc::default() };
        InputStatistics { last_fault: Some(fault), ..InputStatistics::default() }
    }

    #[test]
    fn only_recent_losses_are_problems() {
        let statistics = InputStatistics {
            dropped_on_fault: 1,
            dropped_for_quota: 2,
            refused: 3,
            last_full_ms: Some(0),
            ..with_fault("bad")
        };
        let problems = check_input("plugs", "broker", &statistics, true, WARNING_MS - 1);
        let states: Vec<_> = problems.iter().map(|(state, text)| format!("{state} {}", &text[..1])).collect();
        assert_eq!(states, ["dropped 1", "dropped 2", "refused 3"]);
        assert_eq!(check_input("plugs", "broker", &statistics, true, WARNING_MS), []);
    }

    #[test]
    fn messages_that_were_set_aside_stop_being_a_problem() {
        let statistics =
            InputStatistics { held_messages: 2, set_aside_messages: 2, last_held_ms: Some(0), ..with_fault("cut off") };
        assert_eq!(input_state(&statistics, WARNING_MS - 1), Some(Condition::Held));
        assert_eq!(input_state(&statistics, WARNING_MS), None);
        let with_waiting_message = InputStatistics { set_aside_messages: 1, ..statistics };
        assert_eq!(input_state(&with_waiting_message, WARNING_MS), Some(Condition::Held));
    }

    #[test]
    fn decoder_is_not_blamed_for_a_failing_store() {
        let mut statistics = InputStatistics { behind_by: Some(Duration::from_secs(90)), ..InputStatistics::default() };
        assert_eq!(input_state(&statistics, 0), Some(Condition::Behind));
        statistics.store_error = Some("the store is full".to_owned());
        let problems = check_input("plugs", "broker", &statistics, false, 0);
        assert_eq!(problems, [(Condition::Failing, "cannot store decoded objects, and keeps trying".to_owned())]);
    }

    #[test]
    fn errors_are_shortened_or_hidden() {
        let error = "ä".repeat(1_000);
        let statistics = InputStatistics {
            held_messages: 1,
            connection_error: Some(error.clone()),
            store_error: Some(error.clone()),
            ..with_fault(&error)
        };
        for (sees_errors, chars) in [(true, MAX_REASON_CHARS), (false, 0)] {
            let problems = check_input("plugs", "broker", &statistics, sees_errors, WARNING_MS);
            let shown: Vec<_> = problems.iter().map(|(state, text)| (*state, text.matches('ä').count())).collect();
            assert_eq!(shown, [(Condition::Failing, chars), (Condition::Failing, chars), (Condition::Held, chars)]);
        }
    }
}
