use proptest::prelude::*;

use super::{settings, text};

const KEY: &str = "-----BEGIN EC PRIVATE KEY-----\nMHcCAQ==\n-----END EC PRIVATE KEY-----\n";

#[test]
fn secrets_in_texts_are_masked_and_come_back() {
    let certificate = "-----BEGIN CERTIFICATE-----\nMIIP=\n-----END CERTIFICATE-----\n";
    let masked_key = "-----BEGIN EC PRIVATE KEY-----***-----END EC PRIVATE KEY-----\n";
    for (written, shown) in [
        ("mqtt://u:p:q\"@r@h:1/t@x", "mqtt://u:***@h:1/t@x"),
        ("mqtt://:p@h/t", "mqtt://:***@h/t"),
        ("http://h/write?db=site&u=me&p=a%20b=&precision=s", "http://h/write?db=site&u=me&p=***&precision=s"),
        ("${influx}/write?p=x", "${influx}/write?p=***"),
        ("/mqtt?X-Amz-Signature=a&apiKey=b&apiKey=c", "/mqtt?X-Amz-Signature=***&apiKey=***&apiKey=***"),
        ("https://h/?code=a1b2c3d4e5f6a7b8c9==", "https://h/?code=***"),
        ("https://h/?key={device}-x", "https://h/?key=***"),
        ("token=abc&message={text}", "token=***&message={text}"),
        (r#"{"token" : "a\"b", "text": "{text}"}"#, r#"{"token" : "***", "text": "{text}"}"#),
        (&format!("{certificate}{KEY}{KEY}"), &format!("{certificate}{masked_key}{masked_key}")),
    ] {
        assert_eq!(text::mask(written), shown);
        assert!(text::is_masked(shown) && !text::is_masked(written), "{written}");
        assert_eq!(text::unmask(shown, written).as_deref(), Some(written));
    }
}

#[test]
fn ordinary_texts_have_no_secret() {
    for written in [
        "mqtt://u@h:1883/t@x:y",
        "mqtt://u:@h/t",
        "http://[::1]:80/a?mail=a:b@c",
        "http://h/write?org=0123456789abcdef&bucket=b&precision=s&keyword=x&author=me&bypass=1&code=DE",
        "https://h/bot{token}/send?token={token}&key={device}&p=",
        r#"{"url":"http://h:80","mail":"a@b","key":"temperature"}"#,
    ] {
        assert_eq!(text::mask(written), written);
    }
}

#[test]
fn an_edit_keeps_only_the_secrets_that_it_leaves_masked() {
    let stored = "http://h/?db=a&p=one&key=two&key=three";
    let edited = text::unmask("http://h/?key=new&key=***&db=b&p=***", stored);
    assert_eq!(edited.as_deref(), Some("http://h/?key=new&key=three&db=b&p=one"));
    assert_eq!(text::unmask("http://h/?token=***", stored), None);
}

#[test]
fn an_origin_has_only_scheme_host_and_port() {
    for (uri, origin, rest) in [
        ("https://hook.example/secret?key=1", "https://hook.example", "/secret?key=1"),
        ("http://ann:pw@[::1]:8080", "http://[::1]:8080", ""),
        ("mqtts://ann:p@w@broker:8883/plant/1", "mqtts://broker:8883", "/plant/1"),
        ("http://hook?key=a@b", "http://hook", "?key=a@b"),
        ("stream:weather/{source}", "stream:weather", "/{source}"),
    ] {
        assert_eq!(text::split_origin(uri), (origin.to_owned(), rest));
    }
}

#[test]
fn settings_keep_everything_but_their_secrets() {
    let written = r#" {"limit": 1.50, "key": "/id", "maxTokens": 5, "token": "", "API_Key": "a\n",
        "headers": {"Authorization": "b"}, "keys": ["00112233445566778899AABB"], "urls": ["http://h/?p=c"]}"#;
    let shown = r#" {"limit": 1.50, "key": "/id", "maxTokens": 5, "token": "", "API_Key": "***",
        "headers": {"Authorization": "***"}, "keys": ["***"], "urls": ["http://h/?p=***"]}"#;
    assert_eq!(settings::mask(written), shown);
    let stored = settings::texts(written);
    let restored = settings::replace_texts(shown, |setting| {
        setting.unmasked(stored.iter().find(|stored| stored.path == setting.path)?)
    });
    assert_eq!(restored, written);
}

#[test]
fn a_key_that_names_a_field_is_no_secret() {
    for field in ["/co2Concentration", "/c8y_Air/temperatureSensor01/value", "pm25Concentration"] {
        let written = format!(r#"{{"key":["source","{field}"]}}"#);
        assert_eq!(settings::mask(&written), written);
    }
    for key in ["0123456789abcdef", "mysecretkey12345", "Qx7TzKpWmRbNvLdH"] {
        assert_eq!(settings::mask(&format!(r#"{{"key":"{key}"}}"#)), r#"{"key":"***"}"#);
    }
}

#[test]
fn only_whole_words_mark_a_secret() {
    let is_masked = |name: &str| settings::mask(&format!(r#"{{"rooms":{{"{name}":"A1"}}}}"#)).contains("***");
    let secrets = "apikey APIKey x-api-key clientSecret clientsecret db_password DBPASSWORD passWord2 secretkey tokens \
                   TOKENPrimary secretAccessKey NwkSKey credentials 数据库password设置";
    for name in secrets.split(' ') {
        assert!(is_masked(name), "{name}");
    }
    for name in ["secretariat", "Secretary", "SECRETARIAT", "secretário", "tokenizer", "passwordless", "accessKeypad"]
    {
        assert!(!is_masked(name), "{name}");
    }
}

proptest! {
    #[test]
    fn any_masked_text_comes_back(written in r#"(://|:|@|/|\?|&|=|"|\\| |p|key|token|ä|\{|\}|-----BEGIN PRIVATE KEY-----|-----END){0,24}"#) {
        prop_assert_eq!(text::unmask(&text::mask(&written), &written), Some(written.clone()));
    }
}
