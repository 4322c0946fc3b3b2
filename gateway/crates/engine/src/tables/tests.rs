#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use serde_json::{Value, json};
use tidegate_base::config::Profile;
use tidegate_base::message::Tenant;
use tidegate_plugin::TableDirectory as _;

use super::limits::{MAX_TABLES_PER_TENANT, MIB};
use super::reader::{read_stored_table, read_table};
use super::table::{MAX_COLUMNS, MAX_ROW_BYTES};
use super::{LoadedTables, LocalTables, LookupTable, StoredTable, TableFormat, TableLimits, TableOptions, check_name};

fn keyed(key: Option<&str>) -> TableOptions {
    TableOptions { key: key.map(str::to_owned), ..TableOptions::default() }
}

fn read(text: &str) -> LookupTable {
    read_table(text.as_bytes(), &keyed(None), MIB).unwrap()
}

fn row(table: &LookupTable, key: &str) -> Value {
    serde_json::from_str(&table.get(key).unwrap()).unwrap()
}

/// Reads the cells as the column `v` of a file with commas, and returns their values and the warnings.
fn column(cells: &[&str]) -> (Value, String) {
    let rows: Vec<_> = cells.iter().enumerate().map(|(index, cell)| format!("{index},\"{cell}\"")).collect();
    let table = read(&format!("id,v\n{}", rows.join("\n")));
    let values = (0..cells.len()).map(|index| row(&table, &index.to_string())["v"].clone()).collect();
    (values, table.warnings().join("\n"))
}

#[track_caller]
fn assert_refused(text: &str, key: Option<&str>, reason: &str) {
    let error = read_table(text.as_bytes(), &keyed(key), MIB).err().unwrap();
    assert!(error.contains(reason), "{reason:?} is not in {error:?}");
}

#[test]
fn csv_is_read_as_spreadsheets_write_it() {
    let text = "id,site,limit\na1,Süd,5\n";
    let utf16 = "\u{feff}id\tsite\tlimit\r\na1\tSüd\t5\r\n".encode_utf16();
    let files: [Vec<u8>; 12] = [
        text.into(),
        text.trim_end().into(),
        text.replace('\n', "\r").into(),
        "\u{feff}id;site;limit\r\na1;Süd;5\r\n;;\r\n".into(),
        "sep=|\r\nid|site|limit\r\na1|Süd|5\r\n".into(),
        "\n\"id\", \"site\",limit,,\n\n \"a1\" ,\"Süd\", 5,,\n".into(),
        "id|site|limit\na1|Süd|5\n".into(),
        "Limits, by site;;\n;;\nid;site;limit\na1;Süd;5\n".into(),
        "# Exported\n# today\n\nid,site,limit\na1,Süd,5\n".into(),
        "id;site;limit\na1;Süd;5;\n".into(),
        utf16.clone().flat_map(u16::to_le_bytes).collect(),
        utf16.flat_map(u16::to_be_bytes).collect(),
    ];
    for file in files {
        let table = read_table(&file, &keyed(None), MIB).unwrap();
        assert_eq!(table.get("a1").as_deref(), Some(r#"{"id":"a1","site":"Süd","limit":5}"#), "{file:?}");
        assert_eq!((table.format(), table.key_column(), table.row_count()), (TableFormat::Csv, Some("id"), 1));
        assert_eq!(table.get("A1"), None);
    }
}

#[test]
fn cells_can_contain_separators_quotes_and_line_breaks() {
    assert_eq!(row(&read("id,note\na,\"x, \"\"y\"\"\nz\"\n"), "a")["note"], "x, \"y\"\nz");
    assert_eq!(row(&read("id;w, h, d\na;1,x\n"), "a"), json!({"id": "a", "w, h, d": "1,x"}));
}

#[test]
fn the_column_or_the_file_settles_the_decimal_mark() {
    assert_eq!(row(&read("id;a;b\n1,5;-65,5;0,125\n"), "1,5"), json!({"id": "1,5", "a": -65.5, "b": 0.125}));
    assert_eq!(row(&read("id;gain\na;1,025\nb;0,980\nc;0,9975\n"), "a")["gain"], 1.025);
    assert_eq!(row(&read("id;a\nx;1.200\ny;65,5\n"), "x")["a"], 1200);
    assert_eq!(row(&read("id;a\nx;1,5;\ny;2,5;\n"), "x")["a"], 1.5);
    assert_eq!(row(&read("id,a\nx,1.200\n"), "x")["a"], 1.2);
    let ambiguous = "id;a\nx;999\ny;1,200\n";
    assert_refused(ambiguous, None, "line 3: '1,200' is ambiguous in a; set the decimal mark (--decimal-mark)");
    for (mark, value) in [("point", 1200.0), ("comma", 1.2)] {
        let options = TableOptions::parse([None, None, Some(mark.to_owned())]).unwrap();
        assert_eq!(row(&read_table(ambiguous.as_bytes(), &options, MIB).unwrap(), "y")["a"], value);
    }
}

#[test]
fn a_row_of_units_is_named() {
    assert_refused("id,limit,flow\n,[°C],%\na,5,7\n", None, "line 2: has units and no key; remove this row");
    assert_refused("id,limit\n,5\n", None, "line 2: the key is empty");
}

#[test]
fn another_encoding_must_be_named() {
    let file = b"id;site\r\na;Hall\r\nb;\xd6\xe5\xf5\r\n";
    let reason = read_table(file, &keyed(None), MIB).err().unwrap();
    assert!(reason.contains("line 3 is not UTF-8") && reason.contains("--encoding"), "{reason}");
    let options = TableOptions::parse([None, Some("cp1251".to_owned()), None]).unwrap();
    assert_eq!(row(&read_table(file, &options, MIB).unwrap(), "b")["site"], "Цех");

    let marked = ["\u{feff}id,site\na,Küche\n".as_bytes(), b"b,\xff\n"].concat();
    assert!(read_table(&marked, &options, MIB).err().unwrap().contains("line 3 is not UTF-8"));
}

#[test]
fn a_legacy_table_keeps_its_meaning() {
    let legacy = |file: &[u8]| read_table(file, &TableOptions { is_legacy: true, ..keyed(None) }, MIB).unwrap();
    let cases: [(&[u8], &str); 7] = [
        (b"id;v\r\na;S\xfcd \x80\r\n", r#"{"id":"a","v":"Süd €"}"#),
        (b"\xef\xbb\xbfid,v\na,\xff\n", r#"{"ï»¿id":"a","v":"ÿ"}"#),
        (b"id,on,offset,limit\na,FALSE,+0.3,NA\n", r#"{"id":"a","on":"FALSE","offset":"+0.3","limit":"NA"}"#),
        (b"id,zip\na,80331\nb,01067\n", r#"{"id":"a","zip":80331}"#),
        (b"id;v\na;1.200\n", r#"{"id":"a","v":1.200}"#),
        (b"id,2026\na,5\n", r#"{"id":"a","2026":5}"#),
        (br#"{"a": {"b": {}}}"#, r#"{"b":{}}"#),
    ];
    for (file, expected) in cases {
        let table = legacy(file);
        assert_eq!(table.get("a").as_deref(), Some(expected));
        assert!(table.needs_legacy_rules() && table.warnings()[0].contains("version 0.5"), "{expected}");
    }
    let ordinary = legacy("id;site;limit\na;Süd;65,50\nb;;-3\n".as_bytes());
    assert!(!ordinary.needs_legacy_rules() && ordinary.warnings().is_empty());
}

#[test]
fn a_value_below_an_empty_header_cell_is_refused() {
    assert_refused("k,\na,1\n", None, "line 2: column 2 has no name in the header");
}

#[test]
fn truncated_utf16_is_refused() {
    let reason = read_table(b"\xff\xfek\0,", &keyed(None), MIB).err().unwrap();
    assert!(reason.contains("line 1 is not UTF-16LE"), "{reason}");
}

#[test]
fn a_title_is_skipped_only_above_a_table() {
    assert_eq!(read("Sites\n\nid,site\na,Hall\n").warnings(), ["line 3: is the header; the lines above are ignored"]);
    assert_refused("```json\n[\n{\"id\": 1},\n", None, "line 3: has several cells");
    assert_eq!(read("id\na\nb\n").row_count(), 2);
}

#[test]
fn a_file_without_a_header_is_refused() {
    for text in ["inside,25\nfreezer,-15\n", "1001\n1002\n", "pump,TRUE\nfan,FALSE\n", "pump-1,Hall\npump-2,Yard\n"] {
        assert_refused(text, None, "looks like a value, not like the name of a column; add a header");
    }
    let hours = "day,0,1\nmonday,0.2,0.3\n";
    assert_refused(hours, None, "confirm this header with --key 'day'");
    assert_eq!(row(&read_table(hours.as_bytes(), &keyed(Some("day")), MIB).unwrap(), "monday")["1"], 0.3);
    assert_eq!(row(&read("id,on,off\nlamp,18:00,23:00\n"), "lamp")["on"], "18:00");
}

#[test]
fn numbers_keep_their_digits() {
    for number in ["0", "-3", "21.50", "1.5E-05", "1e+3", "123456789012345"] {
        assert_eq!(read(&format!("id,v\n7,{number}\n")).get("7").unwrap(), format!(r#"{{"id":"7","v":{number}}}"#));
    }
}

#[test]
fn a_column_is_judged_as_a_whole() {
    let cases: [(&[&str], Value); 6] = [
        (&["+0.3", ".98", "−15", "1,234.5", "05", "+2"], json!([0.3, 0.98, -15, 1234.5, 5, 2])),
        (&["25", "NA", "---", "#N/A", ""], json!([25, null, null, null, null])),
        (&["TRUE", "FALSE", "WAHR", "off", "-"], json!([true, false, true, false, null])),
        (&["EU", "NA", "-", ""], json!(["EU", "NA", "-", null])),
        (&["007", "12E3", "8949020000123456789"], json!(["007", "12E3", "8949020000123456789"])),
        (&["192.168.100.200", "+491701234567"], json!(["192.168.100.200", "+491701234567"])),
    ];
    for (cells, values) in cases {
        assert_eq!(column(cells), (values, String::new()));
    }
}

#[test]
fn a_doubtful_column_has_a_warning() {
    let cases: [(&[&str], Value, &str); 5] = [
        (&["80331", "01067"], json!(["80331", "01067"]), "line 3: '01067' in 'v' looks like an identifier"),
        (&["25", "30", "tbd"], json!([25, 30, "tbd"]), "line 4: 'tbd' in 'v' is read as text"),
        (&["on", "off", "auto"], json!(["on", "off", "auto"]), "line 2: 'on' in 'v' is read as text"),
        (&["25 °C"], json!(["25 °C"]), "move the unit into the header"),
        (&["NA"], json!([null]), "line 2: 'NA' in 'v' is read as null"),
    ];
    for (cells, expected, warning) in cases {
        let (values, warnings) = column(cells);
        assert_eq!(values, expected);
        assert!(warnings.contains(warning), "{warnings}");
    }
}

#[test]
fn refusals_name_the_way_out() {
    for (text, remedy) in [
        ("site,id\nHall,a\nHall,b\n", "name it with --key"),
        ("note,id\n,a\n", "name it with --key"),
        (r#"{"a": "Kitchen"}"#, r#"as in {"a1": {"site": "Hall"}}"#),
        ("{\"id\": \"a\"}\r\n{\"id\": \"b\"}\r\n", "is JSON Lines, so put its objects into an array"),
        (r#"{"devices": {"a": {"limit": 1}, "b": {"limit": 2}}}"#, "inside the field 'devices'; make its value"),
        (r#"{"devices": [{"id": "a"}]}"#, "inside the field 'devices'"),
    ] {
        assert_refused(text, None, remedy);
    }
    assert_eq!(row(&read(r#"{"a": {"site": "Hall", "limits": {}}}"#), "a")["site"], "Hall");
}

#[test]
fn another_column_can_be_the_key() {
    let csv = read_table(b"n,serial\n1,007\n1,8\n", &keyed(Some("serial")), MIB).unwrap();
    assert_eq!(row(&csv, "8"), json!({"n": 1, "serial": "8"}));
    assert_eq!((csv.get("007").is_some(), csv.get("7")), (true, None));
    for text in [r#"[{"n": 1, "serial": 8}]"#, r#"{"x": {"n": 1, "serial": 8}}"#] {
        let table = read_table(text.as_bytes(), &keyed(Some("serial")), MIB).unwrap();
        assert_eq!(row(&table, "8"), json!({"n": 1, "serial": 8}));
    }
}

#[test]
fn json_rows_keep_their_fields_and_digits() {
    let array = read("\u{feff} [{\"id\": \"\\u0061\", \"n\": 1.50, \"tags\": [1,\n2]},\n{\"x\": null, \"id\": \"b\"}]");
    assert!(array.get("a").unwrap().contains(r#""n":1.50"#));
    assert_eq!(row(&array, "a"), json!({"id": "a", "n": 1.5, "tags": [1, 2]}));
    assert_eq!(array.get("b").as_deref(), Some(r#"{"x":null,"id":"b"}"#));
    assert_eq!(array.columns(), ["id", "n", "tags", "x"]);

    let object = read(r#"{"a": {"site": "Hall"}, "b": {}}"#);
    assert_eq!((row(&object, "a"), row(&object, "b")), (json!({"site": "Hall"}), json!({})));
    assert_eq!((object.format(), object.key_column()), (TableFormat::Json, None));
}

#[test]
fn a_table_can_be_empty() {
    for text in ["id,site\n", "[]", "{}"] {
        assert_eq!(read(text).row_count(), 0, "{text}");
    }
}

#[test]
fn errors_name_their_line() {
    for (text, reason) in [
        ("", "line 1: the file is empty"),
        ("id,v\nb,1\na,2\n\nb,3\na,4\n", "line 5: the key 'b' is already in line 2"),
        ("sep=;\nid;v\na\n", "line 3: has only 1 of the header's 2 cells"),
        ("id,v\na,1\nb,1,5\n", "line 3: has 3 cells, but the header has 2"),
        ("id,v\n,1\n", "line 2: the key is empty"),
        ("id,v\na,\"1\nb,2\n", "line 2: has a quotation mark that is never closed"),
        ("id,,v\n", "line 1: column 2 has no name"),
        ("id,v,v\n", "line 1: the header has the column 'v' twice"),
        ("PK\u{3}\u{4}\0\0", "the file is a ZIP archive"),
        ("[{\"id\": 1},\n{\"id\": \"1\"}]", "line 2: the key '1' is already in line 1"),
        ("{\"a\": {},\n\"a\": {}}", "line 2: the key 'a' is already in line 1"),
        ("[{\"id\": 1},\n\n{\"v\": 2}]", "line 3: the row lacks its key, the field 'id'"),
        ("[{\"id\": true}]", "line 1: the key, the field 'id', must be a string or a number"),
        ("[{\"id\": 1, \"id\": 2}]", "line 1: id: occurs twice"),
        ("{\n\"a\": 1}", "line 2: a row must be an object"),
        ("[{\"id\": 1},\n{\"id\"", "line 2"),
    ] {
        assert_refused(text, None, reason);
    }
    assert_refused("id,serial\n", Some("Serial"), "line 1: the header has no column 'Serial' for the keys");
}

#[test]
fn yaml_is_refused_unless_it_is_already_stored() {
    let yaml = "rooms:\n- hall\n";
    assert_refused(yaml, None, "'rooms:' does not look like a CSV header");
    let stored = read_stored_table(yaml.as_bytes(), &keyed(None), MIB).unwrap();
    assert_eq!(row(&stored, "- hall"), json!({"rooms:": "- hall"}));
}

#[test]
fn one_table_is_limited() {
    let header = |count: usize| (0..count).map(|index| format!("c{index}")).collect::<Vec<_>>().join(",");
    let widest = read(&format!("{0}\n{0}\n", header(MAX_COLUMNS)));
    assert_eq!(row(&widest, "c0").as_object().unwrap().len(), MAX_COLUMNS);
    assert_refused(&header(MAX_COLUMNS + 1), None, "at most 256 columns");
    assert_refused(&"c".repeat(257), None, "more than 256 characters");
    assert_refused(&format!("id,v\na,{}", "x".repeat(MAX_ROW_BYTES)), None, "line 2: a row may have at most 64 KiB");
    assert_refused(&"\n".repeat(MIB + 1), None, "a table may have at most 1 MiB");
    let short_rows: Vec<_> = (0..60_000).map(|number| number.to_string()).collect();
    assert_refused(&format!("id\n{}", short_rows.join("\n")), None, "a table may have at most 1 MiB");
}

#[test]
fn a_hundred_thousand_rows_fit_the_small_profile() {
    let mut text = "id,site,line,owner,limit\n".to_owned();
    for number in 0..100_000 {
        text += &format!("sensor-{number},Plant {number},Assembly line 4,maintenance@example.com,{number}.5\n");
    }
    let table =
        read_table(text.as_bytes(), &keyed(None), TableLimits::for_profile(Profile::Small).table_bytes).unwrap();
    assert!(table.size() < 2 * text.len(), "{} for a file of {}", table.size(), text.len());
    for number in [0, 9, 54_321, 99_999] {
        assert_eq!(row(&table, &format!("sensor-{number}"))["site"], format!("Plant {number}"));
    }
}

fn stored(name: &str, content: Option<LookupTable>) -> Arc<StoredTable> {
    let name = name.to_owned();
    let table = StoredTable {
        name,
        options: TableOptions::default(),
        digest: String::new(),
        author: String::new(),
        uploaded_ms: 0,
        content,
    };
    Arc::new(table)
}

#[test]
fn tables_are_limited_per_tenant_and_in_sum() {
    let limits = TableLimits { table_bytes: MIB, tenant_bytes: 2 * MIB, total_bytes: 3 * MIB };
    let tables = LoadedTables::default();
    let add_mebibyte = |tenant: &str, name: &str| {
        tables.insert(&tenant.into(), stored(name, Some(read(&format!("[{}]", " ".repeat(MIB - 2))))));
    };
    let check = |tenant: &str, name: &str, size: usize| {
        let tenant = Tenant::from(tenant);
        let before = tables.usage_with(&tenant, &BTreeMap::new());
        limits.check(before, tables.usage_with(&tenant, &BTreeMap::from([(name.to_owned(), size)])))
    };
    add_mebibyte("a", "one");
    add_mebibyte("a", "two");
    assert!(check("a", "three", 1).unwrap_err().contains("tables of a tenant may have at most 2 MiB"));
    assert_eq!(check("b", "one", MIB), Ok(()));
    add_mebibyte("b", "one");
    assert!(check("b", "two", 1).unwrap_err().contains("tables of all tenants may have at most 3 MiB"));
    add_mebibyte("a", "three");
    assert_eq!(check("a", "one", MIB), Ok(()), "a replacement that does not grow");

    tables.remove_tenant(&"a".into());
    for number in 0..MAX_TABLES_PER_TENANT {
        tables.insert(&"c".into(), stored(&format!("t{number}"), None));
    }
    assert!(check("c", "more", 1).unwrap_err().contains("at most 100 tables"));
    assert_eq!(check("c", "t0", 1), Ok(()));
}

#[test]
fn lookups_explain_missing_and_damaged_tables() {
    let tables = LoadedTables::default();
    let tenant = Tenant::from("a");
    tables.insert(&tenant, stored("sites", Some(read("id\nx\n"))));
    tables.insert(&tenant, stored("broken", None));
    assert_eq!(tables.lookup(&tenant, None, "sites", "x"), Ok(Some(r#"{"id":"x"}"#.to_owned())));
    assert_eq!(tables.lookup(&tenant, None, "sites", "y"), Ok(None));
    assert!(tables.lookup(&"b".into(), None, "sites", "x").unwrap_err().contains("there is no table 'sites'"));
    assert!(tables.lookup(&tenant, None, "broken", "x").unwrap_err().contains("is damaged"));
}

#[test]
fn a_kept_table_serves_only_its_readers_and_takes_memory_until_the_last_one_is_released() {
    let tables = LoadedTables::default();
    let tenant = Tenant::from("a");
    let old = stored("sites", Some(read("id\nold\n")));
    tables.keep(&tenant, &old, &[1, 2]);
    tables.insert(&tenant, stored("sites", Some(read("id\nnewer\n"))));
    let has_old_row = |item| tables.lookup(&tenant, item, "sites", "old").unwrap().is_some();
    assert_eq!([None, Some(1), Some(2), Some(3)].map(has_old_row), [false, true, true, false]);
    let going_back = BTreeMap::from([("sites".to_owned(), old.size())]);
    assert_eq!(tables.returning_bytes(&tenant, &going_back), old.size());
    tables.release(&tenant, 1);
    assert_eq!([Some(1), Some(2)].map(has_old_row), [false, true]);
    tables.release(&tenant, 2);
    assert_eq!(Arc::strong_count(&old), 1);
}

#[test]
fn local_tables_keep_the_old_table_after_a_broken_file() {
    let mut tables = LocalTables::default();
    let tenant = Tenant::from("any");
    tables.insert("sites", br#"{"x": {"n": 1}}"#, &keyed(None)).unwrap();
    assert!(tables.insert("sites", b"id\nx\nx\n", &keyed(None)).unwrap_err().starts_with("line 3"));
    assert_eq!(tables.lookup(&tenant, None, "sites", "x"), Ok(Some(r#"{"n":1}"#.to_owned())));
    assert!(tables.lookup(&tenant, None, "other", "x").unwrap_err().contains("--table"));
}

#[test]
fn names_are_safe_as_file_names() {
    for good in ["a", "cost_centres", "sites-2", &"a".repeat(64)] {
        assert_eq!(check_name(good), Ok(()), "{good}");
    }
    for bad in ["", "1a", "A", "a.b", "a/b", "ä", &"a".repeat(65)] {
        assert!(check_name(bad).unwrap_err().reason.contains("lowercase letters"), "{bad}");
    }
}

proptest! {
    #[test]
    fn any_text_is_refused_or_gives_json_objects(text in r#"(sep=)?[a1ä,;\t\r\n"\\ \[\]{}:.-]{0,40}"#) {
        if let Ok(table) = read_table(text.as_bytes(), &keyed(None), MIB) {
            for found in ["a", "1", "ä"].into_iter().filter_map(|key| table.get(key)) {
                prop_assert!(serde_json::from_str::<Value>(&found).unwrap().is_object());
            }
        }
    }
}
