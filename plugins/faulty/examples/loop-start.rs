//! Loops forever in its start function.

#[cfg(target_arch = "wasm32")]
#[allow(unsafe_code, reason = "the export name marks the start function")]
#[unsafe(export_name = "_initialize")]
extern "C" fn start() {
    loop {
        std::hint::black_box(());
    }
}

faulty::filter!(|_batch| Vec::new());
