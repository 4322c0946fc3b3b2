//! Requests the JSON pointer given as its settings, without validating it.

faulty::filter!(
    |settings: String| Interest {
        meta: MetaFields::empty(),
        body: BodyForm::None,
        pointers: vec![settings.trim_matches('"').to_owned()],
        state: State::None,
    },
    |batch: Vec<Message>| vec![true; batch.len()]
);
