use super::*;

const STATE: &str = r#"{"t":21.25,"a b":{"list":[1,"Grün"]},"digits":"1.10","no":false,"null":null}"#;
const BRANCH: &str = "{% if value_json.no %} yes {% else %} no {% endif %}";
const FILTERS: &str = "{{ value_json['a b'].list[1] | default('',True) | string | truncate(3, True, '', 0) }}";

/// Returns the sensor's value, or else what went wrong.
fn render(template: &str) -> Value {
    let mut site = Site::new("homeassistant");
    let announced = site.publish("homeassistant/sensor/d/v/config", json!({"stat_t": "t", "val_tpl": template}));
    let result = if site.entity("v").is_some() { site.publish("t", STATE) } else { announced };
    result.get("d/v").unwrap_or(&result).clone()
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
        ("{{ value_json.null | float(-1) }}", json!(-1)),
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
fn other_templates_are_listed() {
    let templates = [
        "{{ value_json.t / 10 }}",
        "{{ value_json.get('t') }}",
        "{{ value_json[key] }}",
        "{{ values }}",
        "{{ value | round(1, 'floor') }}",
        "{{ value",
        "{# note #}{{ value }}",
        "{% if value == 1 %}a{% else %}b{% endif %}",
        "{% if value %}{{ value }}{% else %}b{% endif %}",
        &"{{value}}".repeat(9),
        &format!("{{{{value{}}}}}", "|int".repeat(9)),
    ];
    for template in templates {
        assert_mentions(&render(template)["unusable v"], "needs more than paths and simple filters");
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
}
