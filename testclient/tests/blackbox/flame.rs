//! The `flame` command's own manners; what it measures is not for a test.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::{said, testclient};

fn ends_with(arguments: &str, code: i32, expected: &str) {
    let output = testclient(arguments);
    let said = said(&output);
    assert_eq!(output.status.code(), Some(code), "{arguments}: {said}");
    assert!(said.contains(expected), "{arguments}: {said}");
    if code == 2 {
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stderr.lines().count(), 1, "{arguments}: {stderr}");
    }
}

/// A folder for one test, removed with it.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("violet-flame-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    /// A profile of the given stacks, in which a request takes `us` microseconds.
    fn profile(&self, name: &str, rate: u32, us: f64, stacks: &str) {
        let folder = self.0.join(name);
        fs::create_dir_all(&folder).unwrap();
        let meta = format!(
            r#"{{"name": "{name}", "config": null, "commit": "c", "settings": ["x=y"],
            "load": {{"nodes": 3, "entry": "first", "rate_offered": {rate}, "sockets": 1, "keys": 1, "value_bytes": 1,
                      "gets_percent": 50, "warm_up_seconds": 1, "seconds": 1, "rounds": 1}},
            "result": {{"rate_reached": {rate}, "offered_was_reached": true, "cpu_us_per_request": {us}, "cpu_us_rounds": [{us}], "p50_ms": 1,
                        "p99_ms": 2, "p999_ms": 3, "max_ms": 4, "generator_late_p99_ms": 0.1, "lost": 0, "refused": 0}},
            "sampling": {{"sampler": "perf", "note": null, "hz": 99, "samples": 10, "unknown_share": 0, "groups": []}},
            "machine": {{"processor": "p", "cores": 2, "kernel": "k", "load_average_before": 0.5}}}}"#
        );
        fs::write(folder.join("meta.json"), meta).unwrap();
        fs::write(folder.join("stacks.folded"), stacks).unwrap();
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.join(file)).unwrap()
    }

    fn edit_meta(&self, name: &str, edit: impl FnOnce(&mut Value)) {
        let file = format!("{name}/meta.json");
        let mut meta = serde_json::from_str(&self.read(&file)).unwrap();
        edit(&mut meta);
        fs::write(self.0.join(file), meta.to_string()).unwrap();
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // What is left in a directory for temporary files does no harm.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn episodes_are_listed() {
    ends_with("flame list", 0, "replication-per-request");
}

#[test]
fn wrong_usage_is_one_line_and_exit_code_2() {
    ends_with("flame take --violet /bin/false", 2, "specify either --episode or --config");
    ends_with("flame take --violet /bin/false --episode 1 --config batch-1", 2, "specify either");
    ends_with("flame take --violet /bin/false --episode 99", 2, "unknown episode '99'; use one of ");
    ends_with("flame take --violet /bin/false --config fast", 2, "unknown configuration 'fast'; use one of ");
    ends_with("flame take --violet /bin/false --config batch-1 --name ../x", 2, "must be a directory name");
    let folder = Folder::new("wrong");
    let take = |violet: &str, expected: &str| {
        let dir = folder.0.display();
        ends_with(&format!("flame take --violet {violet} --config batch-1 --dir {dir}"), 2, expected);
    };
    take("/no/violet", "cannot start /no/violet");
    take("/bin/false", "exited unexpectedly (exit status: 1): no log output");
    ends_with("flame diff --before /no/a --after /no/b", 2, "cannot read /no/a/meta.json");
    ends_with("flame index --out /no/folder", 2, "/no/folder: no episodes found");
}

#[test]
fn profiles_that_cannot_be_compared_are_refused_with_the_reason() {
    let folder = Folder::new("refused");
    folder.profile("a", 100, 20.0, "v-listener;x 10\n");
    folder.profile("broken", 100, 20.0, "v-listener;x ten\n");
    folder.profile("other", 200, 20.0, "v-listener;x 10\n");
    let diff = |after: &str, expected: &str| {
        let out = folder.0.display();
        ends_with(&format!("flame diff --out {out} --before a --after {after}"), 2, expected);
    };
    diff("broken", "stacks.folded: line 1 is not a stack followed by a count");
    diff("other", "a and other were taken under different loads, so they cannot be compared");
    fs::write(folder.0.join("other/meta.json"), "{}").unwrap();
    diff("other", "meta.json: missing field");
}

#[test]
fn the_index_says_first_what_came_of_the_episodes() {
    let folder = Folder::new("index");
    for (name, us) in [
        ("01-reply-sockets-before", 20.0),
        ("01-reply-sockets-after", 20.0),
        ("02-replication-sockets-before", 20.0),
        ("02-replication-sockets-after", 8.0),
    ] {
        folder.profile(name, 100, us, "v-listener;x 10\n");
    }
    ends_with(&format!("flame index --out {}", folder.0.display()), 0, "index.html");
    let page = fs::read_to_string(folder.0.join("index.html")).unwrap();
    let at = |text: &str| page.find(text).unwrap_or_else(|| panic!("{text}: {page}"));
    let verdict = "CPU time per request in 2 episodes: 1 took less (replication-sockets -60 %), 0 took more, \
                   1 made no clear difference.";
    assert!(at(verdict) < at("<table").min(at("<img")));
    assert!(at("#replication-sockets") < at("<strong>60 % less"));
    assert!(at("<strong>60 % less") < at("#reply-sockets"), "the gain comes first");
    assert!(at("#reply-sockets") < at("within noise</span>"));
    for link in page.split("href=\"").skip(1).filter_map(|rest| rest.split('"').next()) {
        assert!(
            link.starts_with('#') || folder.0.join(link).is_file(),
            "{link} is drawn from the recordings"
        );
    }
    assert!(at("<meta name=\"viewport\"") < at("prefers-color-scheme: dark"));
}

#[test]
fn the_index_turns_an_old_recording_of_episode_3_around_and_survives_an_unusable_episode() {
    let folder = Folder::new("reversed");
    for (side, config, us) in [("before", "forwarding-shared-all", 10), ("after", "forwarding-own", 20)] {
        let name = format!("03-forwarding-sockets-{side}");
        folder.profile(&name, 100, us.into(), "t;x 10\n");
        folder.edit_meta(&name, |meta| meta["config"] = config.into());
        folder.profile(&format!("04-reply-lock-{side}"), us, 1.0, "t;x 10\n");
    }
    ends_with(&format!("flame index --out {}", folder.0.display()), 0, "warning: episode 4: ");
    let page = folder.read("index.html");
    assert!(page.contains("(forwarding-sockets -50 %)") && page.contains("1 cannot be compared"), "{page}");
}

#[test]
fn only_rounds_of_the_same_run_are_compared_in_pairs() {
    let folder = Folder::new("paired");
    for (name, run, factor) in [("a", "1", 1.0), ("b", "1", 0.8), ("c", "2", 0.8)] {
        let cpu_us = [10.0, 12.0, 15.0, 20.0, 22.0, 25.0].map(|us| us * factor);
        let rates = cpu_us.map(|us| 60_000.0 / us);
        folder.profile(name, 100, cpu_us[3], "t;x 10\n");
        folder.edit_meta(name, |meta| {
            let throughput = json!({"cell": "S16", "nodes": 15, "settings": [], "rates": rates});
            meta["paired"] = json!({"run": run, "cpu_us": cpu_us, "throughput": throughput});
            meta["result"]["cpu_us_rounds"] = json!(cpu_us);
        });
    }
    let diff = |after| format!("flame diff --out {} --before a --after {after}", folder.0.display());
    ends_with(&diff("b"), 0, "20.0 to 16.0 us, -20.0 %, beyond noise.");
    ends_with(&diff("b"), 0, "S16 on 15 nodes: 4,000 to 5,000 requests/s, +25.0 %, beyond noise.");
    folder.edit_meta("c", |meta| meta["load"]["rounds"] = 5.into());
    ends_with(&diff("c"), 0, "-20.0 %, within noise.");
    folder.edit_meta("b", |meta| meta["result"]["offered_was_reached"] = false.into());
    ends_with(&diff("b"), 0, "not comparable, because b was overloaded");
}

#[test]
fn differential_graphs_share_a_scale_and_colour_by_inclusive_time() {
    let folder = Folder::new("colours");
    folder.profile("a", 100, 20.0, "v-worker-1;caller;<gone>_[k] 1500\nv-worker-1;same 500\n");
    folder.profile("b", 100, 10.0, "v-worker-2;extra 500\nv-worker-2;same 500\n");
    ends_with(&format!("flame diff --out {} --before a --after b", folder.0.display()), 0, "");
    let [before, after] =
        ["after-to-before", "before-to-after"].map(|name| folder.read(&format!("a-to-b/{name}.svg")));
    for (svg, title, colour) in [
        (&before, "caller (15.00 to 0.00 us per request: less)", "70,145,255"),
        (&before, "&lt;gone&gt; [k] (15.00 to 0.00 us per request: less)", "70,145,255"),
        (&after, "v-worker (20.00 to 10.00 us per request: less)", "130,181,255"),
        (&after, "same (5.00 to 5.00 us per request: noise)", "222,222,222"),
        (&after, "extra (0.00 to 5.00 us per request: more)", "255,100,85"),
    ] {
        let frame = svg.split("<title>").find(|frame| frame.starts_with(title)).expect(title);
        assert!(frame.contains(colour), "{frame}");
    }
    for (svg, width) in [(before, 1_180), (after, 590)] {
        assert!(svg.contains("viewBox=\"0 0 1200 ") && svg.contains(&format!("x=\"10\" width=\"{width}\"")));
    }
}

#[test]
fn work_that_moves_to_another_thread_has_the_colour_of_its_function() {
    let folder = Folder::new("moved");
    folder.profile("a", 100, 10.0, "v-listener;send 5000\nv-listener;handle 5000\n");
    folder.profile("b", 100, 10.0, "v-worker-1;send 3000\nv-worker-1;handle 5000\nv-worker-1;take 2000\n");
    ends_with(&format!("flame diff --out {} --before a --after b", folder.0.display()), 0, "");
    let svg = folder.read("a-to-b/before-to-after.svg");
    for title in [
        "send (5.00 to 3.00 us per request with all its callers: less)",
        "handle (5.00 to 5.00 us per request with all its callers: noise)",
        "take (0.00 to 2.00 us per request: more)",
    ] {
        assert!(svg.contains(title), "{title}");
    }
}

#[test]
fn frames_without_symbols_get_a_warning() {
    const WARNING: &str = "Missing symbols: 100 % of the samples have unnamed frames, such as [violet].";
    let folder = Folder::new("symbols");
    let (out, before) = (folder.0.display(), "01-reply-sockets-before");
    folder.profile(before, 100, 20.0, "t;[violet];sendmmsg 900\n");
    folder.profile("01-reply-sockets-after", 100, 20.0, "t;x;sendmmsg 900\n");
    ends_with(&format!("flame index --out {out}"), 0, "");
    assert_eq!(folder.read("index.html").matches(WARNING).count(), 1);
    for file in ["stacks.folded", "flame.svg"] {
        let path = format!("{out}/{before}/{file}");
        ends_with(
            &format!("flame diff --out {out} --before {path} --after {path}"),
            0,
            &format!("warning: {path}: {WARNING}"),
        );
    }
}

#[test]
fn a_comparison_is_in_shares_and_in_time_per_request() {
    let folder = Folder::new("diff");
    folder.profile(
        "a",
        100,
        20.0,
        "v-worker-1;server::Runner::run_batch;socket 600\nv-worker-1;x;sendmmsg 400\n",
    );
    folder.profile("b", 100, 8.0, "v-worker-1;x;sendmmsg 500\n");
    let out = folder.0.display();
    let output = testclient(&format!("flame diff --out {out} --before a --after b"));
    let said = said(&output);
    assert_eq!(output.status.code(), Some(0), "{said}");
    let row = |start: &str| {
        let line =
            said.lines().find(|line| line.starts_with(start)).unwrap_or_else(|| panic!("{start}: {said}"));
        line.split('|').map(str::trim).filter(|cell| !cell.is_empty()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(row("| socket set-up "), "socket set-up 60.0 0.0 -60.0 12.00 0.00 -12.00 less");
    // Its share has more than doubled, and yet it costs the same.
    assert_eq!(row("| send "), "send 40.0 100.0 +60.0 8.00 8.00 +0.00 noise");
    assert_eq!(row("| `socket` "), "`socket` 60.0 0.0 -60.0 12.00 0.00 -12.00 less");
    assert!(said.contains("-60.0 %. One round cannot show the variation"), "{said}");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        stderr.contains("warning: a: Too few samples: 10 of the 200 needed. Sample for longer"),
        "{stderr}"
    );
    for file in ["table.md", "before-to-after.svg", "after-to-before.svg"] {
        let text = fs::read_to_string(folder.0.join("a-to-b").join(file)).unwrap();
        assert!(text.contains("socket") || file.starts_with("before"), "{file}");
    }
}

#[test]
fn files_of_violet_profile_are_compared_by_time_if_both_have_costs_and_otherwise_by_share() {
    let folder = Folder::new("files");
    let out = folder.0.display();
    for (name, us) in [("a", 20), ("b", 10)] {
        fs::write(folder.0.join(name), "t;sendmmsg 900\n").unwrap();
        let costs = format!(
            r#"{{"profile_bytes": 15, "nodes": 3, "requests_per_second": 9, "cpu_us_per_request": {us}}}"#
        );
        fs::write(folder.0.join(format!("{name}.costs.json")), costs).unwrap();
    }
    let diff = format!("flame diff --out {out} --before {out}/a --after {out}/b");
    ends_with(&diff, 0, "CPU time per request: 20.0 to 10.0 us, -50.0 %.");
    for (text, code, expected) in [
        ("t;overwritten 900\n", 0, "Only shares are compared"),
        ("t;x 0\n", 2, "/b: the profile has no samples"),
        ("<svg><title>", 2, "/b: not a complete flame graph"),
        ("hello", 2, "/b: line 1 is not a stack"),
    ] {
        fs::write(folder.0.join("b"), text).unwrap();
        ends_with(&diff, code, expected);
    }
}

#[test]
fn names_of_files_and_frames_stay_text() {
    let folder = Folder::new("names");
    let (out, name) = (folder.0.display(), "<b>\u{1}*x*");
    fs::write(folder.0.join(name), "t;a|`\u{1}\u{ffff}b 900\n").unwrap();
    fs::write(folder.0.join("b"), "t;c 900\n").unwrap();
    ends_with(&format!("flame diff --out {out} --before {out}/{name} --after {out}/b"), 0, "");
    let [table, svg] =
        ["table.md", "after-to-before.svg"].map(|it| folder.read(&format!("{name}-to-b/{it}")));
    assert!(table.contains(r"/&lt;b&gt; \*x\* to ") && table.contains(r"| `` a\|`"), "{table}");
    assert!(!svg.contains(['\u{1}', '\u{ffff}']), "{svg}");
    assert!(svg.contains("b (100.00 to 0.00 % of the samples"), "{svg}");
}

#[test]
fn profiles_above_a_limit_are_refused() {
    let folder = Folder::new("limits");
    let out = folder.0.display();
    let diff = |name: &str, code, expected| {
        ends_with(
            &format!("flame diff --out {out} --before {out}/{name} --after {out}/{name}"),
            code,
            expected,
        );
    };
    for (frames, code, expected) in [(1_024, 0, ""), (1_025, 2, "a stack exceeds the limit of 1024 frames")] {
        let stack = Vec::from_iter((0..frames).map(|frame| format!("f{}", frame % 2))).join(";");
        fs::write(folder.0.join("deep"), format!("{stack} 900\n")).unwrap();
        diff("deep", code, expected);
        let frame = |y| format!(r#"<title>f{} (9)</title><rect y="{y}" fg:x="0" fg:w="9"/>"#, y % 2);
        let graph = format!("<svg>{}</svg>", String::from_iter((0..=frames).map(frame)));
        fs::write(folder.0.join("deep.svg"), graph).unwrap();
        diff("deep.svg", code, expected);
    }
    let grow = |name, bytes| fs::File::create(folder.0.join(name)).unwrap().set_len(bytes).unwrap();
    grow("large", (64 << 20) + 1);
    diff("large", 2, "exceeds the size limit of 64 MiB");
    folder.profile("taken", 100, 20.0, "t;x 10\n");
    fs::write(folder.0.join("small"), "t;x 10\n").unwrap();
    for (profile, metadata) in [("taken", "taken/meta.json"), ("small", "small.costs.json")] {
        grow(metadata, (1 << 20) + 1);
        diff(profile, 2, "exceeds the size limit of 1 MiB");
    }
}
