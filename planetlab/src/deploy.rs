//! `violet-testbed deploy`: uploads the binaries to the hosts.
//!
//! A release is a directory `releases/<hash>`, named by its content hash, so an up-to-date host costs one round trip. A
//! host that lacks it gets one compressed tar stream over its SSH master connection. The stream is unpacked into a
//! temporary directory and renamed when complete, so a failure leaves no partial release. The symlink `current` is then
//! switched. The previous release is kept for rollback, and older ones are deleted.
//!
//! The programs should be static, so that they run whatever libraries a host has: `--build` builds them so.

use crate::campaign::runs_script;
use crate::inventory::{Host, Inventory, args, at_once};
use crate::remote::{Fleet, HostError, SHORT_DEADLINE, TemporaryDirectory, locked, print_failures, quoted};
use anyhow::{Context, Result, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The deployed programs. The first and the last are always needed, the test client only to run plans on the hosts.
const PROGRAMS: [&str; 3] = ["violet", "violet-testclient", "violet-testbed"];
/// Programs without which nothing can be started.
const PROGRAMS_NEEDED: [&str; 2] = ["violet", "violet-testbed"];
/// Hash digits that name a release.
const HASH_DIGITS: usize = 16;
/// How long an upload may take: a few MB at some 30 kB/s.
const UPLOAD_DEADLINE: Duration = Duration::from_secs(180);

/// Defines the subcommand and its arguments.
#[must_use]
pub fn command() -> Command {
    Command::new("deploy")
        .about("Upload the binaries to every host that does not have them yet")
        .args(args())
        .arg(
            Arg::new("binaries")
                .long("binaries")
                .value_name("directory")
                .help("Directory of the binaries [default: the output of --build if it exists, else this program's directory]")
                .value_parser(value_parser!(PathBuf)),
        )
        .arg(
            Arg::new("build")
                .long("build")
                .help("Build static binaries with cargo first. Run this inside the source tree.")
                .conflicts_with("binaries")
                .action(ArgAction::SetTrue),
        )
        .arg(force())
}

/// The `--force` flag, which overrides another user's lock on a host.
#[must_use]
pub fn force() -> Arg {
    Arg::new("force").long("force").help("Override another user's lock on a host.").action(ArgAction::SetTrue)
}

/// Runs the sub-command.
///
/// # Errors
/// The binaries are missing or the inventory is invalid. Failures on hosts are printed instead, and give exit status 1.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let inventory = Inventory::from_matches(matches)?;
    if matches.get_flag("build") {
        build()?;
    }
    let built = || Some(built_dir()).filter(|it| PROGRAMS_NEEDED.iter().all(|name| it.join(name).is_file()));
    let directory =
        matches.get_one::<PathBuf>("binaries").cloned().or_else(built).map_or_else(own_dir, Ok)?;
    let release = Release::of(&directory)?;
    let fleet = Fleet::new()?;
    let begun = Instant::now();
    let is_forced = matches.get_flag("force");
    let results =
        fleet.on_all(&inventory.all(), at_once(matches), |host| deploy(&fleet, host, &release, is_forced));
    let count = |wanted| results.iter().filter(|(_, result)| result.as_ref().ok() == Some(&wanted)).count();
    let packed = release.packed.get().and_then(|packed| packed.as_ref().ok());
    let packed =
        packed.map(|packed| format!(", {:.1} MB compressed", mega(packed.len() as u64))).unwrap_or_default();
    println!(
        "release {} ({:.1} MB{packed}): uploaded to {}, switched on {}, unchanged on {}, failed on {} of {} hosts; {:.1} s",
        release.hash,
        mega(release.bytes),
        count(Done::Uploaded),
        count(Done::Switched),
        count(Done::Unchanged),
        results.iter().filter(|(_, result)| result.is_err()).count(),
        results.len(),
        begun.elapsed().as_secs_f64(),
    );
    Ok(ExitCode::from(u8::from(!print_failures(&results))))
}

/// Bytes in megabytes.
fn mega(bytes: u64) -> f64 {
    // Sizes of programs are exact in a double.
    #[allow(clippy::cast_precision_loss)]
    let bytes = bytes as f64;
    bytes / 1e6
}

/// What was done on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Done {
    Uploaded,
    Switched,
    Unchanged,
}

/// The binaries to deploy, identified by their hash. They are packed when the first host needs them.
struct Release {
    hash: String,
    /// The binaries' architecture, as `uname -m` prints it.
    machine: &'static str,
    bytes: u64,
    stage: TemporaryDirectory,
    programs: Vec<&'static str>,
    packed: OnceLock<Result<Vec<u8>>>,
}

impl Release {
    /// Strips, checks and hashes the binaries of `directory` in a staging directory.
    fn of(directory: &Path) -> Result<Self> {
        let stage = TemporaryDirectory::new(&std::env::temp_dir()).context("temporary directory")?;
        let mut programs = Vec::new();
        let (mut hasher, mut bytes, mut machine) = (blake3::Hasher::new(), 0, "");
        for name in PROGRAMS {
            let program = directory.join(name);
            if !program.is_file() {
                if PROGRAMS_NEEDED.contains(&name) {
                    bail!(
                        "{}: binary not found; pass its directory as --binaries, or build it with --build",
                        program.display()
                    );
                }
                continue;
            }
            let staged = stage.path().join(name);
            strip(&program, &staged)?;
            let contents = std::fs::read(&staged).with_context(|| program.display().to_string())?;
            let elf = Elf::read(&contents).with_context(|| {
                format!("{}: not a 64-bit Linux binary; build one with --build", program.display())
            })?;
            if !elf.is_static {
                eprintln!(
                    "{}: not static, so the hosts need the same shared libraries; use --build for a \
                     static binary",
                    program.display()
                );
            }
            machine = elf.machine;
            hasher.update(name.as_bytes()).update(&(contents.len() as u64).to_le_bytes()).update(&contents);
            bytes += contents.len() as u64;
            programs.push(name);
        }
        let hash = hasher.finalize().to_hex()[..HASH_DIGITS].to_owned();
        Ok(Self { hash, machine, bytes, stage, programs, packed: OnceLock::new() })
    }

    /// The compressed tar stream. It takes a good part of a second to make, so it is not made for hosts that have it.
    fn packed(&self) -> Result<&[u8], HostError> {
        let packed = self.packed.get_or_init(|| pack(self.stage.path(), &self.programs));
        packed.as_deref().map_err(HostError::local)
    }
}

/// Copies a binary without its debug information. The node keeps its symbols, from which its profiler names functions.
/// Falls back to a plain copy if `strip` fails.
fn strip(program: &Path, to: &Path) -> Result<()> {
    let what = if program.ends_with("violet") { "--strip-debug" } else { "--strip-all" };
    let stripped = std::process::Command::new("strip").args([what, "-o"]).arg(to).arg(program).output();
    if stripped.is_ok_and(|output| output.status.success()) {
        return Ok(());
    }
    std::fs::copy(program, to).with_context(|| program.display().to_string())?;
    Ok(())
}

fn pack(directory: &Path, programs: &[&str]) -> Result<Vec<u8>> {
    let output = std::process::Command::new("tar")
        .arg("-C")
        .arg(directory)
        // All uploads wait for this. Stronger compression than -3 takes over twice as long and saves only 5 %.
        .args(["--use-compress-program", "gzip -3", "-cf", "-"])
        .args(programs)
        .output();
    let output = output.context("tar")?;
    ensure!(output.status.success(), "tar: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}

/// The properties of an ELF binary that are checked before it is uploaded.
struct Elf {
    machine: &'static str,
    is_static: bool,
}

impl Elf {
    fn read(bytes: &[u8]) -> Option<Self> {
        const PT_INTERP: u32 = 3;
        let u16_at = |at: usize| Some(u16::from_le_bytes(bytes.get(at..at + 2)?.try_into().ok()?));
        if bytes.get(..6)? != b"\x7fELF\x02\x01" {
            return None;
        }
        let machine = match u16_at(18)? {
            62 => "x86_64",
            183 => "aarch64",
            243 => "riscv64",
            _ => return None,
        };
        let headers = usize::try_from(u64::from_le_bytes(bytes.get(32..40)?.try_into().ok()?)).ok()?;
        let (size, count) = (usize::from(u16_at(54)?), usize::from(u16_at(56)?));
        let kind = |index: usize| {
            let at = headers.checked_add(index * size)?;
            Some(u32::from_le_bytes(bytes.get(at..at.checked_add(4)?)?.try_into().ok()?))
        };
        let is_static = (0..count).all(|index| kind(index).is_some_and(|kind| kind != PT_INTERP));
        Some(Self { machine, is_static })
    }
}

/// The triple for which `--build` builds: the GNU one, because it is there wherever Rust is.
fn triple() -> String {
    format!("{}-unknown-linux-gnu", std::env::consts::ARCH)
}

/// The directory of this program, where an installation also has the others.
///
/// # Errors
/// `/proc` is not mounted.
pub fn own_dir() -> Result<PathBuf> {
    let own = std::env::current_exe().context("cannot find this program; pass --binaries")?;
    Ok(own.parent().expect("a program is in a directory").to_owned())
}

/// The output directory of `--build`. It comes from `cargo metadata`, because it depends on the workspace, the
/// environment and Cargo's configuration.
fn built_dir() -> PathBuf {
    let asked = std::process::Command::new("cargo")
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .stderr(std::process::Stdio::null())
        .output();
    let described = asked.ok().and_then(|output| serde_json::from_slice::<Value>(&output.stdout).ok());
    let target = described.as_ref().and_then(|described| described["target_directory"].as_str());
    Path::new(target.unwrap_or("target")).join(triple()).join("release")
}

fn build() -> Result<()> {
    let mut cargo = std::process::Command::new("cargo");
    cargo.args([
        "build",
        "--release",
        "--locked",
        "--target",
        &triple(),
        "--config",
        "profile.release.strip='debuginfo'",
    ]);
    cargo.args(PROGRAMS.iter().flat_map(|name| ["--bin", *name]));
    cargo.args(["-p", "violet", "-p", "violet-testclient", "-p", "violet-testbed"]);
    cargo.env("RUSTFLAGS", "-C force-frame-pointers=yes -C target-feature=+crt-static");
    let status = cargo.status().context("--build: cargo")?;
    if status.success() {
        Ok(())
    } else {
        bail!("--build: cargo failed; check its output, and run this inside the source tree")
    }
}

fn deploy(fleet: &Fleet, host: &Host, release: &Release, is_forced: bool) -> Result<Done, HostError> {
    let found = fleet.run(host, &inspect_script(host, release), &[], SHORT_DEADLINE)?.text();
    let mut lines = found.lines();
    let (state, system) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
    if system != format!("Linux {}", release.machine) {
        return Err(HostError::Here(format!(
            "the host runs {system}, but the binaries are for Linux {}",
            release.machine
        )));
    }
    if state != "current" {
        lines.for_each(|run| eprintln!("{}: {run} is in progress", host.name));
    }
    let script = |unpack: &str| {
        locked(
            host,
            "deploy",
            is_forced,
            &format!("{REMOVE_PARTIAL_UPLOADS}{unpack}{}", switch_script(release)),
        )
    };
    match state {
        "current" => Ok(Done::Unchanged),
        "there" => fleet.run(host, &script(""), &[], SHORT_DEADLINE).map(|_| Done::Switched),
        _ => {
            let script = script(&unpack_script(release));
            fleet.run(host, &script, release.packed()?, UPLOAD_DEADLINE).map(|_| Done::Uploaded)
        }
    }
}

/// A shell command that removes partial uploads left by a host crash.
const REMOVE_PARTIAL_UPLOADS: &str = "rm -rf \"$D/releases/.new-\"*\n";

/// A script that prints the release's state (`absent`, `there` or `current`), `uname -sm`, and the runs in progress.
fn inspect_script(host: &Host, release: &Release) -> String {
    format!(
        "D={}\nH={}\n{}{}",
        quoted(&host.dir),
        release.hash,
        r#"if [ ! -d "$D/releases/$H" ]; then echo absent
elif [ "$(readlink "$D/current")" = "releases/$H" ]; then echo current
else echo there
fi
uname -sm
"#,
        runs_script(host)
    )
}

/// A script that unpacks a release from stdin. It renames the directory last, so a partial upload never counts as a
/// release.
fn unpack_script(release: &Release) -> String {
    format!(
        "H={}\n{}",
        release.hash,
        r#"new="$D/releases/.new-$H-$$"
trap 'rm -rf "$new"; unlock 2>/dev/null' EXIT
mkdir -p "$new" || give_up "$D/releases: cannot be created"
if said=$(tar -xzof - -C "$new" 2>&1); then :; else
  case $said in *'No space left'*) ;; *) ! is_full || said="$said: No space left on device" ;; esac
  echo "$said" >&2
  exit 1
fi
mv "$new" "$D/releases/$H" || give_up "$D/releases/$H: cannot be created"
"#
    )
}

/// A script that atomically points `current` at the release (`mv -T`), and deletes all others but the previous one.
fn switch_script(release: &Release) -> String {
    format!(
        "H={}\n{}",
        release.hash,
        r#"before=$(readlink "$D/current")
ln -sfn "releases/$H" "$D/.current.$$" && mv -fT "$D/.current.$$" "$D/current" || give_up "$D/current: cannot be switched"
for old in "$D/releases/"*; do
  case releases/${old##*/} in "releases/$H" | "$before") ;; *) rm -rf "$old" ;; esac
done
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_where_cargo_puts_them() {
        // Tests run in the package's folder; this one stands below the same target directory as what cargo builds.
        let built = built_dir();
        let target = built.parent().and_then(Path::parent).unwrap();
        assert!(std::env::current_exe().unwrap().starts_with(target), "{}", built.display());
    }

    #[test]
    fn a_release_is_named_by_its_contents() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let program = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        for name in PROGRAMS_NEEDED {
            std::fs::write(one.path().join(name), &program).unwrap();
            std::fs::write(two.path().join(name), &program).unwrap();
        }
        let hash = |directory: &Path| Release::of(directory).unwrap().hash;
        let before = hash(one.path());
        assert_eq!(before, hash(two.path()));
        assert_eq!(before.len(), HASH_DIGITS);
        // One more program is another release.
        std::fs::write(two.path().join("violet-testclient"), &program).unwrap();
        assert_ne!(before, hash(two.path()));
        std::fs::write(one.path().join("violet"), "#!/bin/sh\n").unwrap();
        let error = format!("{:#}", Release::of(one.path()).err().unwrap());
        assert!(error.ends_with("violet: not a 64-bit Linux binary; build one with --build"), "{error}");
        std::fs::remove_file(one.path().join("violet")).unwrap();
        let error = format!("{:#}", Release::of(one.path()).err().unwrap());
        assert!(
            error.ends_with(
                "violet: binary not found; pass its directory as --binaries, or build it with --build"
            ),
            "{error}"
        );
    }

    #[test]
    fn the_node_keeps_its_symbols() {
        let directory = tempfile::tempdir().unwrap();
        let [program, staged] = ["violet", "staged"].map(|name| directory.path().join(name));
        std::os::unix::fs::symlink(std::env::current_exe().unwrap(), &program).unwrap();
        strip(&program, &staged).unwrap();
        // The mangled name is built at run time, so that only the symbol table contains it.
        let symbol = ["deploy", "strip"].map(|name| format!("{}{name}", name.len())).concat();
        assert!(String::from_utf8_lossy(&std::fs::read(staged).unwrap()).contains(&symbol));
    }
}
