//! Tests of the instances that talk to equipment.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Barrier, mpsc};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::try_join_all;
use tidegate_base::raw_message::RawMessage;
use tokio::time::timeout;

use super::*;
use crate::workers::thread::JobKind;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

async fn hostile_driver(limits: &PluginLimits) -> (Plugins, PluginInstance) {
    let plugins = start(limits);
    let plugin = load(&plugins, &component("faulty/hostile-driver")).await.unwrap();
    let instance = configure(&plugins, &plugin, "{}").await;
    (plugins, instance)
}

async fn receive(driver: &mut LiveDriver, text: &'static str) -> Result<DriverStep, String> {
    let command = WaitingCommand { id: 7, external_id: "oven".into(), name: "stop".into(), value: None };
    driver.handle(DriverEvent::Received(text.into()), 0, vec![command]).await.map_err(|fault| fault.to_string())
}

#[tokio::test]
async fn a_fault_ends_only_its_own_instance() {
    let (plugins, instance) =
        hostile_driver(&PluginLimits { call_ms: SHORT_CALL_MS, quarantine_faults: 1, ..small_limits() }).await;
    let mut neighbour = plugins.start_driver(&instance).await.unwrap();
    let faults = [
        ("loop", "time limit"),
        ("memory", "memory limit"),
        ("trap", "the plugin failed"),
        ("error", "ask for an error"),
        ("send", "65537 bytes to send"),
        ("many", "plugins.results_per_message"),
        ("large", "plugins.output_bytes"),
        ("topic", "1 to 1024 bytes"),
        ("answer", "not JSON"),
        ("start", "command 0, which is not waiting"),
        ("success", "command 7, which it has not started"),
    ];
    for (calls, (text, reason)) in (1_u8..).zip(faults) {
        let mut driver = plugins.start_driver(&instance).await.unwrap();
        let fault = receive(&mut driver, text).await.unwrap_err();
        assert!(fault.contains(reason), "{text}: {fault}");
        assert_eq!(plugins.live_instances(), 1);
        assert!(receive(&mut driver, "").await.unwrap_err().contains("has ended"));
        assert_eq!(receive(&mut neighbour, "").await.unwrap().send, [calls]);
    }
    assert!(instance.is_slow());

    for source in ["a", "b", "c"] {
        let event = StatefulEvent::Raw(Arc::new(RawMessage::default()), "#".into());
        let input = StatefulInput { source: source.into(), state: Bytes::new(), event, now_ms: 0 };
        let results = plugins.call_stateful(&instance, vec![input], |_, _| ()).await;
        assert!(matches!(results.per_message[0], Err(PluginFault::Trap(_))));
    }
    assert!(plugins.quarantine().get(instance.tenant(), instance.plugin().id()).is_none());
}

#[tokio::test]
async fn instances_are_neither_shared_nor_evicted() {
    let (plugins, instance) = hostile_driver(&PluginLimits { instances: 1, idle_seconds: 0, ..small_limits() }).await;
    let mut drivers = start_drivers(&plugins, &instance, 120).await;
    for calls in 1..=3 {
        for driver in &mut drivers {
            assert_eq!(receive(driver, "").await.unwrap().send, [calls]);
        }
    }
    drivers.truncate(1);
    assert_eq!(plugins.live_instances(), 1);
    plugins.stop();
    assert_eq!(receive(&mut drivers[0], "").await.unwrap_err(), "the gateway is stopping");
}

#[tokio::test]
async fn problems_and_settings_are_limited() {
    let (plugins, instance) = hostile_driver(&small_limits()).await;
    let mut driver = plugins.start_driver(&instance).await.unwrap();
    let problems = receive(&mut driver, "problems").await.unwrap().problems.unwrap();
    assert_eq!(problems[0], "€".repeat(170));
    assert_eq!(problems[63..], ["37 more problems"]);

    let settings = "1".repeat((512 << 10) + 1);
    configure(&plugins, instance.plugin(), &settings[1..]).await;
    let error = plugins.configure(instance.tenant(), instance.plugin(), &settings, 1).await.unwrap_err();
    assert!(error.to_string().contains("longer than 524288 bytes"), "{error}");
}

#[tokio::test]
async fn commands_of_a_driver_are_sent_at_most_once() {
    let plugins = start(&default_limits());
    let text = "export function onLine() {}\nexport function onCommand() {}\n\
                export const commands = { limit: { type: 'number' } };";
    let instance = configure(&plugins, &script(&plugins, World::Driver, text).await.unwrap(), "{}").await;
    assert!(instance.default_settables()[0].at_most_once);
}

async fn start_drivers(plugins: &Plugins, instance: &PluginInstance, count: usize) -> Vec<LiveDriver> {
    try_join_all((0..count).map(|_| plugins.start_driver(instance))).await.unwrap()
}

/// Polls a call once, which queues it.
fn queue<F: Future>(call: F) -> Pin<Box<F>> {
    let mut call = Box::pin(call);
    assert!(call.as_mut().now_or_never().is_none());
    call
}

/// Queues a job that blocks the instance's worker until the sender is dropped.
fn block_worker(plugins: &Plugins, instance: &PluginInstance, kind: JobKind) -> (mpsc::Sender<()>, impl Future) {
    let (release, released) = mpsc::channel();
    (release, queue(plugins.0.pool.run_on_worker(instance, false, kind, move |_, _| released.recv())))
}

#[tokio::test]
async fn a_fault_in_a_poll_batch_fails_no_other_call() {
    let (plugins, instance) =
        hostile_driver(&PluginLimits { call_ms: SHORT_CALL_MS, queue_length: 1, ..small_limits() }).await;
    let texts = ["", "loop", "", "trap", "", "memory", ""];
    let mut drivers = start_drivers(&plugins, &instance, texts.len()).await;
    let (release, _blocker) = block_worker(&plugins, &instance, JobKind::Ordinary);
    let mut calls = Vec::new();
    for (driver, text) in drivers.iter_mut().zip(texts) {
        calls.push(queue(driver.handle(DriverEvent::Received(text.into()), 0, Vec::new())));
    }
    let _endless_call = block_worker(&plugins, &instance, JobKind::Poll);
    drop(release);
    // The replies do not wait for the end of the batch.
    for (call, text) in calls.into_iter().zip(texts) {
        assert_eq!(timeout(REPLY_TIMEOUT, call).await.unwrap().is_ok(), text.is_empty(), "{text}");
    }
}

#[tokio::test]
async fn commands_and_serial_lines_overtake_waiting_polls() {
    let (plugins, instance) = hostile_driver(&small_limits()).await;
    let [polled, commanded, serial] = &mut start_drivers(&plugins, &instance, 3).await[..] else { panic!() };
    serial.handle(DriverEvent::Opened { baud: Some(9600) }, 0, Vec::new()).await.unwrap();
    let running = Arc::new(Barrier::new(2));
    let barrier = running.clone();
    let wait_twice = move |_: &mut _, _: &_| [barrier.wait(), barrier.wait()];
    let _first = queue(plugins.0.pool.run_on_worker(&instance, false, JobKind::Poll, wait_twice));
    running.wait();

    let (release, _blocker) = block_worker(&plugins, &instance, JobKind::Poll);
    let mut poll = queue(polled.handle(DriverEvent::Timer, 0, Vec::new()));
    let command = queue(receive(commanded, ""));
    let frame_gap = queue(serial.handle(DriverEvent::Timer, 0, Vec::new()));
    running.wait();
    timeout(REPLY_TIMEOUT, command).await.unwrap().unwrap();
    timeout(REPLY_TIMEOUT, frame_gap).await.unwrap().unwrap();
    assert!(poll.as_mut().now_or_never().is_none());
    drop(release);
    poll.await.unwrap();
}

#[tokio::test]
async fn stopping_fails_the_polls_that_wait_or_come_later() {
    let (plugins, instance) = hostile_driver(&small_limits()).await;
    let [early, late] = &mut start_drivers(&plugins, &instance, 2).await[..] else { panic!() };
    let _blocker = queue(plugins.0.pool.run_on_own_worker(&instance, |worker, _| {
        while !worker.caller.stopped.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
    }));
    let waiting = queue(early.handle(DriverEvent::Timer, 0, Vec::new()));
    plugins.stop();
    for call in [waiting, Box::pin(late.handle(DriverEvent::Timer, 0, Vec::new()))] {
        assert_eq!(call.now_or_never().unwrap().unwrap_err(), PluginFault::Stopped);
    }
}
