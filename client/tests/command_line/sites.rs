//! `--site`.

use expect_test::expect;
use violet_client::wire::Status;

use super::run;
use crate::scripted::{Script, Server};

#[test]
fn a_command_stays_in_its_site_which_must_be_listed() {
    let (far, near) = (Server::open(), Server::open());
    let list = format!("{}/sites-{}.txt", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    std::fs::write(&list, format!("{} eu\n{} us\n", far.address(), near.address())).unwrap();
    // Retries of a slow test would also reach the other site.
    let put =
        |site| run(&list, &["-s", "SERVER", "--site", site, "--no-second-server", "put", "k", "v"], b"");
    let script = Script::play(move || {
        let mut ids = std::collections::BTreeSet::new();
        while ids.len() < 8 {
            let request = near.receive();
            ids.insert(request.id());
            near.answer(&request, Status::Success);
        }
    });
    assert!((0..8).all(|_| put("us").ends_with("exit: 0\n")));
    script.end();
    expect![[r#"
        out: ""
        err: "violet-client: unknown site \"asia\"; the server list has eu, us\n"
        exit: 2
    "#]]
    .assert_eq(&put("asia"));
    assert!(far.receive_soon().is_none());
    std::fs::remove_file(list).unwrap();
}
