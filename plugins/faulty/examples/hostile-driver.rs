//! A driver that misbehaves as the received bytes say. Otherwise it sends the number of its calls. `decode` traps.

#[cfg(target_arch = "wasm32")]
mod component {
    #![allow(unsafe_code, missing_docs, reason = "generated bindings")]
    use std::hint::black_box;
    use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

    use exports::tidegate::plugin::decoding::{self, Decoded, Interest, RawMessage};
    use exports::tidegate::plugin::driving::{self, Answer, CommandResult, DriverMessage, Event, Step, WaitingCommand};

    wit_bindgen::generate!({ path: "../../wit", world: "driver" });

    static CALLS: AtomicU8 = AtomicU8::new(1);

    struct Component;

    impl decoding::Guest for Component {
        fn configure(_settings: String) -> Result<Interest, String> {
            Ok(Interest { source_key: None })
        }

        fn decode(_message: RawMessage, _state: Vec<u8>) -> Result<Decoded, String> {
            panic!("it cannot decode")
        }
    }

    impl driving::Guest for Component {
        fn handle(event: Event, _elapsed_ms: u64, commands: Vec<WaitingCommand>) -> Result<Step, String> {
            let mut step = Step {
                send: vec![CALLS.fetch_add(1, Relaxed)],
                messages: Vec::new(),
                wake_at: None,
                started: None,
                results: Vec::new(),
                answers: Vec::new(),
                problems: None,
                reopen: None,
            };
            let Event::Received(bytes) = event else { return Ok(step) };
            let message = |topic, payload| DriverMessage { topic: "t".repeat(topic), payload: vec![0; payload] };
            match bytes.as_slice() {
                b"loop" => loop {
                    black_box(());
                },
                b"memory" => drop(black_box(Vec::<u8>::with_capacity(1 << 30))),
                b"trap" => panic!("the bytes ask for a trap"),
                b"error" => return Err("the bytes ask for an error".to_owned()),
                b"send" => step.send = vec![0; (64 << 10) + 1],
                b"many" => step.messages = vec![message(1, 0); 1001],
                b"large" => step.messages.push(message(1, 1 << 20)),
                b"topic" => step.messages.push(message(1025, 0)),
                b"answer" => step.answers.push(Answer { id: 1, response: Ok("{".to_owned()) }),
                b"start" => step.started = Some(0),
                b"success" => step.results.push(CommandResult { id: commands[0].id, failure: None }),
                b"problems" => step.problems = Some(vec!["€".repeat(200); 100]),
                _ => {}
            }
            Ok(step)
        }
    }

    export!(Component);
}
