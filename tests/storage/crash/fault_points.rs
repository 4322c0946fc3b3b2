//! Kills at named fault points, and kills combined with other failures.

use super::*;
use crate::devices::inputs::durability::InputLoad;
use crate::harness::{ChildProcess, PASSWORD, TEST_TIMEOUT};

const FAULT: &str = "TIDEGATE_FAULT";

/// Fault points between the engine's stages, each with the minimum number of hits before the kill, so that the load is
/// running by then. The kill happens before twice that number.
const POINTS: [(&str, u64); 15] = [
    ("sweep", 1),
    ("place", 1),
    ("admitted", 50),
    ("judged", 50),
    ("staged", 50),
    ("before-commit", 50),
    ("after-commit", 50),
    ("before-answer", 50),
    ("after-answer", 50),
    ("ack-received", 200),
    ("ack-committed", 50),
    ("move-log", 2),
    ("end-log", 2),
    ("consumer-create", 2),
    ("unsubscribe", 2),
];

impl CrashTest {
    /// Runs load until the gateway reaches `point` for the `n`th time and kills itself.
    async fn round_until(&mut self, point: &str, n: u64) {
        self.gateway.stop().await;
        self.gateway.set_env(FAULT, &format!("kill-at:{point}:{n}"));
        self.gateway.start_process().await;
        let before = self.accepted();
        let load = self.start_load().await;
        self.churn_consumers().await;
        let (code, stderr) = self.gateway.wait_for_failure().await;
        assert_eq!(code, None, "{point} was not reached:\n{stderr}");
        self.join_load(load).await;
        assert!(self.accepted() > before, "no messages were accepted before {point}");
        self.gateway.set_env(FAULT, "");
        self.gateway.start_process().await;
        self.check_temp_consumers().await;
    }
}

// No message may be lost. Duplicates are only allowed if an acknowledgement was in flight.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_at_any_stage_loses_and_duplicates_nothing() {
    let mut run = CrashTest::new(Gateway::builder()).await;
    let seed = run.rng.seed();
    // Messages that are never consumed, and expire after a second.
    let settings = json!({"ttlSeconds": 1});
    run.gateway.put("/tidegate/v1/topics/persistent/CrashOld", &settings).await.expect(200);
    run.gateway.subscribe(&measurement_subscription("CrashOld", &run.sources[0].id)).await;
    run.gateway.consumer("CrashOld", "late").await.close().await;
    // A device in a tenant without consumers.
    let admin = run.gateway.tenant("archive").await;
    let archive = run.gateway.post("/inventory/managedObjects", &json!({})).user(&admin, PASSWORD).await.expect(201);
    let archive = archive.json()["id"].as_str().unwrap().to_owned();
    for (point, min_hits) in POINTS {
        if point == "place" {
            // Store almost enough measurements to trigger indexing. The load adds the rest.
            let stored = run.sources.iter().filter(|source| source.mode == "PERSISTENT");
            let stored: usize = stored.map(|source| source.accepted.len()).sum();
            let all = vec![measurement(&archive, "t", 1); 16_384 - 50 - stored];
            for chunk in all.chunks(1000) {
                let chunk = run.gateway.post("/measurement/measurements", &json!({"measurements": chunk}));
                chunk.user(&admin, PASSWORD).await.expect(201);
            }
        }
        let n = min_hits + run.rng.below(min_hits);
        run.round_until(point, n).await;
    }
    let accepted = run.accepted();
    assert_no_violations(seed, accepted, &run.finish().await);
}

#[tokio::test]
async fn kill_around_the_commit_of_an_input_decodes_each_message_once() {
    let mut gateway = Gateway::start().await;
    let mut load = InputLoad::new(&gateway).await;
    for point in ["input-decoded:5", "input-committed:5"] {
        gateway.stop().await;
        gateway.set_env(FAULT, &format!("kill-at:{point}"));
        gateway.start_process().await;
        load.run(&gateway, async {}).await;
        let (code, stderr) = gateway.wait_for_failure().await;
        assert_eq!(code, None, "{point} was not reached:\n{stderr}");
        gateway.set_env(FAULT, "");
        gateway.start_process().await;
        load.verify(&gateway).await;
    }
}

// An offline consumer fills the store until it refuses messages, and reconnects later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_with_a_full_store_loses_nothing() {
    let mut run = CrashTest::new(Gateway::builder().config("[store]\nmax_bytes = 1048576")).await;
    let seed = run.rng.seed();
    run.padding = 1000;
    run.sources.iter_mut().for_each(|source| source.mode = "TRANSIENT");
    run.checkers.push(DeliveryChecker::new("CrashAll", "hog"));
    for _ in 0..2 {
        let (before, refused) = (run.accepted(), run.refused());
        run.round().await;
        assert!(run.accepted() > before, "the store did not accept messages again");
        run.offline = Some("hog");
        let deadline = Instant::now() + TEST_TIMEOUT;
        while run.refused() == refused {
            assert!(Instant::now() < deadline, "the store was never full");
            run.round().await;
        }
        run.offline = None;
    }
    run.round().await;
    run.padding = 0;
    let accepted = run.accepted();
    assert_no_violations(seed, accepted, &run.finish().await);
}

// The gateway cannot work without its writer, so it must exit and be restarted.
#[tokio::test]
async fn writer_panic_ends_the_process() {
    let mut gateway = Gateway::builder().env(FAULT, "panic-at:staged:20").start().await;
    let device = gateway.device("pump").await;
    let producer = gateway.producer();
    let mut number = 0;
    while producer.post(&measurement(&device, "t", number), "PERSISTENT").await.is_ok() {
        number += 1;
    }
    let (code, stderr) = gateway.wait_for_failure().await;
    assert_eq!(code, Some(1), "{stderr}");
    gateway.set_env(FAULT, "");
    gateway.start_process().await;
    gateway.measure(&device, "t", number).await;
}

// The clock jumps both while the gateway runs and across a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_with_clock_jumps_loses_nothing() {
    const YEARS: i64 = 10 * 365 * 86_400_000;
    let clock = tempfile::NamedTempFile::new().unwrap();
    let set_clock = |ms: i64| std::fs::write(clock.path(), ms.to_string()).unwrap();
    let mut run = CrashTest::new(Gateway::builder().env("TIDEGATE_FAULT_CLOCK", clock.path().to_str().unwrap())).await;
    let seed = run.rng.seed();
    for jump in [YEARS, 0, -YEARS, YEARS] {
        run.round_with(|| set_clock(jump)).await;
        run.gateway.stop().await;
        // Only jump backwards while stopped. A forward jump looks like a long downtime, during which messages expire.
        set_clock(-jump.abs());
        run.gateway.start_process().await;
    }
    let accepted = run.accepted();
    assert_no_violations(seed, accepted, &run.finish().await);
}

/// Starts a gateway that has just freed many database pages, and has another topic with a backlog.
async fn start_with_free_pages(fault: &str) -> Gateway {
    let gateway = Gateway::builder().env(FAULT, fault).start().await;
    let (large, small) = (gateway.device("large").await, gateway.device("small").await);
    gateway.subscribe(&measurement_subscription("Large", &large)).await;
    gateway.subscribe(&measurement_subscription("Small", &small)).await;
    for (topic, name) in [("Large", "goes"), ("Small", "stays")] {
        gateway.consumer(topic, name).await.close().await;
    }
    let mut producers = JoinSet::new();
    for producer in 0..4 {
        let gateway = gateway.producer();
        let large = large.clone();
        let small = small.clone();
        producers.spawn(async move {
            let mut body = measurement(&large, "t", 0);
            body["c8y_Ballast"] = json!("x".repeat(60_000));
            for value in 0..50 {
                assert_eq!(gateway.post(&body, "TRANSIENT").await.unwrap(), 201);
                let body = measurement(&small, "t", producer * 50 + value);
                assert_eq!(gateway.post(&body, "TRANSIENT").await.unwrap(), 201);
            }
        });
    }
    producers.join_all().await;
    gateway.unsubscribe(&gateway.token("Large", "goes").await).await.expect(200);
    gateway
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kill_during_vacuum_loses_nothing() {
    for point in ["vacuum:3", "vacuum-checkpoint"] {
        let mut gateway = start_with_free_pages(&format!("kill-at:{point}")).await;
        let (code, stderr) = gateway.wait_for_failure().await;
        assert_eq!(code, None, "{point} was not reached:\n{stderr}");
        gateway.set_env(FAULT, "");
        gateway.start_process().await;
        let mut consumer = gateway.consumer("Small", "stays").await;
        let mut values = BTreeSet::new();
        for _ in 0..200 {
            values.insert(value_of(&consumer.receive().await.json()));
        }
        assert!(values.iter().copied().eq(0..200), "{values:?}");
        let file = gateway.data_dir().join("tidegate.db");
        eventually("the database file shrinks", async || {
            (std::fs::metadata(&file).unwrap().len() < 6 << 20).then_some(())
        })
        .await;
        gateway.stop().await;
        let data = gateway.data_dir().into_os_string().into_string().unwrap();
        let (valid, found, _) = gateway.command(&["check", "--data", &data], &[], "check").await;
        assert!(valid, "{found}");
    }
}

// Kills the startup before the commit of each migration.
#[tokio::test]
async fn gateway_starts_after_a_kill_between_migrations() {
    const MIGRATIONS: &str = concat!(repository_root!(), "/migrations");
    let migrations = std::fs::read_dir(MIGRATIONS).unwrap().count();
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    std::fs::remove_dir_all(gateway.data_dir()).unwrap();
    let env = [(FAULT, "kill-at:migration:2"), ("TIDEGATE_ADMIN_PASSWORD", PASSWORD)];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut kills = 0;
    let start = || ChildProcess::spawn(&gateway.serve_arguments(), &env, &gateway.path("."), "killed");
    let ready = gateway.path("ready.json");
    loop {
        let mut process = start();
        let killed = eventually("the process is killed or ready", async || match process.exit_status() {
            Some(status) => {
                assert_eq!(status.code(), None, "{}", process.stderr());
                Some(true)
            }
            None => ready.exists().then_some(false),
        })
        .await;
        if !killed {
            break;
        }
        kills += 1;
    }
    assert!(kills >= migrations, "{kills} kills of {migrations} migrations");
    gateway.start_process().await;
    gateway.device("pump").await;
}
