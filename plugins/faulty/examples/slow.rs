//! A correct, stateless filter that counts to the number in each message's type, and then passes the message.

faulty::filter!(|batch: Vec<Message>| {
    let count = |message: Message| {
        let limit: u64 = message.meta.type_.and_then(|kind| kind.parse().ok()).unwrap_or_default();
        (0..limit).all(|number| std::hint::black_box(number) < limit)
    };
    batch.into_iter().map(count).collect()
});
