use super::*;

const STATE: &str = r#"{"t":21.25,"a b":{"list":[1,"Grün"]},"digits":"1.10","no":false,"null":null}"#;
const BRANCH: &str = "{% if value_json.no %} yes {% else %} no {% endif %}";
const FILTERS: &str = "{{ value_json['a b'].list[1] | default('',True) | string | truncate(3, True, '', 0) }}";

fn announce(site: &mut Site, name: &str, template: &str) -> Value {
    site.publish(&format!("homeassistant/sensor/d/{name}/config"), json!({"stat_t": "t", "val_tpl": template}))
}

/// Returns the sensor's value, or else what went wrong.
fn render_state(template: &str, state: &str) -> Value {
    let mut site = Site::new("homeassistant");
    let announced = announce(&mut site, "v", template);
    let result = if site.entity("v").is_some() { site.publish("t", state) } else { announced };
    result.get("d/v").unwrap_or(&result).clone()
}

fn render(template: &str) -> Value {
    render_state(template, STATE)
}

#[test]
fn supported_templates_give_their_value() {
    let cases = [
        ("{{value_json.t|is_defined}}", json!(21.25)),
        ("{{ value_json.t | round(1) }}", json!(21.2)),
        ("{{ value_json.t | round }}", json!(21)),
        ("{{ value_json.digits }}", json!("1.10")),
        ("{{ value_json.digits | float }}", json!(1.1)),
        ("{{ value_json.digits | int }}", json!(1)),
        ("{{ value_json.null | float(-1) }}", Value::Null),
        ("{{ value_json.no }}/{{ value_json.no | tojson | upper }}", json!("False/FALSE")),
        ("{{ value_json.no | default(3, true) }}", json!(3)),
        ("{{ value_json.absent | default('a|b') }}", json!("a|b")),
        ("{{ value_json.absent.deeper | float }}", json!({})),
        (FILTERS, json!("Grü")),
        (BRANCH, json!("no")),
        ("{% if value_json['a b'] %}1{% else %}0{% endif %}", json!(1)),
        ("{% if value_json.null %}1{% else %}0{% endif %}", Value::Null),
    ];
    for (template, expected) in cases {
        assert_eq!(render(template), expected, "{template}");
    }
}

#[test]
fn paths_keep_the_payloads_spelling_and_their_own() {
    let state = r#"{"v":2.10,"big":12345678901234567890123,"1st":{"Zähler":"7"},"list":[{"a": 1}],"nan":NaN}"#;
    let cases = [
        ("{{ value_json.v | string }}", json!("2.10")),
        ("v{{ value_json.v }} {{ value_json.v | float }}", json!("v2.10 2.1")),
        ("{{ 'v' ~ value_json.v }}", json!("v2.10")),
        ("{{ value_json.big | is_defined | string }}", json!("12345678901234567890123")),
        ("{{ value_json.1st.Zähler | int }}", json!(7)),
        ("{{ value_json.list.0 | string }}", json!(r#"{"a": 1}"#)),
        ("{{ value_json.list['0'].a | int }}", json!(1)),
        ("{{ value_json.nan | round }}", Value::Null),
    ];
    for (template, expected) in cases {
        assert_eq!(render_state(template, state), expected, "{template}");
    }
    assert_eq!(render_state("{{ value_json.v | float }}", ""), json!({}), "this only clears a retained state");
}

#[test]
fn expressions_give_what_home_assistant_gives() {
    let cases = [
        ("{{ (float(value_json.digits) * 3.6) | round(1) }}", json!(4.0)),
        ("{{ value_json.t / 10 }}", json!(2.125)),
        ("{{ value_json.t | round(1, 'ceil') }} {{ 21.3 | round(1, method='half') }}", json!("21.3 21.5")),
        ("{{ 'ff' | int(base=16) | bitwise_and(15) | multiply(2) }}", json!(30.0)),
        ("{{ 'x' | float(default=3) + 'x' | int(4) }}", json!(7)),
        ("{{ 'Gr' in value_json['a b'].list[-1] }}", json!("True")),
        ("{{ iif('on' | bool and is_number(value_json.digits), 'a', 'b') }}", json!("a")),
        ("{{ {1: 'low', 2: 'high'}[value_json['a b'].list[0]] }}", json!("low")),
        ("{{ value_json.digits.split('.')[1].strip('0') | int }}", json!(1)),
        ("{{ value_json.keys() | list | first }}{{ value_json.get('t') }}", json!("t21.25")),
        ("{{ '%.1f' | format(value_json.t) }} {{ '{:03d}'.format(7) }}", json!("21.2 007")),
        ("{{ [1, 2] | sum }} {{ [1, 0.5] | sum }} {{ max(1, value_json.t) }}", json!("3 1.5 21.25")),
        ("{{ (value | from_json).t }}", json!(21.25)),
        ("{{ {'a': [value_json.no, none]} | to_json }}", json!(r#"{"a":[false,null]}"#)),
        (r"{{ value | regex_findall_index('(\\d+)\\.', 1) | regex_replace('(1)', '<\\1>') }}", json!("<1>")),
        ("{{ 'ab' is match('b') }} {{ 'ab' is search('B', ignorecase=true) }}", json!("False True")),
        ("{{ as_datetime('2026-01-02T03:04:05Z') }}", json!("2026-01-02 03:04:05+00:00")),
        (
            "{{ 86400 | timestamp_utc }}, {{ 60 | timestamp_custom('%H:%M') }}",
            json!("1970-01-02T00:00:00+00:00, 00:01"),
        ),
        ("{{ as_datetime(1709251199.5) }}", json!("2024-02-29 23:59:59.500000+00:00")),
        ("{{ as_datetime('2025-12-31 23:59-0330').isoformat() }}", json!("2025-12-31T23:59:00-03:30")),
        ("{{ as_datetime('2025-02-29') }}", Value::Null),
        ("{{ as_timestamp('1970-01-01T01:01:00+01:00') | int }}", json!(60)),
        ("{# a #} {% if value_json.t > 30 %} hot {% elif value_json.t > 20 %} warm {% endif %}", json!("warm")),
        (
            "{% set n = namespace(sum=0) %}{% for i in range(4) %}{% set n.sum = n.sum + i %}{% endfor %}{{ n.sum }}",
            json!(6),
        ),
    ];
    for (template, expected) in cases {
        assert_eq!(render(template), expected, "{template}");
    }
}

#[test]
fn fallback_for_a_missing_field_is_no_reading() {
    let nothing = json!({});
    let cases = [
        ("{{value_json['t'] if value_json['t'] is defined else 0}}", &json!(21.25)),
        ("{{value_json['x'] if value_json['x'] is defined else 0}}", &nothing),
        ("{{ value_json.x if 'x' in value_json else 0 }}", &nothing),
        ("{% set x = value_json.x %}{% set t = value_json.t %}{{ x if x is defined else 0 }}", &nothing),
        ("{{ value_json.get('x', 0) }}", &nothing),
        ("{{ value_json.x | default(0) + value_json.t }}", &nothing),
        ("{{ value_json.x | float(0) + value_json.t }}", &nothing),
        ("{{ 'LEAK' in value_json.x }}", &nothing),
        ("{{ value_json.t if value_json.no }}", &nothing),
        // Another field is not a fallback.
        ("{{ value_json.x or value_json.t }}", &json!(21.25)),
        ("{{ value_json.x | default(value_json.t) * 1 }}", &json!(21.25)),
        ("{{ value_json.t | default(value_json.x) * 1 }}", &json!(21.25)),
        ("{% if value_json.x | default(false) %}0{% else %}{{ value_json.t }}{% endif %}", &json!(21.25)),
        ("{{ value_json.get('x', 'null') }}/{{ value_json.t }}", &json!("null/21.25")),
        ("{{ value_json.null * value_json.t }}", &Value::Null),
        ("{{ 'cold' if value_json.null < 5 else 'warm' }}", &Value::Null),
        ("{{ 'ok' if 1 < value_json.null < 5 else 'bad' }}", &Value::Null),
        ("{{ 'ok' if 1 < value_json.t < 50 else 'bad' }}", &json!("ok")),
        ("{{ 'ok' if -1 < 0 < value_json.t else 'bad' }}", &json!("ok")),
        ("{{ value_json.null | float(0) / 10 }}", &Value::Null),
        ("{{ 'on' if value_json.null else 'off' }}", &Value::Null),
    ];
    for (template, expected) in cases {
        assert_eq!(&render(template), expected, "{template}");
    }
}

#[test]
fn default_applies_only_to_a_plain_path() {
    assert_eq!(render("{{ value_json.x | default(2) | float | round(1) }}"), json!(2.0));
    assert_eq!(render("{{ value_json.x | default(2) | multiply(3) }}"), json!({}));
    assert_mentions(&render_state("{{ value_json.x | default(2) }}", "{oops")["notice"], "is not valid JSON");
}

#[test]
fn templates_of_real_devices_treat_missing_fields_and_null_alike() {
    let zigbee2mqtt = "{{ value_json.v | default('',True) | string | truncate(254, True, '', 0) }}";
    let cases = [
        (zigbee2mqtt, r#""idle""#, json!("idle")),
        ("{% if value_json.v %}ON{% else %}OFF{% endif %}", "false", json!("OFF")),
        ("{{ value_json['v'] | is_defined }}", "21.5", json!(21.5)),
        ("{{ value_json.v | float }}", r#""21.5""#, json!(21.5)),
        ("{{ value_json.v | round(1) }}", "21.54", json!(21.5)),
    ];
    for (template, field, expected) in cases {
        assert_eq!(render_state(template, &format!(r#"{{"v":{field}}}"#)), expected, "{template}");
        assert_eq!(render_state(template, r#"{"v":null}"#), Value::Null, "{template}");
        assert_eq!(render_state(template, r#"{"other":1}"#), json!({}), "{template}");
    }
}

#[test]
fn failing_template_gives_a_notice() {
    let cases = [
        ("{{ value_json.digits > 1 }}", "cannot compare string with number"),
        ("{{ value_json['a b'].list[1] | float }}", "`Grün` is not a number"),
        ("{{ values }}", "unknown variable `values`"),
        ("{{ value | regex_match('(a{99}){99}') }}", "is not supported"),
        ("{{ '{:999999999}'.format(1) }}", "above 99"),
    ];
    for (template, reason) in cases {
        assert_mentions(&render(template)["notice"], reason);
    }
    assert_mentions(&render_state("{{ value_json.t / 10 }}", "{oops")["notice"], "is not valid JSON");
}

#[test]
fn other_templates_are_listed() {
    let cases = [
        ("{{ value", "is not valid"),
        ("{{ states('sensor.other') }}", "uses `states`"),
        ("{{ value | slugify }}", "uses `slugify`"),
        ("{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}", "is not valid"),
        ("{% for i in [1] recursive %}{{ loop([1]) }}{% endfor %}", "uses `loop()`"),
        ("{% set n = namespace() %}{% set n.own = n %}", "uses `n`"),
        (&format!("{{{{ {}1{} }}}}", "(".repeat(17), ")".repeat(17)), "too many"),
        (&format!("{{{{ value{} }}}}", "|int".repeat(101)), "too many"),
        (&format!("{{% if 0 %}}{}{{% endif %}}", "{% elif 0 %}".repeat(64)), "too many"),
        (&format!("{{{{ value | map({}) }}}}", "'map',".repeat(16)), "more than 16 arguments"),
    ];
    for (template, reason) in cases {
        assert_mentions(&render(template)["unusable v"], reason);
    }
}

#[test]
fn costly_template_harms_only_its_entity() {
    let repeat = |start: &str, step: &str| {
        format!("{{% set n = namespace(v={start}) %}}{{% for _ in range(999) %}}{{% set n.v = {step} %}}{{% endfor %}}")
    };
    let templates = [
        "{% for i in range(99999) %}{% endfor %}",
        "{% for i in range(999) %}{% for j in range(999) %}{% endfor %}{% endfor %}",
        "{{ 'a' * 10**7 }}",
        "{{ [0] * 10**7 ~ '' }}",
        "{{ '%99999999d' | format(1) }}",
        "{{ ('a' * 9999) | replace('a', 'b' * 9999) }}",
        "{{ ('a' * 9999) | regex_findall('a*b|a') }}",
        "{% for i in range(999) %}This line is repeated until there is too much output.{% endfor %}",
        &repeat("'a'", "n.v ~ n.v"),
        &repeat("[0]", "n.v + n.v"),
        &repeat("0", "[n.v]"),
        &format!("{{% set a = 0 %}}{}{{{{ a == a }}}}", "{% set a = [a, a, a] %}".repeat(15)),
    ];
    for template in templates {
        let mut site = Site::new("homeassistant");
        announce(&mut site, "costly", template);
        announce(&mut site, "plain", "{{ value_json.t * 2 }}");
        let result = site.publish("t", STATE);
        assert!(result["notice"].to_string().contains("too much time or memory"), "{template}: {result}");
        assert_eq!(result["d/plain"], 42.5, "{template}");
    }
    assert_mentions(&render("{{ range(10**9) | list }}")["notice"], "its template");
    assert_mentions(&render("{{ 'a' * 10**9 }}")["notice"], "its template");
}

#[test]
fn templates_of_a_message_share_a_limit_that_spares_ordinary_ones() {
    let mut site = Site::new("homeassistant");
    for index in 0..20 {
        announce(&mut site, &format!("loop{index:02}"), &format!("{{% for i in range(999) %}}{{% endfor %}}{index}"));
    }
    announce(&mut site, "plain", "{{ value_json.t if value_json.t is defined else 0 }}");
    for _ in 0..2 {
        let result = site.publish("t", STATE);
        assert_eq!(result["d/loop00"], 0);
        assert!(result.get("d/loop19").is_none(), "{result}");
        assert_mentions(&result["notice"], "the templates of its message together");
        assert_eq!(result["d/plain"], 21.25);
    }
}

/// Needs about four steps for each round, and then writes `text`.
fn with_loop(rounds: u32, text: impl Display) -> String {
    format!("{{% for i in range({rounds}) %}}{{% endfor %}}{text}")
}

#[test]
fn runaway_templates_leave_a_healthy_one_its_share() {
    for (runaways, rounds) in [(4, 999), (40, 60)] {
        let mut site = Site::new("homeassistant");
        let entity = |rounds, number| {
            let availability = with_loop(rounds, format!("{{# {number} #}}online"));
            json!({"stat_t": "t", "val_tpl": with_loop(rounds, number), "avty_t": "t", "avty_tpl": availability})
        };
        for index in 0..runaways {
            site.publish(&format!("homeassistant/sensor/bad/v{index}/config"), entity(50_000, index));
        }
        site.publish("homeassistant/sensor/good/v/config", entity(rounds, 7));
        let result = site.publish("t", STATE);
        assert_eq!(result["good/v"], 7, "{result}");
        assert_eq!(result["available good"], true, "{result}");
        assert_mentions(&result["notice"], "`bad/v");
    }
}

#[test]
fn large_announcement_loses_only_its_runaway_entities() {
    let padding = format!("{{# {} #}}", "x".repeat(350));
    let mut components = json!({});
    for index in 0..500 {
        let template = format!("{padding}{{{{ value_json.t + {index} }}}}");
        components[format!("s{index:03}")] = json!({"p": "sensor", "val_tpl": template});
    }
    let button = |rounds| json!({"p": "button", "cmd_t": "set", "cmd_tpl": with_loop(rounds, format!("{padding}go"))});
    for index in 0..8 {
        components[format!("t{index}")] = button(50_000);
    }
    components["v"] = button(25);
    let mut site = Site::new("homeassistant");
    let unusable = site.publish("homeassistant/device/d/config", json!({"stat_t": "t", "cmps": components}));
    assert_eq!(unusable.as_object().unwrap().len(), 8, "{unusable}");
    assert_eq!(site.set("v", &None), "set go");
    assert_mentions(&site.publish("t", STATE)["notice"], "not compiled yet");
    let values = site.publish("t", STATE);
    assert_eq!(values.as_object().unwrap().len(), 500);
    assert_eq!(values["d/s499"], 520.25);
}

#[test]
fn templates_work_after_the_cache_has_overflowed() {
    let padding = "x".repeat(1900);
    for number in 0..400 {
        assert_eq!(render(&format!("{{# {padding} #}}{{{{ {number} + 1 }}}}")), number + 1);
    }
}

#[test]
fn damaged_templates_do_not_panic() {
    for template in [BRANCH, FILTERS] {
        for position in 0..template.len() {
            for inserted in ["", "ü", "'", "{%", "}}", "[", "("] {
                render(&[&template[..position], inserted, &template[position + 1..]].concat());
            }
        }
    }
}

#[test]
fn text_cannot_leave_its_place_in_a_command() {
    let set = |template: &str, text: &str| {
        let mut site = Site::new("homeassistant");
        site.publish("homeassistant/text/d/v/config", json!({"cmd_t": "set", "cmd_tpl": template}));
        site.set("v", &Some(DeviceValue::Text(text.to_owned())))
    };
    assert_eq!(set(r#"{"v":"{{ value }}"}"#, "{{ 1 }}"), r#"set {"v":"{{ 1 }}"}"#);
    assert_eq!(set(r#"{"v":{{ value | tojson }}}"#, "\""), r#"set {"v":"\""}"#);
    assert!(set(r#"{"v":"say {{ value }}"}"#, r#"","unlock":"1"#).contains("cannot take quotes"));
    for template in [r#"{{ '{"v":"' ~ value ~ '"}' }}"#, r#"{% if value %}{"v":"{{ value }}"}{% endif %}"#] {
        assert_eq!(set(template, "a"), r#"set {"v":"a"}"#);
        assert!(set(template, "\"").contains("cannot take quotes"), "{template}");
    }
    assert_eq!(set("{{ {'v': value} | to_json }}", "\""), r#"set {"v":"\""}"#);
    assert!(set("{{ value_json.v | int }}", "1").contains("cannot use `value_json`"));
    assert!(set("{{ value * 2000 }}", "ab").contains("more than 2048 bytes"));
}
