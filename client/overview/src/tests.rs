//! Answers of members in, a cluster out.

use super::*;

fn address(number: u16) -> SocketAddr {
    ([10, 0, 0, 1], number).into()
}

fn listed(number: u16, is_alive: bool) -> Listed {
    Listed { address: address(number), is_alive, has_left: false, owned_share: None }
}

/// What a node says that has answered so many GETs.
fn answer(gets: u64, change: impl FnOnce(&mut Value)) -> Option<Answer> {
    let mut stats = json!({
        "site": "oregon", "catching_up": false, "aside": false, "leaving": false, "down": [],
        "placement": { "partitions": 8, "replicas": 2, "owned": 4 },
        "repair": { "unsettled": 0 },
        "counters": { "requests_get": gets, "requests_put": 1, "requests_remove": 0, "requests_other": 9 },
        "memory": { "used_bytes": 25, "budget_bytes": 100, "keys": 40, "hints": 0 },
    });
    change(&mut stats);
    Some(Answer { stats: stats.to_string(), after: Some(Duration::from_micros(1_500)) })
}

fn well(gets: u64) -> Option<Answer> {
    answer(gets, |_| {})
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn missing_receipts_are_a_note_and_no_problem() {
    for is_missing in [false, true] {
        let mut sheet = Sheet::default();
        let answer = answer(0, |stats| stats["receipts_missing"] = is_missing.into());
        sheet.add(at(1), address(1), [(listed(1, true), answer)].into());
        assert_eq!(sheet.health().pruning_note().is_some(), is_missing);
        assert_eq!(sheet.health().warnings(), []);
    }
}

#[test]
fn partitions_that_restarted_empty_get_a_note() {
    let note = |count: u64| {
        let mut sheet = Sheet::default();
        let answer = answer(0, |stats| stats["counters"]["partitions_restarted_empty"] = count.into());
        sheet.add(at(1), address(1), [(listed(1, true), answer)].into());
        sheet.health().loss_note()
    };
    assert_eq!(note(0), None);
    assert!(note(7).unwrap().contains(&format!("{} (7 partitions)", address(1))));
}

#[test]
fn two_members_are_told_which_failure_stops_items() {
    let note = |members: u16, when_full: &str| {
        let mode = json!({ "consistency": "available", "durability": "none", "when_full": when_full, "replicas": 3, "backups": 0 });
        let member = |number: u16| {
            let id = format!("{:016x}", 9 - number);
            (
                listed(number, true),
                answer(0, |stats| (stats["mode"], stats["id"]) = (mode.clone(), id.into())),
            )
        };
        let mut sheet = Sheet::default();
        sheet.add(at(1), address(1), (1..=members).map(member).collect());
        sheet.health().pair_note()
    };
    assert!(note(2, "refuse").unwrap().contains(&format!("refuses items if {} fails", address(2))));
    assert_eq!([note(2, "evict"), note(3, "refuse")], [None, None]);
}

#[test]
fn a_fallback_is_a_note_and_no_problem() {
    let mut sheet = Sheet::default();
    let answer = answer(0, |stats| stats["fallbacks"] = ["send-segments=off", "unknown"].into());
    sheet.add(at(1), address(1), [(listed(1, true), answer)].into());
    let notes = sheet.health().fallback_notes();
    assert!(notes.len() == 1 && notes[0].starts_with(&format!("UDP GSO bursts are lost on {}", address(1))));
    assert_eq!(sheet.health().warnings(), []);
}

#[test]
fn shedding_gets_a_note_for_each_reason_and_no_warning() {
    let report = |reason: &str| json!({ "reason": reason, "text": "it is\u{1b} busy", "seconds": 7 });
    let reports =
        [report("shed_disk"), report("shed_new"), report("shed_disk"), json!("malformed"), Value::Null];
    let told = (1..)
        .zip(reports)
        .map(|(number, it)| (listed(number, true), answer(0, |stats| stats["shedding"] = it)));
    let mut sheet = Sheet::default();
    sheet.add(at(1), address(1), told.collect());
    assert_eq!(
        sheet.health().shedding_notes(),
        [
            "shedding load on 10.0.0.1:1 (for 7 s), 10.0.0.1:3 (for 7 s): it is busy [shed_disk]",
            "shedding load on 10.0.0.1:2 (for 7 s): it is busy [shed_new]",
        ]
    );
    assert_eq!(sheet.health().warnings(), []);
}

#[test]
fn a_cut_link_is_named_once_with_both_ends_even_if_one_reports_it() {
    let cut = |links: &[(u16, Option<SocketAddr>)]| {
        let links = links.iter().map(|(other, relay)| json!({ "member": address(*other), "relay": relay }));
        answer(0, |stats| stats["cut_links"] = links.collect())
    };
    let answers = [cut(&[(2, Some(address(9)))]), cut(&[(1, Some(address(9))), (3, None)]), well(0)];
    let mut sheet = Sheet::default();
    sheet.add(at(1), address(1), (1..).zip(answers).map(|(number, it)| (listed(number, true), it)).collect());
    let text = format!("{:?}", sheet.health().warnings());
    assert!(
        text.contains("10.0.0.1:2 and 10.0.0.1:3 (not relayed), 10.0.0.1:1 and 10.0.0.1:2 (relayed)\""),
        "{text}"
    );
}

#[test]
fn mixed_versions_get_a_note_and_no_warning() {
    let of = |version: &str| answer(0, |stats| stats["version"] = version.into());
    let refusal = Some(Answer { stats: String::new(), after: None });
    for (other, note) in [
        (of("0.8.0"), None),
        (refusal, None),
        (None, None),
        (of("0.9.0"), Some("mixed versions: 0.8.0 on 10.0.0.1:1; 0.9.0 on 10.0.0.1:2")),
    ] {
        let mut sheet = Sheet::default();
        sheet.add(at(1), address(1), vec![(listed(1, true), of("0.8.0")), (listed(2, true), other)]);
        assert_eq!(sheet.health().version_note().as_deref(), note);
        assert!(note.is_none() || sheet.health().warnings().is_empty());
    }
}

#[test]
fn the_live_member_wins_a_repeated_address() {
    let told = vec![(listed(1, false), None), (listed(1, true), well(0)), (listed(1, false), None)];
    let cluster = Sheet::default().add(at(1), address(1), told);
    assert_eq!(cluster.members.iter().map(|member| member.state).collect::<Vec<_>>(), [State::Alive]);
}

#[test]
fn rates_are_what_came_between_two_looks() {
    let mut sheet = Sheet::default();
    let mut rate = |seconds, gets| {
        let cluster = sheet.add(at(seconds), address(1), vec![(listed(1, true), well(gets))]);
        cluster.requests_per_second()
    };
    assert_eq!(rate(1, 100), None);
    assert_eq!(rate(3, 300), Some(100.0));
    assert_eq!(rate(4, 50), None, "it has started anew");
    assert_eq!(rate(5, 50), Some(0.0));
    assert_eq!(rate(60, 9_000), None, "nobody has looked for long");
}

#[test]
fn absent_members_are_silent_or_down_and_for_how_long() {
    let mut sheet = Sheet::default();
    let both = |first, second, is_alive| vec![(listed(2, is_alive), second), (listed(1, true), first)];
    let cluster = sheet.add(at(1), address(1), both(well(0), well(0), true));
    assert!(cluster.is_settled());
    let second = |cluster: &Cluster| {
        let member = &cluster.members[1];
        (member.state, member.state_for, member.site.clone())
    };
    let cluster = sheet.add(at(5), address(1), both(well(0), None, true));
    assert_eq!(second(&cluster), (State::Silent, Some(at(4)), "oregon".to_owned()));
    assert!(!cluster.is_settled());
    assert_eq!(cluster.alive(), 2);

    let tells = |stats: &mut Value| stats["down"] = json!([{ "address": "10.0.0.1:2", "seconds": 12 }]);
    let cluster = sheet.add(at(9), address(1), both(answer(0, tells), None, false));
    assert_eq!(second(&cluster), (State::Down, Some(at(12)), "oregon".to_owned()));
    assert_eq!((cluster.alive(), cluster.is_settled()), (1, true));
    assert_eq!(cluster.keys(), Some(80), "the other half is not counted, but there");

    // It went down before the first poll.
    let tells = |stats: &mut Value| stats["down"] = json!([{ "address": "10.0.0.1:2", "site": "ohio" }]);
    let cluster = Sheet::default().add(at(1), address(1), both(answer(0, tells), None, false));
    assert_eq!(second(&cluster), (State::Down, None, "ohio".to_owned()));

    // Nobody has ever seen it.
    let cluster = Sheet::default().add(at(1), address(1), both(well(0), None, false));
    assert_eq!(second(&cluster), (State::Down, None, String::new()));
}

#[test]
fn who_has_left_as_planned_is_told_from_the_dead_and_stays_down_for_programs() {
    let gone = |number| listed(number, false);
    let told =
        vec![(listed(1, true), well(0)), (gone(2), None), (Listed { has_left: true, ..gone(3) }, None)];
    let cluster = Sheet::default().add(at(1), address(1), told);
    assert_eq!([1, 2].map(|place: usize| cluster.members[place].state), [State::Down, State::Left]);
    assert_eq!((cluster.alive(), cluster.expected(), cluster.is_settled()), (1, 2, true));
    let object = cluster.to_json();
    assert_eq!(object["members_known"], 3);
    let states = [1, 2].map(|place: usize| object["members"][place]["state"] == "down");
    let left = [1, 2].map(|place: usize| object["members"][place]["left"] == true);
    assert_eq!((states, left), ([true, true], [false, true]));
}

#[test]
fn what_a_member_says_of_itself_is_its_state() {
    for (names, state) in [
        (&["catching_up"][..], State::CatchingUp),
        (&["catching_up", "aside"], State::Aside),
        (&["leaving"], State::Leaving),
    ] {
        let says = |stats: &mut Value| names.iter().for_each(|name| stats[*name] = true.into());
        let told = vec![(listed(1, true), answer(0, says))];
        let cluster = Sheet::default().add(at(1), address(1), told);
        assert_eq!((cluster.members[0].state, cluster.is_settled()), (state, false));
    }
}

#[test]
fn partial_answers_and_those_of_other_programs_are_taken_as_they_are() {
    let partial = |stats: &mut Value| {
        let stats = stats.as_object_mut().expect("an object");
        ["site", "down", "placement"].iter().for_each(|name| assert!(stats.remove(*name).is_some()));
    };
    let text = |stats: &str| Some(Answer { stats: stats.to_owned(), after: None });
    let told = vec![
        (listed(1, true), answer(0, partial)),
        (listed(2, true), text("no JSON")),
        (listed(3, true), text("{\"memory\": [], \"down\": 7, \"site\": {}}")),
    ];
    let cluster = Sheet::default().add(at(1), address(1), told);
    assert_eq!(cluster.members[0].figures.as_ref().map(|figures| figures.keys), Some(40));
    assert_eq!(cluster.keys(), None);
    for member in &cluster.members[1..] {
        assert_eq!((member.state, &member.figures), (State::Alive, &None));
    }
}

#[test]
fn the_last_events_are_those_of_all_members_and_what_many_say_is_there_once() {
    let says = |number, events: Value| {
        (listed(number, true), answer(0, |stats: &mut Value| stats["events"] = events))
    };
    let event =
        |unix_ms: u64, text: &str| json!({ "unix_ms": unix_ms, "level": "warn", "event": "e", "text": text });
    let told = vec![
        says(1, json!([event(50_000, "dies"), event(1_000, "dies"), event(900, "first")])),
        says(2, json!([event(70_000, "<b>\u{1b}"), event(50_400, "dies")])),
        says(3, json!([event(49_999, "dies"), event(u64::MAX, "no time"), "x", { "level": "loud" }])),
        says(4, json!({ "unix_ms": 1 })),
    ];
    let cluster = Sheet::default().add(at(1), address(1), told);
    let seen: Vec<(u64, u16, usize, &str)> = cluster
        .events
        .iter()
        .map(|event| (event.unix_ms, event.member.port(), event.others, event.text.as_str()))
        .collect();
    let expected =
        [(70_000, 2, 0, "<b>\u{1b}"), (49_999, 3, 2, "dies"), (1_000, 1, 0, "dies"), (900, 1, 0, "first")];
    assert_eq!(seen, expected);
    let many: Vec<Value> =
        (0..1_000).map(|number| event(number, &"x".repeat(9_000 + number as usize))).collect();
    let cluster = Sheet::default().add(at(1), address(1), vec![says(1, many.into())]);
    assert!(cluster.events.len() <= EVENTS_MAX);
    assert!(cluster.events.iter().all(|event| event.text.len() <= EVENT_CHARS_MAX));
}

#[test]
fn a_huge_placement_does_not_overflow() {
    let huge = |stats: &mut Value| {
        stats["placement"] = json!({ "partitions": 1_u64 << 63, "replicas": 2, "owned": 1_u64 << 62 });
    };
    let cluster = Sheet::default().add(at(1), address(1), vec![(listed(1, true), answer(0, huge))]);
    assert_eq!(cluster.members[0].owned_share, Some(0.25));
}

#[test]
fn a_site_is_no_longer_than_nodes_take_it() {
    let long = |stats: &mut Value| stats["site"] = "x".repeat(50_000).into();
    let cluster = Sheet::default().add(at(1), address(1), vec![(listed(1, true), answer(0, long))]);
    assert_eq!(cluster.members[0].site.len(), SITE_CHARS_MAX);
}

#[test]
fn the_object_has_null_for_what_is_not_known() {
    let mut sheet = Sheet::default();
    let told = |gets| vec![(listed(1, true), well(gets)), (listed(2, false), None)];
    sheet.add(at(1), address(1), told(0));
    let expected = json!({
        "seen_by": "10.0.0.1:1", "members_alive": 1, "members_known": 2, "settled": true,
        "requests_per_second": 3.0, "keys": 80, "hints": 0, "memory_used_bytes": 25, "memory_budget_bytes": 100,
        "members": [
            {
                "address": "10.0.0.1:1", "site": "oregon", "state": "alive", "left": false, "state_seconds": null,
                "owned_share": 0.25,
                "requests_per_second": 3.0, "reply_ms": 1.5, "memory_used_bytes": 25, "memory_budget_bytes": 100,
                "keys": 40, "hints": 0,
            },
            {
                "address": "10.0.0.1:2", "site": "", "state": "down", "left": false, "state_seconds": null,
                "owned_share": null,
                "requests_per_second": null, "reply_ms": null, "memory_used_bytes": null, "memory_budget_bytes": null,
                "keys": null, "hints": null,
            },
        ],
        "events": [],
    });
    assert_eq!(sheet.add(at(2), address(1), told(3)).to_json(), expected);
}

/// The JSON of a cluster with one member for each set of extra stats.
fn health_json(extras: &[Value]) -> Value {
    let member = |(number, extra): (u16, &Value)| {
        let merge = |stats: &mut Value| {
            for (section, fields) in extra.as_object().unwrap() {
                for (name, value) in fields.as_object().unwrap() {
                    stats[section][name] = value.clone();
                }
            }
        };
        (listed(number, true), answer(0, merge))
    };
    let mut sheet = Sheet::default();
    let cluster = sheet.add(at(1), address(1), (1..).zip(extras).map(member).collect());
    sheet.health().to_json(&cluster)
}

#[test]
fn missing_copies_unsettle_the_cluster_and_orphans_only_warn() {
    for (field, total, is_settled, warning) in [
        ("under_replicated_partitions", 5, false, "under-replicated"),
        ("incomplete_partitions", 8, false, "incomplete"),
        ("orphaned_partitions", 5, true, "orphaned"),
    ] {
        let object = health_json(&[3, 5, 0].map(|count| json!({ "repair": { field: count } })));
        assert_eq!(object[field], total);
        assert_eq!(object["members"][0][field], 3);
        assert_eq!(object["settled"], is_settled, "{field}");
        assert_eq!(object["warnings"][0]["name"], warning);
        let healthy = health_json(&[json!({ "repair": { field: 0 } })]);
        assert_eq!((&healthy["settled"], &healthy["warnings"]), (&json!(true), &json!([])));
    }
}

#[test]
fn absent_fields_are_unknown_and_count_in_no_total() {
    let bare = health_json(&[json!({})]);
    for field in ["under_replicated_partitions", "memory_live_bytes", "failover_fits", "clock_within_limit"] {
        assert_eq!([bare.get(field), bare["members"][0].get(field)], [Some(&Value::Null); 2], "{field}");
    }
    let mixed = health_json(&[json!({}), json!({ "memory": { "live_bytes": 5, "capacity_bytes": 80 } })]);
    let totals = ["memory_live_bytes", "memory_capacity_bytes", "memory_used_bytes"].map(|name| &mixed[name]);
    assert_eq!(totals, [5, 80, 50]);
    assert_eq!(mixed["warnings"], json!([]));
}

#[test]
fn the_memory_warning_uses_live_bytes_and_names_few_members() {
    let fill =
        |live: u64| json!({ "memory": { "used_bytes": 100, "live_bytes": live, "capacity_bytes": 100 } });
    assert_eq!(
        health_json(&[85, 86, 92, 93, 94].map(fill))["warnings"][0]["text"],
        "memory nearly full: 10.0.0.1:2 (86 %), 10.0.0.1:3 (92 %), 10.0.0.1:4 (93 %) and 1 more"
    );
}

#[test]
fn a_full_node_with_values_on_disk_may_have_reached_either_limit() {
    let mode = json!({
        "consistency": "available", "when_full": "refuse", "values": "disk", "durability": "buffered",
        "replicas": 3, "backups": 0,
    });
    let node = json!({ "mode": mode, "memory": { "live_bytes": 99, "capacity_bytes": 100 } });
    assert_eq!(
        health_json(&[node])["warnings"][0]["text"],
        "memory or disk-mib nearly full: 10.0.0.1:1 (99 %)"
    );
}

#[test]
fn a_tiny_node_that_refuses_writes_is_full() {
    let node = |(live_kib, refused): (u64, u64)| {
        let memory = json!({ "live_bytes": live_kib << 10, "capacity_bytes": 6_000 << 10 });
        json!({ "memory": memory, "counters": { "refused_space": refused } })
    };
    let health = health_json(&[(4_200, 1), (4_200, 0), (1_000, 1)].map(node));
    assert_eq!(health["warnings"][0]["text"], "memory nearly full: 10.0.0.1:1 (70 %)");
}

#[test]
fn an_impaired_member_is_named_with_its_cause() {
    let json = health_json(&[json!({ "impairment": { "cause": "disk-stalled", "text": "it\n hangs" } })]);
    assert_eq!(json["warnings"][0]["text"], "impaired: 10.0.0.1:1 (it hangs)");
    assert_eq!(json["members"][0]["impairment"], "disk-stalled");
    assert_eq!(json["settled"], false);
}

/// The JSON after two polls, two seconds apart. Each member has its loss counters and latency buckets in both.
fn traffic_json(members: &[[(Value, Value); 2]]) -> Value {
    let mut sheet = Sheet::default();
    let mut object = Value::Null;
    for poll in 0..2 {
        let member = |(number, polls): (u16, &[(Value, Value); 2])| {
            let change = |stats: &mut Value| {
                (stats["ledger"]["lost"], stats["latencies_log2_ns"]["get"]) = polls[poll].clone()
            };
            (listed(number, true), answer(0, change))
        };
        let cluster = sheet.add(at(2 * poll as u64), address(1), (1..).zip(members).map(member).collect());
        object = sheet.health().to_json(&cluster);
    }
    object
}

/// Loss counters of zero, and latency buckets from 2^20 ns (1.049 ms) up.
fn timed(counts: &[u64]) -> (Value, Value) {
    (json!({}), [&[0; 20], counts].concat().into())
}

#[test]
fn latency_covers_the_requests_between_two_polls_on_all_members_that_report_it() {
    let unreported = (json!({}), Value::Null);
    let restarted = [timed(&[0, 0, 0, 0, 9]), timed(&[0, 0, 0, 5])];
    let members = [
        [timed(&[0, 500]), timed(&[98, 500])],
        [timed(&[]), timed(&[0, 0, 2])],
        [unreported.clone(), unreported],
        restarted,
    ];
    let object = traffic_json(&members);
    assert_eq!([&object["latency_p50_ms"], &object["latency_p99_ms"]], [1.584, 6.291]);
    let medians: Value = (0..4).map(|index| object["members"][index]["latency_p50_ms"].clone()).collect();
    assert_eq!(medians, json!([1.573, 6.291, null, null]));
    let excess = traffic_json(&[[timed(&[]), timed(&[[0; 44], [7; 44]].concat())]]);
    assert_eq!(excess["latency_p99_ms"], Value::Null);
}

#[test]
fn handshakes_and_duplicates_are_not_errors() {
    let errors = |name: &str| {
        let polls = [1, 7].map(|count| (json!({ name: count }), Value::Null));
        traffic_json(&[polls.clone(), polls])["errors_per_second"].clone()
    };
    for name in ["shed_full", "dropped_unavailable", "refused_wrong_key"] {
        assert_eq!(errors(name), 6.0, "{name}");
    }
    for name in [
        "refused_no_key",
        "refused_unverified",
        "refused_not_allowed",
        "refused_admin",
        "dropped_replayed",
        "dropped_duplicate",
    ] {
        assert_eq!(errors(name), 0.0, "{name}");
    }
}

#[test]
fn a_version_is_shortened_and_unknown_if_absent() {
    let long = |stats: &mut Value| stats["version"] = "9".repeat(500).into();
    let mut sheet = Sheet::default();
    let cluster =
        sheet.add(at(1), address(1), vec![(listed(1, true), answer(0, long)), (listed(2, true), well(0))]);
    let object = sheet.health().to_json(&cluster);
    assert_eq!(object["members"][0]["version"], "9".repeat(32));
    assert_eq!((&object["members"][1]["version"], &object["replicas"]), (&Value::Null, &json!(2)));
}

fn strict_status(epoch: u64, reachable: [bool; 3]) -> Value {
    json!({
        "epoch": epoch, "recoveries": 0, "active": true, "leader": "0000000000000001",
        "quorum": 2 <= reachable.iter().filter(|it| **it).count(),
        "voters": [
            { "id": "0000000000000001", "address": "10.0.0.1:1", "reachable": reachable[0] },
            { "id": "0000000000000002", "address": "10.0.0.1:2", "reachable": reachable[1] },
            { "id": "0000000000000003", "address": null, "reachable": reachable[2] },
        ],
        "unavailable_partitions": 0, "read_only_partitions": 0, "lost_partitions": 0,
        "under_replicated_partitions": 0, "foreign_members": 0, "backups": null,
        "site_has_voter_majority": false,
    })
}

/// The JSON of a poll of members with these `strict` objects.
fn strict_json(statuses: &[Value]) -> Value {
    let member = |(number, status): (u16, &Value)| {
        (listed(number, true), answer(0, |stats| stats["strict"] = status.clone()))
    };
    let mut sheet = Sheet::default();
    let cluster = sheet.add(at(1), address(1), (1..).zip(statuses).map(member).collect());
    sheet.health().to_json(&cluster)
}

#[test]
fn a_healthy_strict_cluster_shows_its_newest_layout() {
    let statuses = [strict_status(9, [true; 3]), strict_status(8, [true; 3])];
    let object = strict_json(&statuses);
    assert_eq!([&object["strict"], &object["members"][1]["strict"]], statuses.each_ref());
    assert_eq!([&object["warnings"], &object["settled"]], [&json!([]), &json!(true)]);
}

#[test]
fn the_default_mode_and_garbled_reports_have_no_strict_status() {
    let object = strict_json(&[Value::Null, json!("strict"), json!({ "epoch": -1, "voters": 3 })]);
    assert_eq!([&object["strict"], &object["warnings"]], [&Value::Null, &json!([])]);
}

#[test]
fn a_split_strict_cluster_shows_the_majority_and_warns_per_member() {
    let (mut majority, mut minority) =
        (strict_status(9, [true, true, false]), strict_status(9, [false, false, true]));
    (majority["read_only_partitions"], majority["foreign_members"]) = (4.into(), 1.into());
    (minority["unavailable_partitions"], minority["lost_partitions"]) = (8.into(), 2.into());
    let object = strict_json(&[majority.clone(), minority]);
    assert_eq!([&object["strict"], &object["settled"]], [&majority, &json!(false)]);
    let texts: Vec<&Value> = object["warnings"].as_array().unwrap().iter().map(|one| &one["text"]).collect();
    assert_eq!(
        texts,
        [
            "no voter majority reachable from: 10.0.0.1:2",
            "lost partitions (see violet-client recover) on: 10.0.0.1:2 (2)",
            "unavailable partitions on: 10.0.0.1:2 (8)",
            "read-only partitions on: 10.0.0.1:1 (4)",
            "members of another layout register seen by: 10.0.0.1:1 (1)",
            "unreachable voters: 0000000000000003",
        ]
    );
}

/// The cluster's figures after one member's histograms have grown by these samples, each in the bucket of its bit.
fn traffic_after(samples: &[(&str, usize, u64)], counters: Value) -> Value {
    let mut sheet = Sheet::default();
    let mut poll = |second, samples: &[(&str, usize, u64)], counters: &Value| {
        let change = |stats: &mut Value| {
            stats["ledger"] = json!({ "lost": {} });
            stats["counters"] = counters.clone();
            stats["latencies_log2_ns"] = json!({});
            for &(name, bit, count) in samples {
                stats["latencies_log2_ns"][name] = [vec![0; bit], vec![count]].concat().into();
            }
        };
        let cluster = sheet.add(at(second), address(1), vec![(listed(1, true), answer(0, change))]);
        sheet.health().to_json(&cluster)
    };
    poll(1, &[], &json!({ "records_evicted": 10 }));
    poll(3, samples, &counters)
}

#[test]
fn latency_counts_a_write_until_its_commit_and_a_remote_read_once() {
    let figures = |samples: &[(&str, usize, u64)]| {
        let json = traffic_after(samples, json!({}));
        ["latency_p50_ms", "latency_p99_ms", "commit_p99_ms"].map(|name| json[name].as_f64().map(f64::round))
    };
    assert_eq!(figures(&[("get", 14, 90), ("commit", 25, 10)]), [Some(0.0), Some(64.0), Some(67.0)]);
    assert_eq!(figures(&[("get", 14, 100), ("remote_read", 25, 100)]), [Some(50.0), Some(67.0), None]);
    assert_eq!(figures(&[("fsync", 25, 100)]), [None; 3]);
}

#[test]
fn the_hit_ratio_and_evictions_cover_the_time_between_two_polls() {
    let json = traffic_after(&[], json!({ "read_hits": 30, "read_misses": 10, "records_evicted": 50 }));
    assert_eq!((&json["hit_ratio"], &json["evictions_per_second"]), (&json!(0.75), &json!(20.0)));
    assert!(traffic_after(&[], json!({}))["hit_ratio"].is_null());
}

#[test]
fn a_full_cache_is_no_problem_and_mixed_modes_are_all_named() {
    let member = |when_full: &str| {
        json!({
            "mode": { "consistency": "available", "durability": "none", "when_full": when_full, "replicas": 1, "backups": 0 },
            "memory": { "live_bytes": 101, "capacity_bytes": 100 },
        })
    };
    let cache = health_json(&[member("evict")]);
    assert_eq!((&cache["warnings"], &cache["memory_live_bytes"]), (&json!([]), &json!(100)));
    let mixed = health_json(&[member("evict"), member("refuse")]);
    assert_eq!(mixed["warnings"][0]["text"], "memory nearly full: 10.0.0.1:2 (101 %)");
    assert_eq!(
        mixed["mode"],
        "available, 1 replica, memory only / cache (evicts when full), 1 replica, memory only"
    );
}

#[test]
fn a_saturated_listener_gets_a_note_and_no_warning() {
    for is_bottleneck in [false, true] {
        let (mut sheet, answer) =
            (Sheet::default(), answer(0, |stats| stats["listener_bottleneck"] = is_bottleneck.into()));
        sheet.add(at(1), address(1), [(listed(1, true), answer)].into());
        assert_eq!(
            sheet.health().tuning_note().is_some_and(|it| it.contains("worker-receive=on")),
            is_bottleneck
        );
        assert_eq!(sheet.health().warnings(), []);
    }
}

#[test]
fn slow_start_on_distant_links_gets_a_note_and_no_warning() {
    for applies in [false, true] {
        let mut sheet = Sheet::default();
        let answer = answer(0, |stats| stats["wan_slow_start"] = applies.into());
        sheet.add(at(1), address(1), [(listed(1, true), answer)].into());
        let note = sheet.health().slow_start_note();
        assert_eq!(note.is_some_and(|it| it.contains("net.ipv4.tcp_slow_start_after_idle=0")), applies);
        assert_eq!(sheet.health().warnings(), []);
    }
}

#[test]
fn each_refusal_of_items_has_its_own_remedy() {
    for (field, cause, name, remedy) in [
        ("no_majority", "no majority without 10.0.0.1:2", "no-majority", "use `violet-client leave`"),
        ("no_majority", "no answer from the seeds 10.0.0.1:2", "no-majority", "first start"),
        ("absent_members", "10.0.0.1:2", "items-absent", "counters can go back"),
    ] {
        let mut sheet = Sheet::default();
        let answer = answer(0, |stats| stats[field] = cause.into());
        sheet.add(at(1), address(1), [(listed(1, true), answer)].into());
        let [warning] = &sheet.health().warnings()[..] else { panic!("{cause}") };
        assert!(warning.name == name && warning.text.contains(cause), "{warning:?}");
        assert!(warning.remedy.contains(remedy), "{warning:?}");
        let warns = warning.remedy.contains("never for one that is only cut off");
        assert_eq!([warning.remedy.contains("forget"), warns], [!cause.contains("seeds"); 2]);
    }
}
