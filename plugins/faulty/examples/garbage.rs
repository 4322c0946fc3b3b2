//! Returns a body that contains newlines and is neither UTF-8 nor JSON.

faulty::transform!(|_body| b"\xff\xfe\n\n{\"not\": JSON\r\n\0".to_vec());
