//! The lifecycle of an emulator run: creates, records and removes its namespaces, router and control socket.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::channel;
use std::thread::{self, JoinHandle};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use nix::sched::CloneFlags;
use serde_json::{Value, json};
use violet_link::roster::Entry;
use violet_link::{Control, Roster};

use crate::account::Report;
use crate::control;
use crate::history::History;
use crate::link::Links;
use crate::machines::Machines;
use crate::namespaces;
use crate::packet::Places;
use crate::process::Process;
use crate::resources::{self, Namespace, Removal, RunResources};
use crate::router::{Event, Remote, Router};

/// The description of the world in a run's directory, for the user or program that starts nodes in it.
pub const DESCRIPTION: &str = "emulator.json";
const RUN_NAME_BYTES_MAX: usize = 32;

/// The paths and the name of a run.
#[derive(Debug, Clone)]
pub struct Place {
    /// The run's directory.
    pub directory: PathBuf,
    /// The control socket.
    pub control: PathBuf,
    /// The run's name.
    pub run: String,
}

impl Place {
    /// Validates the run's name and creates its directory. The default name derives from the PID and the time.
    pub fn new(directory: &Path, control: Option<&PathBuf>, run: Option<&String>) -> Result<Self> {
        let run = run.cloned().unwrap_or_else(any_name);
        let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        if run.is_empty() || RUN_NAME_BYTES_MAX < run.len() || !run.bytes().all(plain) {
            bail!("--run {run}: must be 1 to {RUN_NAME_BYTES_MAX} lowercase letters and digits");
        }
        fs::create_dir_all(directory).with_context(|| format!("--dir {}", directory.display()))?;
        let directory = directory.canonicalize().with_context(|| format!("--dir {}", directory.display()))?;
        let control = control.cloned().unwrap_or_else(|| directory.join("control"));
        // The path must be absolute, because `clean` may run in another working directory.
        let control = std::path::absolute(&control).context("--control")?;
        Ok(Self { directory, control, run })
    }

    fn record(&self, names: &[String]) -> Result<RunResources> {
        let pid = i32::try_from(std::process::id())?;
        let emulator = Process::of(pid, false).context("/proc must be mounted")?;
        let name = |node: &str| format!("violet-{}-{node}", self.run);
        let namespace =
            |node: &str| Namespace { name: name(node), inode: None, device: namespaces::DEVICE.into() };
        let namespaces: Vec<_> = names.iter().map(|node| namespace(node)).collect();
        if let Some(taken) = namespaces.iter().find(|namespace| namespace.path().exists()) {
            bail!("namespace {} already exists; --run must be another name", taken.name);
        }
        Ok(RunResources {
            run: self.run.clone(),
            directory: self.directory.clone(),
            emulator,
            boot: resources::boot(),
            directory_made: false,
            directory_mounted: false,
            names_taken: false,
            namespaces,
            command: None,
            control: None,
        })
    }

    /// Locks the run's directory. Fails if another run is using it or has exited without cleaning up.
    fn lock(&self) -> Result<File> {
        let place = self.directory.display();
        let lock = File::create(self.directory.join("lock")).with_context(|| place.to_string())?;
        let locked = match lock.try_lock() {
            Ok(()) => true,
            Err(TryLockError::WouldBlock) => false,
            Err(TryLockError::Error(error)) => return Err(error).context(place.to_string()),
        };
        match (locked, RunResources::read(&self.directory)?) {
            (true, None) => Ok(lock),
            (true, Some(left)) => bail!(
                "{place}: run {} exited without cleaning up; run `violet-testbed clean --dir {place}`",
                left.run
            ),
            (false, Some(other)) => bail!(
                "{place}: run {} is active, process {}; stop it first or use another --dir",
                other.run,
                other.emulator.pid
            ),
            (false, None) => {
                bail!("{place}: another run is starting or stopping there; use another --dir")
            }
        }
    }
}

fn any_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // The counter distinguishes several runs in one process, as in tests.
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("r{:x}x{:x}x{number:x}", std::process::id(), since.subsec_millis())
}

/// A running emulated network. Dropping it, even in a panic, removes its resources.
pub struct Session {
    place: Place,
    resources: RunResources,
    nodes: usize,
    roster: Roster,
    about: Vec<String>,
    /// `None` once the session is closed.
    running: Option<Running>,
    _lock: File,
}

struct Running {
    router: Router,
    /// The thread that logs timeline events and executes those that act on processes.
    narrator: JoinHandle<()>,
}

impl Session {
    /// Creates the namespaces, the router and the control socket. Cleans up on failure.
    pub fn open(place: Place, links: Links) -> Result<Self> {
        needs_root().map_err(anyhow::Error::msg)?;
        let lock = place.lock()?;
        control::check(&place.control)?;
        let mut resources =
            place.record(&links.entries().iter().map(|entry| entry.end.to_string()).collect::<Vec<_>>())?;
        resources.write().with_context(|| place.directory.display().to_string())?;
        let (nodes, roster, about) = (links.places().nodes, links.roster(), links.about());
        match Self::start(&place, &mut resources, links) {
            Ok(running) => {
                Ok(Self { place, resources, nodes, roster, about, running: Some(running), _lock: lock })
            }
            Err(error) => {
                let failed = resources.remove().failed;
                ensure!(failed.is_empty(), "{error:#}; not removed: {}", failed.join("; "));
                Err(error)
            }
        }
    }

    fn start(place: &Place, resources: &mut RunResources, mut links: Links) -> Result<Running> {
        let (entries, roster) = (links.entries(), links.roster());
        let mut description = describe(place, resources, links.places(), &entries);
        description["network"] = links.definition().into();
        let mtus = (0..resources.namespaces.len()).map(|place| links.device_mtu(place)).collect();
        let devices = namespaces::build(resources, links.places(), mtus)?;
        let file = place.directory.join(DESCRIPTION);
        let text = format!("{description:#}\n");
        fs::write(&file, text).with_context(|| file.display().to_string())?;
        let ends = entries.iter().map(|entry| entry.end).zip(resources.namespaces.iter().cloned());
        let machines = Machines(ends.filter(|(end, _)| !end.is_client()).collect());
        let (events, happened) = channel();
        let router = Router::start(devices, links, events).context("the router")?;
        let history = History::default();
        let of_timeline = (machines.clone(), history.clone());
        let narrator = thread::spawn(move || {
            happened.iter().for_each(|event| narrate(event, &of_timeline.0, &of_timeline.1))
        });
        let desk = ControlHandler {
            remote: router.remote(),
            namespaces: resources.namespaces.clone(),
            machines,
            history,
            roster,
        };
        resources.control =
            Some(control::listen(&place.control, Arc::new(move |command: &str| desk.execute(command)))?);
        resources.write().with_context(|| place.directory.display().to_string())?;
        Ok(Running { router, narrator })
    }

    /// The namespaces: the nodes', then the clients'.
    pub fn namespaces(&self) -> &[Namespace] {
        &self.resources.namespaces
    }

    /// Parses a link command and applies it immediately.
    ///
    /// # Errors
    /// The command is invalid or rejected, or the router has stopped.
    pub fn change(&self, command: &str) -> Result<()> {
        let control = Control::parse(command, &self.roster)?;
        self.router().remote().change(control).map(drop)
    }

    /// How many nodes there are.
    pub fn nodes(&self) -> usize {
        self.nodes
    }

    /// The descriptions of the preset and the scenario, one line each.
    pub fn about(&self) -> &[String] {
        &self.about
    }

    /// The router's thread.
    pub fn router(&self) -> &Router {
        &self.running.as_ref().expect("it is there until the run ends").router
    }

    /// The run's paths and name.
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// Records the command that was started in the client's namespace.
    pub fn record_command(&mut self, command: Process) -> Result<()> {
        self.resources.command = Some(command);
        self.resources.write().with_context(|| self.place.directory.display().to_string())
    }

    /// Terminates all processes in the emulated network and removes it. Returns the cleanup result and the final report.
    pub fn close(mut self) -> (Removal, Result<Report>) {
        let running = self.running.take().expect("a run ends once");
        self.end(running)
    }

    /// Removes the resources. The router stops last, so that processes can still communicate while they shut down.
    fn end(&self, Running { router, narrator }: Running) -> (Removal, Result<Report>) {
        let device_drops = namespaces::device_drops(&self.resources.namespaces);
        let removal = self.resources.remove();
        let report = router.stop().map(|report| Report { device_drops, ..report });
        let _told_what_it_could = narrator.join();
        (removal, report)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(running) = self.running.take() {
            let _nobody_asks = self.end(running);
        }
    }
}

/// Checks that this process can create a world. The error is the one-line reason that callers report for a skip.
pub fn needs_root() -> Result<(), String> {
    if !nix::unistd::geteuid().is_root() {
        return Err("needs root: it creates network namespaces and TUN devices".into());
    }
    if !Path::new("/dev/net/tun").exists() {
        return Err("needs /dev/net/tun: load the `tun` kernel module or create the device node".into());
    }
    // A container may deny even root TUN devices and namespaces. Testing on a temporary thread leaves this one unchanged.
    let tried = std::thread::spawn(|| {
        fs::OpenOptions::new().read(true).write(true).open("/dev/net/tun")?;
        nix::sched::unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)?;
        Ok::<(), std::io::Error>(())
    });
    match tried.join() {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(format!("needs root with permission to create network namespaces: {error}")),
        Err(_) => Err("needs root: the thread that checks namespace support panicked".into()),
    }
}

fn describe(place: &Place, resources: &RunResources, places: Places, entries: &[Entry]) -> Value {
    let end = |(index, (namespace, entry)): (usize, (&Namespace, &Entry))| {
        json!({
            "name": entry.end.to_string(),
            "namespace": namespace.name,
            "address": places.address(index),
            "site": entry.site,
            "area": entry.area,
        })
    };
    let mut nodes: Vec<Value> = resources.namespaces.iter().zip(entries).enumerate().map(end).collect();
    let clients = nodes.split_off(places.nodes);
    json!({"run": place.run, "control": place.control, "nodes": nodes, "clients": clients})
}

/// Logs a timeline event. Process faults are executed here first, because they are too slow for the router thread.
fn narrate(event: Event, machines: &Machines, history: &History) {
    let Event { at, control, outcome } = event;
    let outcome = outcome.unwrap_or_else(|| machines.execute(&control).map(drop));
    if outcome.is_ok() {
        history.add(&control);
    }
    let said = violet_cli_support::text::shown(
        &outcome.map_or_else(|error| format!("{error:#}"), |()| control.to_string()),
    );
    eprintln!("violet-testbed: at {:.3} s: {said}", at.as_secs_f64());
}

/// Answers the control socket.
struct ControlHandler {
    remote: Remote,
    namespaces: Vec<Namespace>,
    machines: Machines,
    history: History,
    roster: Roster,
}

impl ControlHandler {
    fn execute(&self, command: &str) -> Result<Value> {
        let words: Vec<&str> = command.split_whitespace().collect();
        match words[..] {
            ["stats"] => {
                let mut report = self.remote.report()?;
                report["device_drops"] = namespaces::device_drops(&self.namespaces).into();
                Ok(report)
            }
            ["show"] => {
                let mut shown = self.remote.show()?;
                shown["applied"] = serde_json::to_value(self.history.list())?;
                Ok(shown)
            }
            ["pcap", node, file] => {
                ensure!(
                    file.starts_with('/'),
                    "`{file}`: must be an absolute path, because the emulator writes it"
                );
                self.remote.capture(node, file.into())
            }
            ["pcap", ..] => bail!("must be `pcap NODE FILE`"),
            _ => {
                let control = Control::parse(command, &self.roster)?;
                let answer = if Machines::is_process_fault(&control) {
                    self.machines.execute(&control)?
                } else {
                    self.remote.change(control.clone())?
                };
                self.history.add(&control);
                Ok(answer)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_runs_are_checked_and_made_up_ones_pass() {
        let directory = tempfile::tempdir().expect("a directory");
        let place = |run: Option<&str>| Place::new(directory.path(), None, run.map(str::to_owned).as_ref());
        assert!(place(None).is_ok() && place(Some("a1")).is_ok());
        for bad in ["", "A", "a/b", "a-b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"] {
            assert!(format!("{:#}", place(Some(bad)).expect_err(bad)).contains("--run"), "{bad}");
        }
    }

    #[test]
    fn a_socket_path_that_the_kernel_would_refuse_is_refused_first() {
        let directory = tempfile::tempdir().expect("a directory");
        let control = directory.path().join("x".repeat(108));
        let error = format!("{:#}", control::check(&control).expect_err("too long"));
        assert!(error.contains("107"), "{error}");
    }

    #[test]
    fn a_directory_with_a_record_is_refused_by_the_runs_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let place = Place::new(directory.path(), None, Some(&"first".to_owned())).expect("a place");
        let held = place.lock().expect("free");
        place.record(&["n1".into(), "c1".into()]).expect("a record").write().expect("written");
        let second = Place::new(directory.path(), None, Some(&"second".to_owned())).expect("a place");
        assert!(format!("{:#}", second.lock().expect_err("held")).contains("run first is active"));
        drop(held);
        assert!(format!("{:#}", second.lock().expect_err("left")).contains("violet-testbed clean"));
        assert!(
            RunResources::read(directory.path())
                .expect("a record")
                .expect("there")
                .remove()
                .failed
                .is_empty()
        );
    }
}
