//! A transform that tries the interface of WASI that the body names, and returns what it has got.

#[cfg(target_arch = "wasm32")]
fn probe(interface: &[u8]) -> String {
    use wasip2::cli::{environment, exit, stderr, stdin, stdout, terminal_stderr, terminal_stdin, terminal_stdout};
    use wasip2::clocks::{monotonic_clock, wall_clock};
    use wasip2::filesystem::preopens;
    use wasip2::http::types::{Fields, OutgoingRequest};
    use wasip2::random::{insecure, insecure_seed, random};
    use wasip2::sockets::network::IpAddressFamily::Ipv4;
    use wasip2::sockets::{instance_network, ip_name_lookup, tcp_create_socket, udp_create_socket};

    const HOUR_NS: u64 = 3_600_000_000_000;
    let socket_error = |error: Option<wasip2::sockets::network::ErrorCode>| error.map_or("open", |code| code.name());
    match interface {
        b"environment" => {
            format!("{:?}", (environment::get_environment(), environment::get_arguments(), environment::initial_cwd()))
        }
        b"stdin" => format!("{:?}", stdin::get_stdin().blocking_read(1).ok()),
        b"terminal" => {
            let has_input = terminal_stdin::get_terminal_stdin().is_some();
            let outputs = [terminal_stdout::get_terminal_stdout(), terminal_stderr::get_terminal_stderr()];
            (has_input || outputs.iter().any(Option::is_some)).to_string()
        }
        b"output" => {
            let written = [(stdout::get_stdout(), "one\ntwo\n"), (stderr::get_stderr(), "three")];
            written.iter().all(|(stream, text)| stream.blocking_write_and_flush(text.as_bytes()).is_ok()).to_string()
        }
        b"filesystem" => preopens::get_directories().len().to_string(),
        b"tcp" => socket_error(tcp_create_socket::create_tcp_socket(Ipv4).err()).to_owned(),
        b"udp" => socket_error(udp_create_socket::create_udp_socket(Ipv4).err()).to_owned(),
        b"names" => {
            let network = instance_network::instance_network();
            socket_error(ip_name_lookup::resolve_addresses(&network, "localhost").err()).to_owned()
        }
        b"wall-clock" => wall_clock::now().seconds.to_string(),
        b"sleep" => {
            let before = monotonic_clock::now();
            monotonic_clock::subscribe_duration(HOUR_NS).block();
            ((monotonic_clock::now() - before) / HOUR_NS).to_string()
        }
        b"random" => format!(
            "{:?}",
            (random::get_random_bytes(16), insecure::get_insecure_random_u64(), insecure_seed::insecure_seed())
        ),
        b"huge-random" => random::get_random_bytes(1 << 40).len().to_string(),
        b"http" => {
            wasip2::http::outgoing_handler::handle(OutgoingRequest::new(Fields::new()), None).is_ok().to_string()
        }
        _ => {
            let _ = stderr::get_stderr().blocking_write_and_flush(b"Traceback:\n  line 3\nKeyError: 'x'\n");
            exit::exit(Err(()));
            String::new()
        }
    }
}

faulty::transform!(|body: Vec<u8>| super::probe(&body).into_bytes());
