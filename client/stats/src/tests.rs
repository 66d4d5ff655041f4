//! The JSON of these types, against that of a released node and of other senders.

use super::*;
use serde_json::{Value, json};

/// The reply of a node in RAMCloud mode, with shortened lists and counters.
const RELEASED: &str = include_str!("tests/0.8.0.json");

#[test]
fn a_released_report_is_written_back_with_the_same_keys_and_values_in_the_same_order() {
    let mut expected: Value = RELEASED.parse().unwrap();
    expected.as_object_mut().unwrap().remove("record_format");
    assert_eq!(serde_json::to_string(&Stats::parse(RELEASED).unwrap()).unwrap(), expected.to_string());
}

#[test]
fn unknown_fields_are_ignored() {
    let newer = RELEASED.replace("\"version\"", "\"new\": [1], \"version\"");
    let newer =
        newer.replace("\"hints\"", "\"new\": {}, \"hints\"").replace("\"epoch\"", "\"new\": 1, \"epoch\"");
    assert_eq!(Stats::parse(&newer).unwrap(), Stats::parse(RELEASED).unwrap());
}

#[test]
fn a_malformed_section_or_entry_spoils_nothing_else() {
    let text = r#"{"members_alive": 3, "strict": "on", "links": 7, "tcp_unreachable": ["x", "10.0.0.1:1"]}"#;
    let expected =
        Stats { members_alive: 3, tcp_unreachable: vec![([10, 0, 0, 1], 1).into()], ..Stats::default() };
    assert_eq!(Stats::parse(text), Some(expected));
    assert_eq!(["", "null", "{\"members_alive\": 3"].map(Stats::parse), [None, None, None]);
}

#[test]
fn another_server_is_neither_empty_nor_settled() {
    let stats = Stats::parse(r#"{"memory": {"heap": 1}, "repair": {}}"#).unwrap();
    assert_eq!((stats.memory.keys, stats.is_settled()), (None, false));
}

#[test]
fn a_missing_site_or_process_has_no_key() {
    let member = json!({ "address": "10.0.0.1:1", "id": "1", "left": false, "seconds": null });
    let stats = json!(Stats::parse(&json!({ "down": [member] }).to_string()).unwrap());
    assert_eq!((&stats["down"][0], stats.get("process")), (&member, None));
}

#[test]
fn watchers_exchange_the_released_json() {
    for question in [
        r#"{"fresh":true,"stop":false,"watcher":1}"#,
        r#"{"fresh":false,"key":"61","over_ms":5,"stop":true,"watcher":1}"#,
    ] {
        assert_eq!(serde_json::to_string(&watch::Question::parse(question.as_bytes())).unwrap(), question);
    }
    let collected = json!({
        "dropped": 1, "new": true, "requests": 8,
        "hot": [{ "key": "61", "reads": 8, "writes": 0 }],
        "slow": [{ "at_ms": 2, "how": "queued", "key": "61", "request": "get", "took_ms": 7.5 }],
        "steps": [{ "at_us": 3, "what": "asked" }],
    });
    for reply in [collected, json!({ "error": "too many watchers" })].map(|it| it.to_string()) {
        assert_eq!(serde_json::to_string(&watch::Reply::parse(reply.as_bytes())).unwrap(), reply);
    }
}
