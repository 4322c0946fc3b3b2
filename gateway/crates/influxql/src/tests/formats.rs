//! The formats of responses, and bound parameters.

use super::{options, response, sample};
use crate::{QueryOptions, ResponseFormat, execute, parse};

#[test]
fn chunks_say_whether_the_series_and_the_statement_continue() {
    let options = QueryOptions { chunk_size: Some(2), ..options() };
    let chunk = |host: &str, rest: &str| {
        let series = format!(r#""name":"m","tags":{{"h":"{host}"}},"columns":["time","i"],"values":"#);
        format!(r#"{{"results":[{{"statement_id":0,"series":[{{{series}{rest}}}]}}"#)
    };
    let expected = [
        chunk("a", r#"[[10,1],[20,7]],"partial":true}],"partial":true"#),
        chunk("a", r#"[[50,7]]}],"partial":true"#),
        chunk("b", "[[35,-4]]}]"),
    ];
    assert_eq!(response(&sample(), &options, "SELECT i FROM m GROUP BY h"), expected.join("\n") + "\n");
}

#[test]
fn an_error_stops_the_following_statements() {
    let body = response(&sample(), &options(), "SELECT f FROM x..m; SHOW DATABASES");
    let results = r#"[{"statement_id":0,"error":"database not found: x"},{"statement_id":1,"error":"not executed"}]"#;
    assert_eq!(body, format!("{{\"results\":{results}}}\n"));
}

#[test]
fn csv_has_a_table_for_each_result_or_error() {
    let options = QueryOptions { format: ResponseFormat::Csv, epoch: None, ..options() };
    let body = response(&sample(), &options, "SELECT s, x FROM m GROUP BY h; SELECT f FROM x..m");
    assert_eq!(body, "name,tags,time,s,x\nm,h=a,10000000000,\"<\"\"é\"\", [x]\",\n\nerror\ndatabase not found: x\n");
}

#[test]
fn pretty_json_leaves_texts_alone() {
    let options = QueryOptions { format: ResponseFormat::PrettyJson, epoch: None, ..options() };
    let body = response(&sample(), &options, "SELECT s, f / 10000000 FROM m LIMIT 1 tz('Europe/Berlin')");
    let cells = [r#""1970-01-01T01:00:10+01:00","#, r#""\u003c\"é\", [x]","#, "1.5e-7"];
    assert!(body.contains(&cells.map(|cell| format!("{:28}{cell}\n", "")).concat()), "{body}");
}

#[test]
fn parameters_are_values_and_never_syntax() {
    let text = "SELECT i FROM m WHERE (h = $host OR f = $f) AND time < $end";
    let query = parse(text, Some(r#"{"host": "a' OR h = 'b", "f": 4, "end": "1970-01-02"}"#)).expect("valid");
    let mut body = Vec::new();
    execute(&query, &options(), &sample(), &mut body).expect("written");
    assert!(String::from_utf8_lossy(&body).contains("[[20,7]]"));
    for (params, reason) in
        [("{}", "missing parameter: host"), (r#"{"host":[]}"#, "unable to bind"), ("[", "parameters")]
    {
        assert!(parse(text, Some(params)).is_err_and(|error| error.0.contains(reason)), "{params}");
    }
}
