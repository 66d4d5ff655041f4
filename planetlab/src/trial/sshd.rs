//! One sshd in each emulated host's namespace, with keys of its own, for as long as the trial lasts.
//!
//! Each sshd runs without PAM, listens only on its node's address, and accepts only the key generated for the trial.
//! The home directory is empty, so that the hosts do not all run this machine's shell start-up files on its few CPUs.
//! Sessions outlive their sshd, so the emulator terminates whatever remains in the namespaces.

use super::Node;
use super::logins::Logins;
use crate::remote::quoted;
use anyhow::{Context, Result, bail};
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

/// The total timeout for all sshd processes to start listening.
const START_MAX: Duration = Duration::from_secs(30);

/// The servers; they end when this is dropped.
#[derive(Debug)]
pub struct Servers {
    children: Vec<Child>,
    /// The private client key that all servers accept.
    pub identity: PathBuf,
    /// A `known_hosts` file with the servers' host keys.
    pub known_hosts: PathBuf,
}

/// Where sshd is.
pub fn program() -> Result<PathBuf> {
    let places = ["/usr/sbin/sshd", "/usr/local/sbin/sshd", "/sbin/sshd"].map(PathBuf::from);
    let found = places.into_iter().find(|place| place.exists());
    found.context("needs sshd: install the package openssh-server (its service need not run)")
}

impl Servers {
    /// Starts an sshd in each node's namespace, and waits until all accept connections.
    pub fn start(dir: &Path, nodes: &[Node], logins: Option<&Logins>) -> Result<Self> {
        let program = program()?;
        let dir = dir.join("sshd");
        // Keys of an earlier trial must not be taken for this one's.
        let _not_there = fs::remove_dir_all(&dir);
        fs::create_dir_all(dir.join("home"))?;
        // sshd demands this directory, and only its service makes it.
        fs::create_dir_all("/run/sshd")?;
        let identity = dir.join("client_key");
        make_key(&identity)?;
        let host_key = dir.join("host_key");
        make_key(&host_key)?;
        let public = fs::read_to_string(host_key.with_extension("pub"))?;
        let known: String = nodes.iter().map(|node| format!("{} {public}", node.address)).collect();
        let known_hosts = dir.join("known_hosts");
        fs::write(&known_hosts, known)?;
        let mut servers = Self { children: Vec::new(), identity, known_hosts };
        for (index, node) in nodes.iter().enumerate() {
            let login = logins.map(|logins| logins.script(index));
            let child = servers.start_one(&program, &dir, &host_key, node, login)?;
            servers.children.push(child);
        }
        servers.wait(nodes)?;
        Ok(servers)
    }

    fn start_one(
        &self,
        program: &Path,
        dir: &Path,
        host_key: &Path,
        node: &Node,
        login: Option<String>,
    ) -> Result<Child> {
        let config = dir.join(format!("{}.conf", node.name));
        let mut text = format!(
            "ListenAddress {}:22\nHostKey {}\nAuthorizedKeysFile {}\nPidFile none\nUsePAM no\nStrictModes no\n\
             PasswordAuthentication no\nPermitRootLogin prohibit-password\nUseDNS no\n\
             Subsystem sftp internal-sftp\nSetEnv HOME={}\n",
            node.address,
            host_key.display(),
            self.identity.with_extension("pub").display(),
            dir.join("home").display(),
        );
        if let Some(login) = login {
            let file = config.with_extension("login");
            fs::write(&file, login)?;
            text += &format!("ForceCommand exec /bin/sh {}\n", quoted(&file.display().to_string()));
        }
        fs::write(&config, text)?;
        let log = fs::File::create(dir.join(format!("{}.log", node.name)))?;
        let child = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{}", node.namespace))
            .arg(program)
            .args(["-D", "-e", "-f"])
            .arg(&config)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        child.context("nsenter (package util-linux)")
    }

    fn wait(&mut self, nodes: &[Node]) -> Result<()> {
        let until = Instant::now() + START_MAX;
        for (node, child) in nodes.iter().zip(&mut self.children) {
            let address = format!("{}:22", node.address).parse()?;
            while TcpStream::connect_timeout(&address, Duration::from_secs(2)).is_err() {
                if let Some(status) = child.try_wait()? {
                    bail!("sshd on {} exited: {status}; see its log in sshd/", node.name);
                }
                if until <= Instant::now() {
                    bail!("sshd on {} is not listening after {START_MAX:?}", node.name);
                }
                thread::sleep(Duration::from_millis(100));
            }
        }
        Ok(())
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            // It may have ended already; then there is nothing to end.
            let _ended = child.kill();
            let _reaped = child.wait();
        }
    }
}

fn make_key(path: &Path) -> Result<()> {
    let made = Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(path).status();
    match made {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => bail!("ssh-keygen: {status}"),
        Err(error) => bail!("ssh-keygen: {error}; install the OpenSSH client"),
    }
}
