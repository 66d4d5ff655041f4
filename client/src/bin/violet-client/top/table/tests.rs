//! A cluster in, lines out.

use super::*;
use std::net::SocketAddr;
use violet_client::overview::{Answer, Listed, Sheet};

fn member(number: u16, site: &str, state: State) -> Member {
    let is_absent = matches!(state, State::Silent | State::Down | State::Left);
    Member {
        address: ([10, 0, 0, 1], number).into(),
        site: site.to_owned(),
        state,
        state_for: is_absent.then(|| Duration::from_secs(12)),
        owned_share: None,
        figures: (!is_absent).then(|| Figures {
            requests_per_second: Some(1_020.4),
            reply: Some(Duration::from_micros(880)),
            memory_used_bytes: 71,
            memory_budget_bytes: 100,
            keys: 84_112,
            hints: 1_204,
            owned_partitions: Some((2_048, 2_048)),
            is_settled: true,
        }),
    }
}

fn table(members: Vec<Member>, width: usize) -> Vec<String> {
    let seen_by: SocketAddr = members[0].address;
    let answer = |member: &Member| {
        let stats = r#"{"memory":{"live_bytes":71,"capacity_bytes":100}}"#.to_owned();
        let listed = Listed { address: member.address, is_alive: true, has_left: false, owned_share: None };
        member.figures.is_some().then_some((listed, Some(Answer { stats, after: None })))
    };
    let mut sheet = Sheet::default();
    sheet.add(Duration::ZERO, seen_by, members.iter().filter_map(answer).collect());
    lines(&Cluster { seen_by, members, events: Vec::new() }, sheet.health(), width)
        .into_iter()
        .map(|line| line.text)
        .collect()
}

fn three() -> Vec<Member> {
    vec![
        member(4_410, "oregon", State::Alive),
        member(4_411, "frankfurt", State::Down),
        member(4_412, "", State::Silent),
    ]
}

#[test]
fn a_table_says_how_each_member_does() {
    assert_eq!(
        table(three(), usize::MAX),
        [
            "2 of 3 members alive · not settled · 1,020 requests/s · 84,112 keys · 71 % of memory",
            "member         site       req/s   reply  memory    keys  hints  state",
            "10.0.0.1:4410  oregon     1,020  0.9 ms    71 %  84,112  1,204  alive",
            "10.0.0.1:4411  frankfurt      –       –       –       –      –  down for 12 s",
            "10.0.0.1:4412  –              –       –       –       –      –  silent for 12 s",
        ]
    );
}

#[test]
fn who_left_as_planned_is_missed_by_nobody() {
    let table = table(vec![member(1, "", State::Alive), member(2, "", State::Left)], usize::MAX);
    assert!(table[0].starts_with("1 of 1 members alive · "), "{table:#?}");
    assert!(table[3].ends_with("  left 12 s ago"), "{table:#?}");
}

#[test]
fn a_narrow_terminal_loses_columns_and_no_lines() {
    assert_eq!(
        table(three(), 50),
        [
            "2 of 3 members alive · not settled",
            "member         req/s  memory  state",
            "10.0.0.1:4410  1,020    71 %  alive",
            "10.0.0.1:4411      –       –  down for 12 s",
            "10.0.0.1:4412      –       –  silent for 12 s",
        ]
    );
    for width in 0..120 {
        let table = table(three(), width);
        assert_eq!(table.len(), 5);
        assert!(table.iter().all(|line| width_of(line) <= width), "{width}: {table:?}");
    }
}

#[test]
fn a_hundred_members_are_a_hundred_lines_under_each_other() {
    let members = (1..=100).map(|number| member(number * 600, "a", State::Alive)).collect();
    let table = table(members, 80);
    assert_eq!(table.len(), 102);
    assert!(table[0].starts_with("100 of 100 members alive · "), "{}", table[0]);
    let place = table[1].find("state").expect("the heading");
    assert!(table[2..].iter().all(|line| line[place..] == *"alive"), "{table:#?}");
}

#[test]
fn names_are_text_whatever_is_in_them() {
    let odd = vec![
        member(1, "\u{1b}[2Jgone\r\n\u{9b}31m\u{202e}", State::Alive),
        member(2, "<b>名前</b>", State::Alive),
        member(3, "plain", State::Alive),
    ];
    let table = table(odd, usize::MAX);
    assert!(!table.concat().contains(|character: char| character.is_control()), "{table:#?}");
    assert!(table[2].contains("\\u{1b}[2Jgone\\r\\n\\u{9b}31m\\u{202e}"), "{}", table[2]);
    // Each of these characters takes two columns.
    assert!(table[3].contains("<b>名前</b>"));
    assert_eq!(width_of(&table[3]), width_of(&table[4]));
}

#[test]
fn numbers_are_for_reading() {
    assert_eq!([0, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
    let seconds = [0, 119, 120, 7_200, 200_000].map(|seconds| duration(Duration::from_secs(seconds)));
    assert_eq!(seconds, ["0 s", "119 s", "2 min", "2 h", "2 days"]);
}

#[test]
fn an_event_is_harmless_text_with_its_age() {
    let event = Event {
        unix_ms: 1_000_000,
        level: Level::Warn,
        name: "member-down".to_owned(),
        member: ([10, 0, 0, 1], 4_410).into(),
        others: 13,
        text: "member x\u{1b}[2J\ny is down".to_owned(),
    };
    let cluster = Cluster { seen_by: event.member, members: Vec::new(), events: vec![event] };
    let line = |seconds, width| {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        events(&cluster, now, width).remove(0).text
    };
    let whole = r"   12 s ago  warn   10.0.0.1:4410 and 13 more: member x\u{1b}[2J\ny is down";
    assert_eq!(line(1_012, usize::MAX), whole);
    // The clock of the member is ahead of ours.
    assert_eq!(line(3, 18), "    0 s ago  warn");
}

#[test]
fn strict_mode_adds_the_register_and_its_voters() {
    assert!(strict(&Health::default(), 80).is_empty());
    let stats = serde_json::json!({ "strict": {
        "epoch": 12, "quorum": true, "leader": "0000000000000002",
        "voters": [
            { "id": "0000000000000001", "address": "10.0.0.1:1", "reachable": true },
            { "id": "0000000000000002", "address": "10.0.0.1:2", "reachable": true },
            { "id": "0000000000000003", "address": null, "reachable": false },
        ],
        "unavailable_partitions": 1_024, "read_only_partitions": 3, "lost_partitions": 2,
        "backups": { "backups": 2, "recovering_partitions": 1_022, "replayed_segments": 30, "segments_to_replay": 80 },
    } });
    let (address, mut sheet) = (([10, 0, 0, 1], 1).into(), Sheet::default());
    let listed = Listed { address, is_alive: true, has_left: false, owned_share: None };
    sheet.add(
        Duration::ZERO,
        address,
        vec![(listed, Some(Answer { stats: stats.to_string(), after: None }))],
    );
    assert_eq!(
        strict(sheet.health(), 80).into_iter().map(|line| line.text).collect::<Vec<_>>(),
        [
            "strict: epoch 12 · quorum · partitions: 1,024 unavailable, 3 read-only, 2 lost",
            "voters: 10.0.0.1:1, 10.0.0.1:2 (leader), 0000000000000003 (unreachable)",
            "recovery: 1,022 partitions · replayed 30 of 80 segments",
        ]
    );
}

#[test]
fn long_lines_wrap_up_to_a_limit() {
    let texts = |text: &str, width| -> Vec<String> {
        wrapped(text, Tone::Plain, width).into_iter().map(|line| line.text).collect()
    };
    assert_eq!(texts("  3 s ago  one two three", 14), ["  3 s ago  one", "    two three"]);
    assert_eq!(texts("a b c d e f g h i j", 5), ["a b c", "    d", "    e", "    …"]);
    assert_eq!(texts("unbreakable", 6), ["unbre…"]);
}
