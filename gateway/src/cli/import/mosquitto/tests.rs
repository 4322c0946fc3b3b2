#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use serde_json::json;

use super::*;

const WITH_FILES: &str = "listener 1883\npassword_file passwords\nacl_file acl\n";

/// Reads `config` in a folder that also has `files`. By default, `ann` and `bob` have passwords, and `ann` has rights.
fn read_files(config: &str, files: &[(&str, &[u8])], options: &ReadOptions) -> BrokerContents {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("conf.d")).unwrap();
    let passwords = format!("ann:{}\nbob:{}\n", hash('A'), hash('B'));
    let defaults = [("main.conf", config), ("passwords", &passwords), ("acl", "user ann\ntopic a")];
    for (name, content) in defaults.map(|(name, text)| (name, text.as_bytes())).iter().chain(files) {
        fs::write(folder.path().join(name), content).unwrap();
    }
    read(&folder.path().join("main.conf"), options).unwrap()
}

fn read_config(config: &str) -> BrokerContents {
    read_files(config, &[], &ReadOptions::default())
}

fn read_with(name: &str, content: &[u8]) -> BrokerContents {
    read_files(WITH_FILES, &[(name, content)], &ReadOptions::default())
}

fn hash(salt: char) -> String {
    format!("$6${}${}==", salt.to_string().repeat(16), "A".repeat(86))
}

fn rights(broker: &BrokerContents) -> String {
    let describe = |user: &ImportedUser| {
        format!("{}: {}{}", user.name, user.permissions.publish.concat(), user.permissions.acl.join(", "))
    };
    broker.users.iter().map(describe).collect::<Vec<_>>().join("; ")
}

#[track_caller]
fn assert_problem(broker: &BrokerContents, expected: &str) {
    let problems = broker.findings.problems.join("\n");
    assert!(problems.contains(expected), "{expected:?} is not in {problems:?}");
}

#[test]
fn files_are_read_as_people_save_them() {
    let acl =
        b"\xef\xbb\xbfuser\tann \r\n  # K\xfcche\r\n\ttopic  read\tliving room/#\t\r\n\r\npattern %u/x\ntopic deny b";
    let broker = read_with("acl", acl);
    let expected = "ann: topic read living room/#, topic deny b, pattern readwrite %u/x; bob: pattern readwrite %u/x";
    assert_eq!(rights(&broker), expected);
    assert_eq!(broker.findings.problems, [""; 0]);
    assert!(broker.findings.notes.iter().any(|note| note.contains("acl:3: the line grants access here")));
}

#[test]
fn carriage_return_ends_a_line_only_in_a_file_without_line_feeds() {
    let expected = rights(&read_config(WITH_FILES));
    assert_eq!(rights(&read_with("acl", b"user ann\rtopic a\r")), expected);
    let mixed = read_with("acl", b"user ann\ntopic a\n# old\rtopic sec/#\ntopic read b\rtopic c\n");
    assert_eq!(rights(&mixed), expected);
    assert_problem(&mixed, "acl:4: the line contains a carriage return");
}

#[test]
fn broken_acl_line_is_named_and_widens_nothing() {
    let only_bob = "bob: topic read b";
    let both = "ann: topic read a/#; bob: topic read b";
    for (lines, expected) in [
        (&b"topic write a/#/b"[..], both),
        (b"usr carl\ntopic #", both),
        (b"user\ntopic #", both),
        (b"user K\xfcche\ntopic #", both),
        (b"topic deny a/#/b", only_bob),
        (b"topic deny a/b # private", only_bob),
        (b"topic deny a/k\xfcche", only_bob),
        (b"topic deny", only_bob),
        (b"topic dney a/b", only_bob),
        (b"pattern deny a+", ""),
        (b"patern deny a/b", ""),
        (b"usr bob\ntopic deny b", ""),
    ] {
        let broker = read_with("acl", &[b"user ann\ntopic read a/#\n", lines, b"\nuser bob\ntopic read b"].concat());
        assert_eq!(rights(&broker), expected, "{}", lines.escape_ascii());
        assert_problem(&broker, "acl:3: ");
    }
}

#[test]
fn no_user_is_imported_if_a_restriction_may_be_lost() {
    for line in [
        "acl_file missing",
        "acl_file conf.d",
        "acl_file",
        "acl_fiel acl",
        "ACL_FILE=acl",
        "password_file missing",
        "include_dir missing",
        "include_dir acl",
        "allow_anonymous no",
        "plugin /usr/lib/mosquitto_dynamic_security.so",
        "auth_plugin go-auth.so",
        "require_certificate true",
        "mount_point guests/",
        "clientid_prefixes secure-",
    ] {
        let broker = read_config(&format!("listener 1883\nallow_anonymous true\npassword_file passwords\n{line}"));
        assert_eq!(rights(&broker), "", "{line}");
        assert_problem(&broker, "main.conf:4: ");
    }
    let broker = read_with("acl", &vec![b'#'; (8 << 20) + 1]);
    assert_eq!(rights(&broker), "");
    assert_problem(&broker, "larger than 8 MiB");
}

#[test]
fn includes_are_read_in_order_and_a_missing_one_is_named() {
    let files: [(&str, &[u8]); 3] = [
        ("conf.d/a.conf", b"allow_anonymous true\ninclude_dir conf.d"),
        ("conf.d/B.conf", b"allow_anonymous false"),
        ("conf.d/c.conf.old", b"allow_anonymous true"),
    ];
    let config = format!("{WITH_FILES}include_dir conf.d\ninclude_dir missing");
    let broker = read_files(&config, &files, &ReadOptions::default());
    assert_eq!(rights(&broker), "ann: topic readwrite a; bob: topic deny #");
    assert_problem(&broker, "missing does not exist");
}

#[test]
fn bad_password_line_costs_only_its_user_and_is_not_quoted() {
    let [first, second] = ['A', 'B'].map(hash);
    let file =
        format!("ann : {first}\nbob:{first}\nbob:{second}\ncarl:secret\nsecret\n(unknown):{first}\ndan:$6$secret");
    let broker = read_with("passwords", file.as_bytes());
    assert_eq!(rights(&broker), "ann: topic readwrite a");
    for number in 3..=7 {
        assert_problem(&broker, &format!("passwords:{number}: "));
    }
    assert!(!broker.findings.problems.concat().contains("secret"));
}

#[test]
fn guests_are_admitted_only_if_they_could_connect_from_everywhere() {
    let guests = "(anonymous): #; (unknown): #";
    let mixed = "per_listener_settings true\nlistener 1883\nallow_anonymous true\nlistener 8883\nallow_anonymous false";
    let with_option = ReadOptions { allow_anonymous: true, ..ReadOptions::default() };
    for (config, by_default, on_request) in [
        ("listener 1883\nallow_anonymous true", guests, guests),
        ("listener 1883 127.0.0.1\nallow_anonymous true", "", guests),
        ("listener 1883\nbind_interface wg0\nallow_anonymous true", "", guests),
        ("allow_anonymous true", "", guests),
        ("port 1883", "", guests),
        (mixed, "", guests),
        ("allow_anonymous true\nlistener 1883\nlistener_allow_anonymous false", "", ""),
        ("password_file passwords", "ann: #; bob: #", "ann: #; bob: #"),
    ] {
        assert_eq!(rights(&read_config(config)), by_default, "{config}");
        assert_eq!(rights(&read_files(config, &[], &with_option)), on_request, "{config}");
    }
}

#[test]
fn denials_by_name_are_never_lost_silently() {
    let config = "listener 1883\nlistener 1884\nallow_anonymous true\nacl_file acl\n";
    let read = |config: &str, acl: &str| read_files(config, &[("acl", acl.as_bytes())], &ReadOptions::default());
    for acl in ["pattern read #\npattern deny %u/a", "user kid\ntopic deny a", "user kid\ntopic deny a+"] {
        let broker = read(config, acl);
        assert!(!rights(&broker).contains("(unknown)"), "{acl}");
        assert_eq!(broker.findings.problems.len(), 1, "{:?}", broker.findings.problems);
        assert_problem(&broker, "acl:2: ");
    }
    let by_client = "pattern deny %c/a";
    assert!(rights(&read(config, by_client)).ends_with("(unknown): pattern deny %c/a"));
    assert_problem(&read(&format!("{config}use_username_as_clientid true"), by_client), "acl:1: this denial");
    assert!(rights(&read(config, "user (unknown)\ntopic #")).ends_with("(unknown): topic deny #"));

    let stricter_on_loopback = "per_listener_settings true\nlistener 1883\npassword_file passwords\n\
                                listener 1884 localhost\npassword_file passwords\nacl_file acl";
    assert_problem(&read(stricter_on_loopback, "user ann\ntopic deny a"), "user ann: a denial that applied only");
}

#[test]
fn rights_of_one_listener_do_not_spread_to_another() {
    let restricted = "ann: topic readwrite a; bob: topic deny #";
    let config =
        |host| format!("per_listener_settings true\nlistener 1884 {host}\npassword_file passwords\n{WITH_FILES}");
    assert_eq!(rights(&read_config(&config("localhost"))), restricted);
    let broker = read_config(&config(""));
    assert_eq!(rights(&broker), "");
    assert_problem(&broker, "differ on ports 1884 and 1883");
    let options = ReadOptions { listener: Some(1883), ..ReadOptions::default() };
    assert_eq!(rights(&read_files(&config(""), &[], &options)), restricted);

    let plugins = "global_plugin mosquitto_password_file.so\nplugin_opt_password_file passwords\n\
                   plugin_load rights /lib/mosquitto_acl_file.so\nplugin_opt_acl_file acl\n\
                   listener 1883\nplugin_use rights";
    assert_eq!(rights(&read_config(plugins)), restricted);
}

#[test]
fn forced_client_ids_become_user_names_in_patterns() {
    let config = format!("{WITH_FILES}use_username_as_clientid true\nallow_anonymous true");
    let broker = read_files(&config, &[("acl", b"pattern read %c")], &ReadOptions::default());
    assert_eq!(rights(&broker), "ann: pattern read %u; bob: pattern read %u");
}

#[test]
fn listeners_become_settings_with_mapped_paths() {
    let config = "listener 1883 127.0.0.1\nlistener 9001\nprotocol websockets\nlistener 1884 ::\n\
                  listener 8883 # TLS\ncertfile /mosquitto/c.pem\nkeyfile /mosquitto/k.pem";
    let options = ReadOptions { map_path: vec![parse_mapping("/mosquitto=/srv").unwrap()], ..ReadOptions::default() };
    let expected = [
        r#"http.tls_cert = "/srv/c.pem""#,
        r#"http.tls_key = "/srv/k.pem""#,
        r#"mqtt.addr = "[::]:1884""#,
        "mqtt.allow_plain = true",
        r#"mqtt.mqtts_addr = "0.0.0.0:8883""#,
    ];
    assert_eq!(read_files(config, &[], &options).listener_settings, expected);
}

#[test]
fn bridge_keeps_its_login_and_topics_and_never_loses_its_encryption() {
    let config = "connection to:office\naddress ::1:8883 localhost\nremote_password p #1\nclientid pi\n\
                  topic #\ntopic \"a b/#\" IN 2 \"\" far/ # comment\ntopic $SYS/# out\n";
    let broker = read_files(&format!("{config}bridge_cafile ca"), &[("ca", b"PEM")], &ReadOptions::default());
    let expected = json!({
        "uri": "mqtts://[::1]:8883", "password": "p #1", "clientId": "pi", "queueQos0": false, "tls": {"ca": "PEM"},
        "fallbackUris": ["mqtts://localhost:1883"], "notificationTopic": "$SYS/broker/connection/pi/state",
        "topics": [
            {"filter": "#", "direction": "out", "maxQos": 0, "localPrefix": "", "remotePrefix": ""},
            {"filter": "a b/#", "direction": "in", "maxQos": 2, "localPrefix": "", "remotePrefix": "far/"},
        ],
    });
    assert_eq!(broker.bridges[0].name, "to-office");
    assert_eq!(broker.bridges[0].definition, expected);
    assert_problem(&broker, "main.conf:7: this topic is not bridged");

    for line in ["bridge_cafile missing", "brigde_cafile ca", "bridge_psk 00", "conection other"] {
        let broker = read_config(&format!("{config}{line}"));
        assert!(broker.bridges.is_empty(), "{line}");
        assert_problem(&broker, "main.conf:8: ");
    }
}

#[test]
fn bridge_keeps_its_notifications_and_its_order_of_addresses() {
    let read_bridge = |lines: &str| read_config(&format!("connection a\naddresses b c:1 # d\ntopic #\n{lines}"));
    let broker = read_bridge("notifications_local_only true\nnotification_topic site 1/up\nround_robin true");
    let definition = &broker.bridges[0].definition;
    let fields = ["fallbackUris", "roundRobin", "notificationTopic", "notificationsLocalOnly"];
    assert_eq!(json!(fields.map(|field| &definition[field])), json!([["mqtt://c:1"], true, "site 1/up", true]));

    let broker = read_bridge("notification_topic up\nnotifications_local_only true\nnotifications false");
    assert!(!broker.bridges[0].definition.to_string().contains("notification"));
    let broker = read_bridge("notification_topic up/#");
    assert!(broker.bridges[0].definition["notificationTopic"].is_null());
    assert_problem(&broker, "main.conf:4: the bridge publishes no notifications");
    assert_problem(&read_config("connection a\naddresses b, c\ntopic #"), "with spaces between several");
}
