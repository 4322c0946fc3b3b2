//! Loops forever in `evaluate`.

faulty::filter!(|_batch| loop {
    std::hint::black_box(());
});
