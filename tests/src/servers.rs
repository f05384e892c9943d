//! Bare servers with a real sshd, and a laptop whose `ssh` knows them.

use std::path::Path;
use std::process::Command;

use crate::cluster::Hosts;
use crate::host::Host;
use crate::host_kind::USER;
use crate::machine::Place;
use crate::segment::{Segment, address};
use crate::server::Server;
use crate::wait::{WAIT_TIMEOUT, until};

/// Where `node add` installs orch.
pub const INSTALLED: &str = "/usr/local/bin/orch";

/// Servers from number 1, and the laptop after them. None has an agent, and no server has orch.
#[derive(Debug)]
pub struct Servers {
    _daemons: Vec<Server>,
    /// All machines.
    pub hosts: Hosts,
}

impl Servers {
    /// # Panics
    /// When they cannot be set up.
    #[must_use]
    pub fn new(count: u8) -> Self {
        orch_test_needs::program("sshd");
        let segment = Segment::new().expect("a switch can be created");
        let hosts: Vec<Host> = (0..=count).map(|_| Host::new()).collect();
        for (host, port) in hosts.iter().zip(1..) {
            segment.plug(host, port).expect("a host can be plugged in");
            // All machines share their files, and ssh finds the home folder by the user's entry.
            let home = host.folder().display().to_string();
            host.sh(
                Place::Host,
                &format!(
                    "sed '/^root:/s|:/root:|:{home}:|' /etc/passwd >/run/passwd; mount --bind /run/passwd /etc/passwd"
                ),
            );
        }
        let (laptop, servers) = hosts.split_last().expect("there is a laptop");
        // This cipher is the fastest, and a debug build of orch is large.
        laptop.write(
            ".ssh/config",
            "BatchMode yes\nStrictHostKeyChecking accept-new\nGlobalKnownHostsFile none\nLogLevel ERROR\nCiphers aes128-gcm@openssh.com\n",
        );
        let key = laptop.folder().join(".ssh/id_ed25519");
        laptop.sh(Place::Host, &format!("ssh-keygen -q -t ed25519 -N '' -f {}", key.display()));
        let daemons = servers.iter().map(|server| serve(server, &key.with_extension("pub"))).collect();
        Self { _daemons: daemons, hosts: Hosts { segment, hosts } }
    }

    /// The last machine.
    #[must_use]
    pub fn laptop(&self) -> &Host {
        self.hosts.host(self.hosts.hosts.len())
    }

    /// `root@ADDRESS` of a server.
    #[must_use]
    pub fn login(number: u8) -> String {
        format!("root@{}", address(number))
    }

    /// Hides a folder of the laptop from the servers, and returns it: all machines share their other files.
    #[must_use]
    pub fn private_folder(&self, name: &str) -> std::path::PathBuf {
        let folder = self.laptop().folder().join(name);
        std::fs::create_dir_all(&folder).expect("a folder can be created");
        for server in &self.hosts.hosts[..self.hosts.hosts.len() - 1] {
            server.sh(Place::Host, &format!("mount -t tmpfs tmpfs {}", folder.display()));
        }
        folder
    }

    /// Gives a server an ordinary user with the laptop's key, and the group `orch` without members. Its /etc/group is /run/group.
    pub fn add_user(&self, number: usize, name: &str) {
        let key = self.laptop().folder().join(".ssh/id_ed25519.pub");
        let script = format!(
            "install -d -o {USER} /run/home; install -m 644 {} /run/home/key
            echo '{name}:*:{USER}:{USER}::/run/home:/bin/sh' >>/run/passwd
            (grep -v ^orch: /etc/group; echo orch:x:4243:) >/run/group
            mount --bind /run/group /etc/group; mount --bind /dev/null /etc/gshadow",
            key.display()
        );
        self.hosts.host(number).sh(Place::Host, &script);
    }

    /// Puts an executable on all servers, as an earlier installation would have.
    pub fn install(&self, program: &Path) {
        for server in &self.hosts.hosts[..self.hosts.hosts.len() - 1] {
            server.sh(Place::Host, &format!("cp {} {INSTALLED}", program.display()));
        }
    }
}

/// Starts an sshd whose sessions of root have the folders of this host's orch.
fn serve(host: &Host, key: &Path) -> Server {
    let mut environment = Command::new("true");
    host.prepare(&mut environment);
    let variables = environment.get_envs().filter_map(|(name, value)| Some((name.to_str()?, value?.to_str()?)));
    let variables: Vec<String> = variables
        .filter(|(name, _)| name.starts_with("ORCH_"))
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    // The parent folders are world-writable, which StrictModes refuses.
    let config = format!(
        "HostKey /run/host_key\nAuthorizedKeysFile {} key\nPermitRootLogin prohibit-password\nStrictModes no\nUsePAM no\nPidFile /run/sshd.pid\nMatch User root\nSetEnv {}\n",
        key.display(),
        variables.join(" ")
    );
    host.write("sshd_config", &config);
    host.sh(
        Place::Host,
        "mkdir -p /run/sshd; ssh-keygen -q -t ed25519 -N '' -f /run/host_key; mount -t tmpfs tmpfs /usr/local/bin; mount -t tmpfs tmpfs /var/log",
    );
    let sshd =
        Server::start(host, Command::new("/usr/sbin/sshd").args(["-D", "-f"]).arg(host.folder().join("sshd_config")));
    until(WAIT_TIMEOUT, "sshd listens", || host.path("/run/sshd.pid").exists());
    sshd
}
