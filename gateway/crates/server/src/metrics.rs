//! The metrics of connections, logins and HTTP.

use hyper::StatusCode;
use tidegate_base::declare_metrics;

declare_metrics! {
    section "messages" {
        pub(crate) ACKS_IGNORED: Counter = "tidegate_acks_ignored_total", labels: [reason], unit: "texts",
            at_zero: ["unknown", "garbage", "binary"],
            help: "Frames from consumers that acknowledged nothing. Reasons: the message belongs to another connection \
                or was already acknowledged (`unknown`), the frame is not an acknowledgement (`garbage`), the frame is \
                binary (`binary`).",
            alert: "A steady rate: a client has a bug.";
    }
    section "connections and http" {
        pub CONNECTIONS: Gauge = "tidegate_connections", labels: [kind], unit: "connections",
            at_zero: ["http", "https", "mqtt", "websocket"],
            help: "Open connections: HTTP (`http`), HTTPS (`https`), MQTT (`mqtt`) and consumer WebSockets \
                (`websocket`).",
            alert: "The sum is near `limits.connections`.";
        pub(crate) HTTP_RESPONSES: Counter = "tidegate_http_responses_total", labels: [class], unit: "responses",
            at_zero: ["1xx", "2xx", "3xx", "4xx", "5xx"],
            help: "HTTP responses by status class, from `1xx` (WebSocket upgrades) to `5xx`.",
            alert: "`5xx` increases.";
        pub(crate) CONNECTIONS_LIMITED: Counter =
            "tidegate_connections_limited_total", labels: [reason], unit: "connections",
            at_zero: ["connections", "packet_memory", "buffer_memory", "stalled_packet"],
            help: "Connections that were closed or refused at a connection limit. Reasons: `limits.connections` \
                (`connections`), the memory for unfinished MQTT packets (`packet_memory`), the memory for connection \
                buffers (`buffer_memory`), or a packet that stopped arriving (`stalled_packet`).",
            alert: "Any reason except `stalled_packet`. `tidegate status` names the user.";
        pub(crate) UNSENT_BYTES: Gauge = "tidegate_unsent_bytes", labels: [], unit: "bytes",
            at_zero: [],
            help: "Size of the responses above 64 KiB that clients have not read yet.",
            alert: "Near `limits.unsent_bytes` for minutes.";
        pub(crate) ANSWERS_LOST: Counter = "tidegate_answers_lost_total", labels: [reason], unit: "answers",
            at_zero: ["no_room", "slow"],
            help: "Responses that were not sent completely. Reasons: `limits.unsent_bytes` was reached (`no_room`), or \
                the client read more slowly than `limits.answer_bytes_per_second` (`slow`).",
            alert: "Any `no_room`: other clients read slowly, or list responses are large.";
        pub(crate) LOGINS_REFUSED: Counter = "tidegate_logins_refused_total", labels: [reason], unit: "logins",
            at_zero: ["credentials", "missing", "busy", "token", "token_expired", "certificate"],
            help: "Refused logins. Reasons: wrong user or password (`credentials`), no credentials (`missing`), too \
                many concurrent logins (`busy`), wrong API key (`api_key`), invalid token (`token`), expired token \
                (`token_expired`), a certificate that belongs to another device or to a locked-out device \
                (`certificate`).",
            alert: "A steady rate of `credentials` or `token_expired`.";
        pub(crate) TLS_HANDSHAKES_FAILED: Counter =
            "tidegate_tls_handshakes_failed_total", labels: [], unit: "handshakes",
            at_zero: [],
            help: "Connections to the HTTPS listener that failed during the TLS handshake.";
    }
}

/// Counts an HTTP response by its status class.
pub(crate) fn count_response(status: StatusCode) {
    let classes = HTTP_RESPONSES.description.at_zero.unwrap_or_default();
    if let Some(class) = classes.get(usize::from(status.as_u16() / 100).wrapping_sub(1)) {
        HTTP_RESPONSES.of(class).increment(1);
    }
}
