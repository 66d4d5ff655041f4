//! What a compiler does not check: who imports whom, where `unsafe` may be, and what no core file
//! touches.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Which top-level module of `src/` may import which. A new edge needs a reason in its commit.
const MAY_IMPORT: &[(&str, &[&str])] = &[
    ("clock", &["ids", "time"]),
    ("limits", &[]),
    ("descriptors", &[]),
    ("config", &["events", "ids"]),
    ("events", &[]),
    ("ids", &[]),
    ("metrics", &[]),
    ("outbox", &["events", "ids", "metrics", "storage", "time"]),
    ("peer", &["ids", "time"]),
    ("inject", &[]),
    ("time", &[]),
    ("cluster", &["clock", "config", "ids", "metrics", "outbox", "peer", "time"]),
    ("log", &["ids", "inject", "time"]),
    ("storage", &["ids", "log", "time"]),
    ("backup", &["inject", "log", "time"]),
    (
        "replica",
        &[
            "clock", "cluster", "ids", "inject", "limits", "log", "metrics", "outbox", "peer", "storage",
            "time",
        ],
    ),
    (
        "requests",
        &[
            "clock", "cluster", "config", "events", "ids", "inject", "metrics", "outbox", "peer", "replica",
            "storage", "time", "backup", "log",
        ],
    ),
    (
        "node",
        &[
            "backup", "clock", "cluster", "config", "events", "requests", "ids", "log", "metrics", "outbox",
            "peer", "replica", "storage", "time",
        ],
    ),
    (
        "control",
        &[
            "cluster", "config", "events", "ids", "inject", "metrics", "node", "outbox", "peer", "replica",
            "time",
        ],
    ),
    ("memcached", &["cluster", "config", "metrics", "node", "outbox", "replica", "requests", "time"]),
    ("sim", &["*"]),
    (
        "server",
        &[
            "backup",
            "config",
            "control",
            "descriptors",
            "events",
            "ids",
            "log",
            "memcached",
            "metrics",
            "node",
            "outbox",
            "peer",
            "time",
        ],
    ),
    ("admin", &["descriptors", "metrics", "node", "requests"]),
    ("local_cluster", &["config"]),
    // Items of `main.rs`.
    ("cli", &["Failure", "command_line"]),
];

/// The top-level modules of the other packages, from below: each may import those of the lines above it. Those that stand on
/// one line import each other in a circle. Such a line may be parted, and no module may be added to it.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "client/src",
        &[
            "wire",
            "ids",
            "cookies",
            "exchange",
            "placement",
            "members",
            "results",
            "routing",
            "udp",
            "servers",
            "pipeline",
            "asynchronous",
            "blocking zero_hop",
            "many",
            "extensions",
            "items",
            "overview",
            "dump_line",
            "report",
            "plain_or_item",
            "many_keys",
            "interrupt",
            "dump",
            "replicas",
            "activate",
            "leave",
            "forget",
            "recover",
            "watch",
            "top",
            "args",
            "item_commands",
        ],
    ),
    (
        "planetlab/link/src",
        &[
            "error",
            "rng",
            "units",
            "settings",
            "roster",
            "sites",
            "presets",
            "link network rules",
            "control",
            "scenario",
        ],
    ),
    (
        "planetlab/world/src",
        &[
            "account control packet pcap process system unsupported",
            "link made oversize",
            "machines namespaces",
            "router",
            "session",
        ],
    ),
    (
        "planetlab/src",
        &[
            "print",
            "when",
            "inventory",
            "remote",
            "emulate",
            "probe",
            "campaign report",
            "select",
            "deploy",
            "nodes",
            "logs",
            "undeploy",
            "proxy",
            "trial",
        ],
    ),
    (
        "testclient/results/src",
        &[
            "terminal escape table cell",
            "page",
            "packed result",
            "words",
            "spread statistics",
            "fake",
            "reach",
            "result_file",
            "findings reports",
        ],
    ),
    (
        "testclient/measure/src",
        &[
            "values",
            "sockets",
            "raw_datagram",
            "interrupt",
            "tally",
            "machine",
            "report",
            "names",
            "access wiping",
            "routes",
            "load workload",
            "batch",
            "calm grid",
            "search pace",
            "bench",
        ],
    ),
    (
        "testclient/src",
        &[
            "settings",
            "host",
            "alive watch",
            "live",
            "cluster",
            "judge",
            "servers",
            "stages",
            "cluster_bench cores_bench",
            "goals_bench",
            "endure",
            "flame",
            "check_command",
            "load_command",
            "grid_command",
            "orders",
            "agents",
            "plan",
            "command_line",
        ],
    ),
];

/// Modules that nobody imports but the binary (and test code).
const TOP: &[&str] = &["server", "admin", "sim", "local_cluster"];

/// What only the shell around the core may touch.
const IMPURE: &[&str] = &[
    "std::net::UdpSocket",
    "std::time::Instant",
    "SystemTime",
    "Instant::now",
    "std::thread",
    "std::fs",
    "std::env",
    "rand::rng(",
    "OsRng",
    "SysRng",
    "HashMap::new()",
    "HashSet::new()",
    "eprintln!",
];

/// These run independent simulations or stress tests in parallel.
const THREADED: [&str; 3] = ["sim/many.rs", "ram/tests/threads.rs", "reply_cache/tests.rs"];

/// The shell.
const SHELL: &[&str] = &["server", "admin", "descriptors", "local_cluster", "cli", "main"];

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).expect("the folder is there") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// Every file of `src/` with its top-level module and its code without comments and test modules.
fn sources() -> Vec<(PathBuf, String, String)> {
    sources_in("src")
}

fn sources_in(folder: &str) -> Vec<(PathBuf, String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let module_of = |path: &Path| {
        let first = path.strip_prefix(&root).expect("inside").components().next().expect("a file");
        first.as_os_str().to_string_lossy().trim_end_matches(".rs").to_owned()
    };
    let code_of = |path: &Path| {
        let text = fs::read_to_string(path).expect("readable");
        let code = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned();
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        lines.collect::<Vec<_>>().join("\n")
    };
    rust_files(&root).into_iter().map(|path| (path.clone(), module_of(&path), code_of(&path))).collect()
}

/// Modules named after `crate::`, grouped imports included.
fn imports(code: &str) -> Vec<String> {
    let name = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let after = code.split("crate::").skip(1);
    after
        .flat_map(|rest| match rest.strip_prefix('{') {
            Some(group) => {
                group.split('}').next().unwrap_or_default().split(',').map(|one| name(one.trim())).collect()
            }
            None => vec![name(rest)],
        })
        .filter(|module| !module.is_empty())
        .collect()
}

#[test]
fn imports_point_downward() {
    let may: BTreeMap<&str, &[&str]> = MAY_IMPORT.iter().copied().collect();
    let mut wrong = Vec::new();
    for (path, module, code) in sources() {
        if module == "main" || module == "lib" {
            continue;
        }
        let allowed = may.get(module.as_str()).unwrap_or_else(|| panic!("{module} is not in the table"));
        for import in imports(&code) {
            // Planted bugs are named in the core, in test builds only, and tests use the simulator's disk.
            let is_test = path.ends_with("tests.rs") || path.iter().any(|part| part == "tests");
            let is_planted = import == "sim" && (is_test || code.contains("#[cfg(test)]"));
            if import != module
                && !allowed.contains(&import.as_str())
                && !allowed.contains(&"*")
                && !is_planted
            {
                wrong.push(format!("{} imports {import}", path.display()));
            }
            if TOP.contains(&import.as_str()) && import != module && !is_planted {
                wrong.push(format!("{} imports {import}, which nobody may", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn other_packages_keep_their_layers() {
    let mut wrong = Vec::new();
    for (folder, layers) in LAYERS {
        let layer_of =
            |module: &str| layers.iter().position(|layer| layer.split(' ').any(|one| one == module));
        for (path, module, code) in sources_in(folder) {
            if ["main", "lib"].contains(&module.as_str()) || path.ends_with("tests.rs") {
                continue;
            }
            let own = layer_of(&module).unwrap_or_else(|| panic!("{folder}: {module} has no layer"));
            // What `main` brings in from other packages, and its own types, have none.
            let upward = imports(&code).into_iter().filter(|import| Some(own) < layer_of(import));
            wrong.extend(upward.map(|import| format!("{} imports {import}", path.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Comments lead to decisions by the headings under which they stand.
#[test]
fn headings_that_code_names_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut named = 0;
    for folder in LAYERS.iter().map(|(folder, _)| *folder).chain(["src"]) {
        for path in rust_files(&root.join(folder)) {
            let text = fs::read_to_string(&path).expect("readable").replace("\n//! ", " ");
            // `"Heading" in PAGE.md`, the page beside the file or above it.
            for (place, _) in text.match_indices("\" in ") {
                let page: String = text[place + 5..].chars().take_while(|c| !c.is_whitespace()).collect();
                let page = page.trim_matches(|c: char| !c.is_alphanumeric());
                let heading = text[..place].rsplit('"').next().unwrap_or_default();
                if !page.ends_with(".md") {
                    continue;
                }
                named += 1;
                let mut pages = path.ancestors().skip(1).map(|folder| folder.join(page));
                let page = pages.find(|page| page.is_file());
                let page =
                    page.unwrap_or_else(|| panic!("{} names a page that is not there", path.display()));
                let text = fs::read_to_string(&page).expect("readable");
                let mut headings = text.lines().filter(|line| line.starts_with('#'));
                let is_there = headings.any(|line| line.trim_start_matches(['#', ' ']) == heading);
                assert!(is_there, "{} names \"{heading}\", which {} lacks", path.display(), page.display());
            }
        }
    }
    assert!(0 < named, "none is found");
}

#[test]
fn the_core_touches_nothing_outside() {
    let mut wrong = Vec::new();
    for (path, module, code) in sources() {
        if SHELL.contains(&module.as_str()) {
            continue;
        }
        let is_allowed = |impure: &str| match impure {
            "std::thread" => THREADED.iter().any(|file| path.ends_with(file)),
            // The swarm tests read how many seeds to run.
            "std::env" => path.ends_with("sim/tests.rs"),
            _ => false,
        };
        let impure = IMPURE.iter().filter(|impure| code.contains(**impure) && !is_allowed(impure));
        for impure in impure {
            wrong.push(format!("{} has {impure}", path.display()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn unsafe_is_confined_and_explained() {
    for (path, _, code) in sources() {
        let blocks = code.matches("unsafe {").count();
        if ["server/allocator.rs", "server/udp.rs", "server/udp/sending.rs", "ram/pool/page_table.rs"]
            .iter()
            .any(|file| path.ends_with(file))
        {
            let text = fs::read_to_string(&path).expect("readable");
            assert!(blocks <= text.matches("// SAFETY:").count(), "every block has its line");
        } else {
            assert_eq!(blocks, 0, "{}", path.display());
        }
    }
}

#[test]
fn files_open_with_what_they_are() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    for folder in [
        "src",
        "client/src",
        "client/cli-support/src",
        "testclient/src",
        "testclient/measure/src",
        "testclient/results/src",
        "planetlab/src",
        "planetlab/link/src",
        "planetlab/world/src",
    ] {
        for path in rust_files(&root.join(folder)) {
            let text = fs::read_to_string(&path).expect("readable");
            assert!(text.starts_with("//!"), "{}", path.display());
        }
    }
}
