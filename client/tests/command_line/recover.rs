//! `recover` against mock nodes that speak the bulk protocol.

use std::sync::mpsc;
use std::thread;

use expect_test::{Expect, expect};
use violet_client::members::MemberId;
use violet_client::members::recovery::{Plan, Response, accepts_loss};

use super::{bulk, run};

const NO_QUORUM: &str = r#"{"strict":{"epoch":9,"quorum":false}}"#;
const QUORUM: &str = r#"{"strict":{"epoch":8,"quorum":true}}"#;

/// Starts a node that gives these responses and repeats the last; `None` closes the connection. The receiver gets each
/// request's flag.
fn node(stats: &'static str, responses: Vec<Option<Response>>) -> (String, mpsc::Receiver<bool>) {
    let ((server, listener), (flags, received)) = (bulk::open(), mpsc::channel());
    let address = server.address();
    thread::spawn(move || server.answer_value(&server.receive(), stats.as_bytes(), 0));
    thread::spawn(move || {
        for response in responses.iter().chain(responses.last().into_iter().cycle()) {
            bulk::serve(&listener, |request| {
                flags.send(accepts_loss(request)?).unwrap();
                let mut bytes = Vec::new();
                response.as_ref()?.encode(&mut bytes);
                Some(bytes)
            });
        }
    });
    (address.to_string(), received)
}

/// Also shows how many requests accepted the loss.
fn check(responses: &[Option<Response>], arguments: &[&str], expected: Expect) {
    let (server, flags) = node(NO_QUORUM, responses.to_vec());
    let shown = run(&server, &[&["--servers", "SERVER", "recover"], arguments].concat(), b"");
    expected.assert_eq(&format!("{shown}accepted: {}\n", flags.try_iter().filter(|flag| *flag).count()));
}

fn healthy() -> Option<Response> {
    Some(Response::Plan(Plan::default()))
}

/// A plan that gives up the members 1 to `members`.
fn loss(members: u64) -> Option<Response> {
    let member = |id| (MemberId(id), (id == 1).then(|| ([127, 0, 0, 2], 9).into()));
    Some(Response::Plan(Plan {
        replaces_voters: true,
        unreachable: (1..=members).map(member).collect(),
        rolled_back: (0..9).collect(),
        emptied: [40].into(),
    }))
}

fn not_now() -> Option<Response> {
    Some(Response::NotNow("a newer layout is being fetched".into()))
}

#[test]
fn without_the_flag_it_only_prints_the_plan() {
    check(
        &[not_now(), loss(2)],
        &[],
        expect![[r#"
        out: "a recovery through SERVER would give up:\n  unreachable members: 127.0.0.2:9 (0000000000000001), 0000000000000002\n  the voter majority: the reachable members replace it. Stop the unreachable members for good, or restart them only when they can reach this side. Writes that they accept or have accepted on their own are discarded\n  9 partitions (0, 1, 2, 3, 4, 5, 6, 7, …): rolled back to an earlier copy. The latest acknowledged writes may be missing, and deleted keys may return\n  1 partition (40): emptied. Their keys are lost\n"
        err: "violet-client: SERVER: a newer layout is being fetched; retrying for up to 30 s\nviolet-client: nothing was changed; if no missing member can be restarted, repeat with --accept-loss\n"
        exit: 4
        accepted: 0
    "#]],
    );
    check(
        &[loss(2)],
        &["--json"],
        expect![[r#"
        out: "{\"emptied\":[40],\"error\":\"nothing was changed; if no missing member can be restarted, repeat with --accept-loss\",\"outcome\":\"refused\",\"recovery\":\"needed\",\"replaces_voters\":true,\"rolled_back\":[0,1,2,3,4,5,6,7,8],\"server\":\"SERVER\",\"unreachable\":[{\"address\":\"127.0.0.2:9\",\"id\":\"0000000000000001\"},{\"address\":null,\"id\":\"0000000000000002\"}]}\n"
        err: ""
        exit: 4
        accepted: 0
    "#]],
    );
}

#[test]
fn nothing_is_given_up_if_nothing_needs_recovery() {
    check(
        &[healthy()],
        &["--accept-loss"],
        expect![[r#"
        out: "SERVER finds nothing to recover\n"
        err: ""
        exit: 0
        accepted: 0
    "#]],
    );
    check(
        &[loss(1), healthy()],
        &["--accept-loss", "--json"],
        expect![[r#"
        out: "{\"emptied\":[],\"outcome\":\"success\",\"recovery\":\"not needed\",\"replaces_voters\":false,\"rolled_back\":[],\"server\":\"SERVER\",\"unreachable\":[]}\n"
        err: ""
        exit: 0
        accepted: 1
    "#]],
    );
}

#[test]
fn it_repeats_the_request_and_waits_for_an_empty_plan() {
    let responses = [loss(1), not_now(), loss(1), loss(1), None, healthy()];
    check(
        &responses,
        &["--accept-loss", "--json"],
        expect![[r#"
        out: "{\"emptied\":[40],\"outcome\":\"success\",\"recovery\":\"complete\",\"replaces_voters\":true,\"rolled_back\":[0,1,2,3,4,5,6,7,8],\"server\":\"SERVER\",\"unreachable\":[{\"address\":\"127.0.0.2:9\",\"id\":\"0000000000000001\"}]}\n"
        err: ""
        exit: 0
        accepted: 2
    "#]],
    );
}

#[test]
fn a_further_unreachable_member_is_not_given_up() {
    check(
        &[loss(1), not_now(), loss(2)],
        &["--accept-loss", "--wait-seconds", "2"],
        expect![[r#"
        out: ""
        err: "violet-client: recovering through SERVER; waiting for up to 2 s\nviolet-client: the recovery is incomplete after 2 s: further members became unreachable; run recover again\n"
        exit: 3
        accepted: 1
    "#]],
    );
}

#[test]
fn a_request_without_a_response_counts_as_accepted() {
    check(
        &[loss(1), None, healthy()],
        &["--accept-loss", "--json"],
        expect![[r#"
        out: "{\"emptied\":[40],\"outcome\":\"success\",\"recovery\":\"complete\",\"replaces_voters\":true,\"rolled_back\":[0,1,2,3,4,5,6,7,8],\"server\":\"SERVER\",\"unreachable\":[{\"address\":\"127.0.0.2:9\",\"id\":\"0000000000000001\"}]}\n"
        err: ""
        exit: 0
        accepted: 1
    "#]],
    );
}

#[test]
fn nodes_that_cannot_recover_say_why() {
    check(
        &[Some(Response::NotStrict)],
        &["--accept-loss"],
        expect![[r#"
        out: ""
        err: "violet-client: SERVER does not run with consistency=strict; in the default mode, use forget for dead members\n"
        exit: 4
        accepted: 0
    "#]],
    );
    check(
        &[None],
        &[],
        expect![[r#"
        out: ""
        err: "violet-client: SERVER: connection reset; check `top` and retry\n"
        exit: 3
        accepted: 0
    "#]],
    );
    check(
        &[not_now()],
        &["--wait-seconds", "0"],
        expect![[r#"
        out: ""
        err: "violet-client: SERVER: a newer layout is being fetched\n"
        exit: 3
        accepted: 0
    "#]],
    );
}

#[test]
fn a_node_with_a_quorum_is_preferred() {
    let ((minority, asked), (majority, _flags)) =
        (node(NO_QUORUM, vec![loss(2)]), node(QUORUM, vec![healthy()]));
    let shown =
        run(&majority, &["--servers", &format!("{minority},{majority}"), "recover", "--accept-loss"], b"");
    assert!(shown.contains("SERVER finds nothing to recover") && asked.try_recv().is_err(), "{shown}");
}
