//! Passes only the first message of each batch. If that message has the type `short`, returns no verdicts for the rest.

faulty::filter!(|batch: Vec<Message>| {
    let is_short = batch.first().is_some_and(|message| message.meta.type_.as_deref() == Some("short"));
    let verdict_count = if is_short { 1 } else { batch.len() };
    (0..verdict_count).map(|index| index == 0).collect()
});
