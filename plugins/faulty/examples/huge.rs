//! Returns a 64 MiB body for every message.

faulty::transform!(|_body| vec![b' '; 64 << 20]);
