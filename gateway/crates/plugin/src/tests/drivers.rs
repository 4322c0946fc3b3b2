//! Tests of the instances that talk to equipment.

use tidegate_base::raw_message::RawMessage;

use super::*;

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
    let (plugins, instance) = hostile_driver(&PluginLimits { quarantine_faults: 1, ..quick_limits() }).await;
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
    assert!(instance.has_exceeded_limits());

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
    let (plugins, instance) = hostile_driver(&PluginLimits { instances: 1, idle_seconds: 0, ..quick_limits() }).await;
    let mut drivers = Vec::new();
    for _ in 0..120 {
        drivers.push(plugins.start_driver(&instance).await.unwrap());
    }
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
    let (plugins, instance) = hostile_driver(&quick_limits()).await;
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
    let plugins = start(&PluginLimits::default());
    let text = "export function onLine() {}\nexport function onCommand() {}\n\
                export const commands = { limit: { type: 'number' } };";
    let instance = configure(&plugins, &script(&plugins, World::Driver, text).await.unwrap(), "{}").await;
    assert!(instance.default_settables()[0].at_most_once);
}
