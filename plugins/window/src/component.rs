//! WebAssembly bindings that export the plugin for the `processor` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::cell::Cell;

use exports::tidegate::plugin::processing::{Context, Guest, Message, Processed};
use tidegate::plugin::{time_zones, units};

use crate::{Host, Outcome, Window};

wit_bindgen::generate!({ path: "../../wit", world: "processor" });

thread_local! {
    static PROCESSOR: Cell<Option<Window>> = const { Cell::new(None) };
}

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<(), String> {
        let host = Host { site_offset: time_zones::site_offset, convert: units::convert };
        PROCESSOR.set(Some(Window::parse(&settings, host)?));
        Ok(())
    }

    fn process(message: Message, context: Context) -> Result<Processed, String> {
        let borrowed = crate::Message {
            api: &message.api,
            action: &message.action,
            kind: message.type_.as_deref(),
            time: message.time.as_deref(),
            body: &message.body,
        };
        let outcome = processor().process(&borrowed, &context.source, &context.state, context.now)?;
        Ok(convert(outcome, Some(message)))
    }

    fn wake(context: Context) -> Result<Processed, String> {
        Ok(convert(processor().wake(&context.source, &context.state, context.now)?, None))
    }
}

fn processor() -> Window {
    PROCESSOR.get().expect("invariant: the host configures first")
}

fn convert(outcome: Outcome, received: Option<Message>) -> Processed {
    let aggregates = outcome.aggregates.into_iter().map(|aggregate| Message {
        api: "measurements".to_owned(),
        action: "CREATE".to_owned(),
        type_: Some(aggregate.kind),
        time: Some(aggregate.time),
        body: aggregate.body,
    });
    let messages = aggregates.chain(received.filter(|_| outcome.passes)).collect();
    Processed { messages, state: outcome.state, wake_after: outcome.wake_after, late: outcome.late }
}

export!(Component);
