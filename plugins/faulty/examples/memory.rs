//! Allocates until it runs out of memory.

faulty::filter!(|_batch| {
    let mut buffers = Vec::new();
    loop {
        buffers.push(std::hint::black_box(vec![1_u8; 1 << 16]));
    }
});
