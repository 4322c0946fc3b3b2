//! Passes the messages of the source whose external id or name is the string given as its settings.

#[cfg(target_arch = "wasm32")]
static EXPECTED: std::sync::OnceLock<String> = std::sync::OnceLock::new();

faulty::filter!(
    |settings: String| {
        super::EXPECTED.get_or_init(|| settings.trim_matches('"').to_owned());
        Interest { meta: MetaFields::SOURCE, body: BodyForm::None, pointers: Vec::new(), state: State::None }
    },
    |batch: Vec<Message>| {
        use tidegate::plugin::source_access::{external_id, name};
        let expected = super::EXPECTED.get();
        let passes = |message: Message| {
            let source = message.meta.source.unwrap_or_default();
            external_id(&source).as_ref() == expected || name(&source).as_ref() == expected
        };
        batch.into_iter().map(passes).collect()
    }
);
