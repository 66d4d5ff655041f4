//! The libFuzzer driver. `FUZZ_TARGET` selects the target, whose seeds are written to the directory `FUZZ_CORPUS`.
#![no_main]

mod targets;

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs, io, process};
use targets::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| {
        let names: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
        exit(&format!("unknown target '{name}'; set FUZZ_TARGET to one of: {}", names.join(" ")))
    })
});

libfuzzer_sys::fuzz_target!(init: initialize(), |input: &[u8]| {
    TARGET.run(input);
});

fn initialize() {
    let target = *TARGET;
    if let Some(corpus) = env::var_os("FUZZ_CORPUS")
        && let Err(error) = write_seeds(target, Path::new(&corpus))
    {
        exit(&format!("cannot write the seeds to {}: {error}", corpus.display()));
    }
}

fn write_seeds(target: &Target, corpus: &Path) -> io::Result<()> {
    fs::create_dir_all(corpus)?;
    let mut seeds = (target.seeds)().into_iter().enumerate();
    seeds.try_for_each(|(index, seed)| fs::write(corpus.join(format!("seed-{index}")), seed))
}

fn exit(message: &str) -> ! {
    eprintln!("violet-fuzz: {message}");
    process::exit(2)
}
