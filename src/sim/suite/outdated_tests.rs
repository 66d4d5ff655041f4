//! A node that has missed collected tombstones stays out, unless pruning can find the deleted keys.

use violet_sim::runs::script::play;

const FORGOTTEN: &str = "its member was forgotten";
const TOO_LONG: &str = "away for over 168 times hint-keep-s";
const NO_RECEIPTS: &str = "has no receipts";

/// Three of six nodes are forgotten, so they had all replicas of some keys. Those keys are written again and deleted.
fn three_forgotten(stop: &str) -> String {
    format!(
        "nodes 6 data=yes geometry=small durability=sync hint-keep-s=10\nputs 100 via n0\nrun 5s\n{stop} n3-n5\nrun 30s\n\
         forget n3 via n0\nforget n4 via n0\nforget n5 via n0\nrun 5s\nputs 100=new via n0\nremoves 100 via n0\nrun 60s\n"
    )
}

/// n2 misses deletes, and is away for so many seconds. Retained tombstones last 1,680 s.
fn away(settings: &str, stop: &str, seconds: u64) -> String {
    format!(
        "nodes 3 geometry=small hint-keep-s=10 {settings}\nputs 100 via n0\n{stop}\nrun 5s\nremoves 100 via n0\nrun {seconds}s\n"
    )
}

/// Plays a script, and then checks which cause `node` has logged, and that no deleted key is back.
#[track_caller]
fn check(script: &str, node: &str, cause: Option<&str>) -> String {
    let played =
        play(&format!("{script}\nrun 20s\nsaid {node}\ngets 100 via n0\nready {node} within 1s")).unwrap();
    let (_, end) = played.rsplit_once(&format!("said {node}")).unwrap();
    assert!(end.contains("gets 100 via n0\n  0 of 100"), "{played}");
    assert_eq!(end.contains("exited: this node has missed deletes"), cause.is_some(), "{played}");
    assert_eq!(end.ends_with("within 1s\n"), cause.is_none(), "{played}");
    if let Some(cause) = cause {
        let parts = [cause, "loses the writes that only it has", "merge-clusters=on"];
        assert!(parts.iter().all(|part| end.contains(part)), "{played}");
    }
    played
}

#[test]
fn forgotten_members_stay_out_and_stay_forgotten() {
    let again =
        "start n3-n5\nrun 20s\nsaid n3\nterminate n0\nstart n0\nrun 5s\nstart n3-n5\nrun 20s\nroster n0-n2";
    let played = check(&(three_forgotten("terminate") + again), "n3", Some(FORGOTTEN));
    assert!(played.contains("roster n0-n2\n  n0 n1 n2\n"), "{played}");
}

#[test]
fn a_forgotten_member_that_was_paused_stays_out_also_after_a_restart() {
    let resumed = three_forgotten("pause") + "resume n3-n5";
    check(&resumed, "n3", Some(FORGOTTEN));
    let restarts = "\nrun 20s\nsaid n3\ncrash n0-n2\nstart n0-n2\nrun 20s\nstart n3";
    check(&(resumed + restarts), "n3", Some(FORGOTTEN));
}

#[test]
fn writes_in_flight_at_a_long_pause_bring_no_deleted_key_back() {
    for settings in ["data=yes", "data=yes durability=sync", ""] {
        let paused = away(settings, "pause n2\nrun 10s", 1);
        check(&format!("{paused}forget n2 via n0\nrun 30s\nresume n2"), "n2", Some(FORGOTTEN));
        check(&format!("{paused}run 100s\nresume n2"), "n2", None);
    }
}

#[test]
fn a_refused_member_holds_up_no_restart() {
    let refused = away("data=yes", "pause n2\nrun 10s", 1) + "forget n2 via n0\nrun 30s\nresume n2\nrun 5s\n";
    let restarts = "terminate n0\nstart n0\nrun 10s\nterminate n1\nstart n1";
    check(&(refused + restarts), "n1", None);
}

#[test]
fn a_member_that_starts_before_the_others_exits_when_it_meets_them() {
    let settings = "data=yes replicas=1 await-members-s=2";
    let forgotten = away(settings, "terminate n2\nrun 10s\nforget n2 via n0\nrun 5s\nputs 100 via n0", 30);
    let late = away(settings, "terminate n2\nrun 30s\nputs 100 via n0", 1_700);
    for (before, cause) in [(forgotten, FORGOTTEN), (late, TOO_LONG)] {
        let starts = "terminate n0-n1\nstart n2\nrun 7s\nstart n0\nrun 6s\nstart n1\nrun 30s";
        let played = play(&format!("{before}{starts}\nsaid n2\ncopies 100")).unwrap();
        let (_, end) = played.rsplit_once("said n2").unwrap();
        assert!(end.contains(cause) && end.ends_with("100 keys on 0 nodes\n"), "{played}");
    }
}

#[test]
fn a_minority_without_logs_keeps_its_writes() {
    let script = away("", "run 5s\npartition n0 n1|n2\nrun 20s\nput k=apart via n2", 1_700)
        + "heal\nrun 20s\nget k via n0";
    let played = check(&script, "n2", None);
    assert!(played.contains("get k via n0\n  apart\n"), "{played}");
}

#[test]
fn a_forgotten_member_joins_promptly_or_empty_or_on_request() {
    let forgotten = away("data=yes", "terminate n2", 1) + "forget n2 via n0\n";
    check(&format!("{forgotten}run 1s\nstart n2"), "n2", None);
    let refused = format!("{forgotten}run 30s\nstart n2");
    check(&refused, "n2", Some(FORGOTTEN));
    for remedy in ["disk n2 dies", "configure n2 merge-clusters=on"] {
        check(&format!("{refused}\nrun 5s\nsaid n2\n{remedy}\nstart n2"), "n2", None);
    }
}

#[test]
fn an_absence_beyond_the_retained_tombstones_keeps_a_node_out() {
    for (settings, stop, back) in [
        ("data=yes", "terminate n2", "start n2\nrun 5s\nsaid n2\nstart n2"),
        ("data=yes", "partition n0 n1|n2", "heal\nrun 20s\nsaid n2\nstart n2"),
        ("", "pause n2", "resume n2"),
    ] {
        check(&(away(settings, stop, 1_700) + back), "n2", Some(TOO_LONG));
    }
    check(&(away("data=yes", "terminate n2", 1_600) + "start n2"), "n2", None);
}

#[test]
fn a_directory_without_receipts_stays_out_only_if_it_has_missed_collected_tombstones() {
    for (seconds, cause) in [(1, None), (300, Some(NO_RECEIPTS))] {
        check(&(away("data=yes without=receipts", "terminate n2", seconds) + "start n2"), "n2", cause);
    }
}

#[test]
fn a_cluster_that_was_off_for_long_opens_whole_and_restarts_without_a_member() {
    for without in ["nothing", "receipts"] {
        let script = format!(
            "nodes 3 data=yes geometry=small hint-keep-s=10 await-members-s=2 without={without}\nputs 100 via n0\nrun 1s\n\
             terminate n0-n2\nrun 1700s\nwithout n0 nothing\nwithout n1 nothing\nstart n0-n1\nrun 20s\n\
             gets 100 via n0\nremoves 100 via n0\nmc n0 set brief 0 1 1; x\nrun 100s\nterminate n1\nstart n1"
        );
        let played = check(&script, "n1", None);
        assert!(played.contains("gets 100 via n0\n  100 of 100"), "{played}");
    }
}

#[test]
fn the_survivor_of_a_long_outage_is_not_the_one_that_stays_out() {
    let played = check(&(away("data=yes", "terminate n1-n2", 1_700) + "start n1-n2\nverify"), "n0", None);
    assert_eq!(played.matches("stayed out, and was emptied").count(), 2, "{played}");
}

#[test]
fn a_salvaged_log_heals_without_receipts() {
    let script = "nodes 3 data=yes durability=sync hint-keep-s=10 geometry=small without=receipts\nputs 20 via n0\n\
                  put doomed=value via n0\nput missed=value via n0\nremove doomed via n0\nrun 60s\nstop n0\n\
                  remove missed via n1\ndamage n0 garble at doomed\ndamage n0 garble at doomed\nrun 300s\nstart n0\nrest\n\
                  get doomed via n0\nget missed via n0\ncopies 20";
    let played = play(script).unwrap();
    let end = "rest\nget doomed via n0\n  no such key\nget missed via n0\n  no such key\ncopies 20\n  20 keys on 3 nodes\n";
    assert!(played.ends_with(end), "{played}");
}
