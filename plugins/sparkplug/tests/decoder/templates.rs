//! The members of template instances.

use super::*;

const NULL: (u64, Field<'_>) = (7, Varint(1));

/// A metric with neither alias nor type.
fn by_name(name: &str, rest: &[(u64, Field<'_>)]) -> Vec<u8> {
    [encode(&[(1, Bytes(name.as_bytes()))]), encode(rest)].concat()
}

fn member(name: &str, value: u64) -> Vec<u8> {
    by_name(name, &[(4, Varint(INT32)), int(value)])
}

fn with_members(metric: Vec<u8>, members: &[Vec<u8>]) -> Vec<u8> {
    [metric, template(members, &[])].concat()
}

fn definition(name: &str, members: &[Vec<u8>]) -> Vec<u8> {
    [by_name(name, &[(4, Varint(TEMPLATE))]), template(members, &[(5, Varint(1))])].concat()
}

/// `Motor` has the alias 1, and `Motor2` has 2. The next sequence number is 1.
fn born() -> (ModelInput, Outcome) {
    let unit = property("engUnit", (8, Bytes(b"K")));
    let bearing = instance("Bearing", 7, &[named("temp", 1, INT32, &[int(47), (9, Bytes(&unit))])]);
    let metrics = [
        definition("Motor", &[member("speed", 0)]),
        definition("Pump", &[member("flow", 0)]),
        instance("Motor", 1, &[member("speed", 1450), bearing]),
        instance("Motor2", 2, &[named("speed", 1, INT32, &[int(900)])]),
        named("level", 3, INT32, &[int(5)]),
    ];
    let mut input = ModelInput::default();
    let birth = input.receive("NBIRTH/n", &payload(0, &metrics));
    (input, birth)
}

fn receive_data(metrics: &[Vec<u8>]) -> Outcome {
    born().0.receive("NDATA/n", &payload(1, metrics))
}

#[test]
fn members_are_values_and_definitions_are_skipped() {
    let (_, birth) = born();
    let expected = json!({"Motor.speed": 1450, "Motor.Bearing_temp": 47, "Motor2.speed": 900, "level": 5});
    assert_eq!(values(&birth), expected);
    assert!(unusable(&birth).is_empty() && birth.notices.is_empty(), "{birth:?}");
    let (_, descriptions) = birth.descriptions.unwrap();
    let labels: Vec<_> = descriptions.iter().map(|value| value.label.as_deref().unwrap()).collect();
    assert_eq!(labels, ["level", "Motor/speed", "Motor2/speed", "Motor/Bearing/temp"]);
}

#[test]
fn data_has_only_the_changed_members_by_name_or_alias_and_without_types() {
    for (bearing, temp) in
        [(by_name("Bearing", &[]), by_name("temp", &[int(48)])), (aliased(7, &[]), aliased(1, &[int(48)]))]
    {
        for motor in [by_name("Motor", &[]), aliased(1, &[])] {
            let bearing = with_members(bearing.clone(), std::slice::from_ref(&temp));
            let data = receive_data(&[with_members(motor, &[bearing])]);
            assert_eq!(values(&data), json!({"Motor.Bearing_temp": 48}));
            assert_eq!(bodies(&data)[0]["Motor"]["Bearing_temp"]["unit"], "K");
            assert!(data.notices.is_empty(), "{data:?}");
        }
    }
    let data = receive_data(&[with_members(aliased(2, &[]), &[aliased(1, &[int(901)])])]);
    assert_eq!(values(&data), json!({"Motor2.speed": 901}));
}

#[test]
fn null_or_bad_quality_covers_a_member_or_its_whole_instance() {
    let bad = property("Quality", (3, Varint(0)));
    for fault in [NULL, (9, Bytes(&bad))] {
        let of_member = receive_data(&[with_members(aliased(1, &[]), &[by_name("speed", &[int(1), fault])])]);
        assert_eq!(values(&of_member), json!({"Motor.speed": null}));
        for members in [&[][..], &[member("speed", 1)]] {
            let of_instance = receive_data(&[with_members(aliased(1, &[fault]), members)]);
            assert_eq!(values(&of_instance), json!({"Motor.speed": null, "Motor.Bearing_temp": null}));
        }
    }
}

#[test]
fn members_have_the_time_and_the_historical_flag_of_their_instance() {
    let bearing = with_members(aliased(7, &[]), &[by_name("temp", &[int(2), ago(1000)])]);
    let motor = with_members(aliased(1, &[HISTORICAL, ago(2000)]), &[member("speed", 1), bearing]);
    let data = receive_data(&[motor, aliased(2, &[HISTORICAL, NULL])]);
    let stored = |time, motor| json!({"type": "tidegate_Historical", "time": time, "Motor": motor});
    let speed = stored("2027-01-15T07:59:58.000Z", json!({"speed": {"value": 1}}));
    let temp = stored("2027-01-15T07:59:59.000Z", json!({"Bearing_temp": {"value": 2, "unit": "K"}}));
    assert_eq!(bodies(&data), [speed, temp]);
    assert!(data.reports.is_empty());
}

#[test]
fn after_a_gap_a_member_needs_the_name_of_its_instance() {
    let metrics = [with_members(aliased(1, &[]), &[member("speed", 1)]), instance("Motor2", 2, &[member("speed", 2)])];
    let data = born().0.receive("NDATA/n", &payload(9, &metrics));
    assert_eq!(values(&data), json!({"Motor2.speed": 2}));
    assert!(asks_for_rebirth(&data) && counts_as_dropped(&data));
}

#[test]
fn unknown_member_costs_only_itself() {
    for unknown in [member("torque", 1), aliased(99, &[int(1)]), named("speed", 9, STRING, &[])] {
        let data = receive_data(&[with_members(aliased(1, &[]), &[unknown]), aliased(3, &[int(6)])]);
        assert_eq!(values(&data), json!({"level": 6}));
        assert!(asks_for_rebirth(&data));
    }
}

#[test]
fn member_takes_neither_name_nor_role_from_a_top_level_metric() {
    let members = [member("b", 2), member("a", 3), named("bdSeq", 1, INT32, &[int(4)])];
    let mut input = ModelInput::default();
    let birth =
        input.receive("NBIRTH/n", &payload(0, &[instance("a", 2, &members), named("a/b", 1, INT32, &[int(1)])]));
    assert_eq!(values(&birth), json!({"a.b": 1, "a.b_043b0991": 2, "a": 3, "a.bdSeq": 4}));
    assert_eq!(values(&input.receive("NDATA/n", &payload(1, &[aliased(1, &[int(5)])]))), json!({"a.b": 5}));
    let death = input.receive("NDEATH/n", &payload(0, &[named("bdSeq", 9, 4, &[(11, Varint(0))])]));
    assert_eq!(online(&death), json!({"g/n": false}));
}

#[test]
fn what_an_instance_leaves_out_is_named() {
    let long = "x".repeat(199);
    let members = [member("good", 1), member(&long, 2), named("table", 1, 16, &[])];
    let motor = [named("m", 1, TEMPLATE, &[]), template(&members, &[(3, Bytes(&by_name("serial", &[])))])].concat();
    let nest = |levels| (0..levels).fold(member("v", 3), |inner, _| instance("n", 2, &[inner, member("w", 4)]));
    let metrics = [motor, nest(2000)];
    let mut input = ModelInput::default();
    let birth = input.receive("NBIRTH/n", &payload(0, &metrics));
    assert_eq!(
        unusable(&birth),
        ["(template parameters)", "m/table", &format!("m/{}", &long[1..]), "n/n/n/n/n/n/n/n/n"]
    );
    let data = input.receive("NDATA/n", &payload(1, &metrics));
    assert_eq!(values(&data).as_object().unwrap().len(), 9);
    assert_eq!(values(&data)["n.n_n_n_n_n_n_n_w"], 4);
    assert!(!asks_for_rebirth(&data));
}

#[test]
fn limits_cost_members_before_top_level_metrics() {
    // These names, aliases and suffixes give about the largest table.
    let name = |index: u64| format!("{:046}{}", index / 2, [" a", ".a"][index as usize % 2]);
    let members: Vec<_> = (0..6000).map(|index| named(&name(index), u64::MAX - index, INT32, &[int(1)])).collect();
    let metrics = [instance("A", 1, &members), named("z", 2, 11, &[(14, Varint(1))])];
    let mut input = ModelInput::default();
    let birth = input.receive("NBIRTH/n", &payload(0, &metrics));
    assert_eq!(unusable(&birth), ["(further metrics)"]);
    assert_eq!(values(&birth)["z"], true);
    assert_eq!(values(&birth).as_object().unwrap().len(), 4999);
    let repeated = input.receive("NDATA/n", &payload(1, &vec![aliased(1, &[NULL]); 5000]));
    assert_eq!(values(&repeated).as_object().unwrap().len(), 4998);
    assert_notice(&repeated, "only 5000 members");
}

#[test]
fn members_leave_space_for_the_on_off_values_of_top_level_metrics() {
    let flag = |name: &str, alias| named(name, alias, 11, &[(14, Varint(1))]);
    let members: Vec<_> = (0..81).map(|index| flag(&format!("m{index:02}"), index)).collect();
    let birth = ModelInput::default().receive("NBIRTH/n", &payload(0, &[instance("A", 1, &members), flag("z", 2)]));
    assert_eq!(unusable(&birth), ["A/m79", "A/m80"]);
    assert_eq!(values(&birth)["z"], true);
}

/// Earlier versions stored an instance as an ignored metric, like a DataSet. Messages can wait through an upgrade.
#[test]
fn table_from_before_templates_is_read_until_the_next_birth() {
    let table = "nMotor\t\t\t\nnlevel\t3\t\t\nx1\t\nx3\t10\n";
    let mut input = ModelInput::default();
    let birth = input.receive("NBIRTH/n", &payload(0, &[named("Motor", 1, 16, &[]), named("level", 3, INT32, &[])]));
    assert_eq!(&birth.announcement.unwrap().reads[0].data[16..], table);
    let metrics = [instance("Motor", 1, &[member("speed", 1)]), aliased(3, &[int(6)])];
    let data = input.receive("NDATA/n", &payload(1, &metrics));
    assert_eq!(values(&data), json!({"level": 6}));
    assert!(data.notices.is_empty());
}
