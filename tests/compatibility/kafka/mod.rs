//! Tests against Apache Kafka (`docs/compatibility/dsh/kafka.md`). They need a gateway with the feature `kafka`:
//!
//! ```text
//! cargo build --features kafka && cp target/debug/tidegate /tmp/tidegate-kafka
//! TEST_BINARY=/tmp/tidegate-kafka cargo test --test e2e -- --ignored kafka::
//! ```
//!
//! `.ci/run` installs everything else that they need:
//!
//! - `KAFKA_JARS`: a directory with the jars of `.ci/kafka-pom.xml`.
//! - `TIDEGATE_PYTHON`: the interpreter of a Python environment with confluent-kafka and protobuf.
//! - JDK 17 or later, protoc, kcat, curl and strings.

mod broker;
mod client;
mod fixture;
mod outages;
mod proxy;
mod push;
mod reading;
mod security;
mod several_gateways;
mod switching;
mod topic_faults;
mod tutorial;
mod writing;
