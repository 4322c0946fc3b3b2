//! Returns every body unchanged, but traps on every third message that the instance sees.

#[cfg(target_arch = "wasm32")]
static MESSAGES: faulty::TrapThird = faulty::TrapThird::new();

faulty::transform!(|body| {
    super::MESSAGES.count();
    body
});
