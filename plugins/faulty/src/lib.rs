//! Deliberately misbehaving plugins for the gateway's tests. Each Cargo example is one plugin.

/// Defines a filter plugin from an optional `fn(settings: String) -> Interest` for `configure` and a `fn(batch:
/// Vec<Message>) -> Vec<bool>` for `evaluate`.
#[macro_export]
macro_rules! filter {
    ($evaluate:expr) => {
        $crate::filter!(
            |_settings| Interest {
                meta: MetaFields::TYPE,
                body: BodyForm::None,
                pointers: Vec::new(),
                state: State::None,
            },
            $evaluate
        );
    };
    ($configure:expr, $evaluate:expr) => {
        #[cfg(target_arch = "wasm32")]
        mod component {
            #![allow(unsafe_code, missing_docs, reason = "generated bindings")]
            use exports::tidegate::plugin::filtering::{BodyForm, Guest, Interest, Message, MetaFields, State};

            wit_bindgen::generate!({ path: "../../wit", world: "filter" });

            struct Component;

            impl Guest for Component {
                fn configure(settings: String) -> Result<Interest, String> {
                    Ok($configure(settings))
                }

                fn evaluate(batch: Vec<Message>) -> Vec<Result<bool, String>> {
                    let verdicts: Vec<bool> = $evaluate(batch);
                    verdicts.into_iter().map(Ok).collect()
                }
            }

            export!(Component);
        }
    };
}

/// Defines a transform plugin that applies a `fn(body: Vec<u8>) -> Vec<u8>` to each body.
#[macro_export]
macro_rules! transform {
    ($apply:expr) => {
        #[cfg(target_arch = "wasm32")]
        mod component {
            #![allow(unsafe_code, missing_docs, reason = "generated bindings")]
            use exports::tidegate::plugin::transforming::{
                Body, BodyForm, Guest, Interest, Message, MetaFields, NewBody, State,
            };

            wit_bindgen::generate!({ path: "../../wit", world: "transform" });

            struct Component;

            impl Guest for Component {
                fn configure(_settings: String) -> Result<Interest, String> {
                    Ok(Interest { meta: MetaFields::empty(), body: BodyForm::Bytes, state: State::None })
                }

                fn apply(batch: Vec<Message>) -> Vec<Result<NewBody, String>> {
                    let apply = |message: Message| match message.body {
                        Body::Bytes(body) => Ok(NewBody::Bytes($apply(body))),
                        other => unreachable!("invariant: the host passes what the interest names, not {other:?}"),
                    };
                    batch.into_iter().map(apply).collect()
                }
            }

            export!(Component);
        }
    };
}

/// A counter that traps on every third message that the instance sees.
#[derive(Debug, Default)]
pub struct TrapThird(std::sync::atomic::AtomicU32);

impl TrapThird {
    /// Creates a counter at zero.
    #[must_use]
    pub const fn new() -> Self {
        Self(std::sync::atomic::AtomicU32::new(0))
    }

    /// Counts one message.
    ///
    /// # Panics
    ///
    /// Panics on every third call.
    pub fn count(&self) {
        let count = self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed) + 1;
        assert!(!count.is_multiple_of(3), "each third message traps");
    }
}
