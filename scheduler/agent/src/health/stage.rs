//! How far a container has come with its start, judged by its processes and their sockets. Pure.
//!
//! The entry points of PostgreSQL, MySQL and MongoDB are shell scripts. They seed a new database through a temporary server, which only
//! the container itself can reach, and then replace themselves with the real one. The usual health checks take either for the database.

use std::collections::BTreeSet;

/// The programs that run scripts.
const SHELLS: [&str; 7] = ["sh", "ash", "bash", "dash", "ksh", "mksh", "zsh"];
/// The programs that only start the real entry point, and wait for it.
const WRAPPERS: [&str; 10] =
    ["orch-init", "init", "docker-init", "tini", "tini-static", "dumb-init", "catatonit", "runuser", "su", "sudo"];

/// A script starts a pipeline or several programs within this time. A server takes longer until a seed can use it.
const COMPANION_MS: u64 = 30;
/// A `sleep` of this length only keeps its container alive.
const ENDLESS_SLEEP_SECONDS: f64 = 300.0;

/// A process of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: i32,
    pub(super) parent: i32,
    /// When it was started, in ms after the boot.
    pub(super) started_ms: u64,
    /// It uses the CPU or the disk right now.
    pub(super) is_active: bool,
    /// Its arguments, with spaces between them.
    pub(super) command: String,
    /// The TCP ports on which it listens for other containers.
    pub(super) ports: BTreeSet<u16>,
    /// It listens on loopback or on a Unix socket.
    pub(super) listens_locally: bool,
    /// That may be in place of a declared port: on its number, or on a Unix socket. A worker's own health endpoint has another number.
    pub(super) stands_in: bool,
}

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Nothing suggests that a check would succeed.
    Preparing,
    /// The entry point runs a server that no other container can reach, although the container declares a port. `is_busy`: the script
    /// does something besides. Otherwise it may be a wrapper that waits for the only server there will ever be.
    TemporaryServer { is_busy: bool },
    /// The real program runs, but lacks some of its ports, or declares none. It is ready at the earliest when it comes to rest: RabbitMQ
    /// listens for its peers seconds before it does for clients.
    Running,
    /// The container listens on all ports that it declares; if it declares none, on any.
    Listening,
}

impl Process {
    fn listens(&self) -> bool {
        self.listens_locally || !self.ports.is_empty()
    }

    /// How long it sleeps, if it is `sleep`. A time with a unit counts as endless.
    fn sleep_seconds(&self) -> Option<f64> {
        let time = self.command.rsplit(' ').next().filter(|_| self.is_one_of(&["sleep"]))?;
        Some(time.trim_end_matches('s').parse().unwrap_or(f64::INFINITY))
    }

    fn is_one_of(&self, programs: &[&str]) -> bool {
        let mut names = self.command.split(' ').map(|word| word.rsplit('/').next().unwrap_or(word));
        let program = names.find(|name| *name != "busybox");
        program.is_some_and(|name| programs.contains(&name))
    }
}

fn children(processes: &[Process], parent: i32) -> impl Iterator<Item = &Process> {
    processes.iter().filter(move |it| it.parent == parent)
}

/// The process that runs the entry point or the command. `processes`: the oldest first.
fn main_process(processes: &[Process], first: i32) -> Option<&Process> {
    let mut main = processes.iter().find(|it| it.pid == first)?;
    while main.is_one_of(&WRAPPERS) {
        main = children(processes, main.pid).next()?;
    }
    Some(main)
}

/// Whether a process, or one below it, listens.
fn has_server(processes: &[Process], top: &Process) -> bool {
    let mut unseen = vec![top];
    // The processes are read one after the other, so their parents may form a circle.
    let mut seen = BTreeSet::from([top.pid]);
    while let Some(process) = unseen.pop() {
        if process.listens() {
            return true;
        }
        unseen.extend(children(processes, process.pid).filter(|it| seen.insert(it.pid)));
    }
    false
}

/// Whether a script goes on beside its server, with a seed or a wait. What it has started together with the server is a companion, such as
/// `tee` or `tail -f`.
fn is_busy(processes: &[Process], script: &Process) -> bool {
    let Some(server) = processes.iter().find(|it| it.listens()) else { return false };
    let is_step = |child: &Process| match child.sleep_seconds() {
        Some(seconds) => seconds < ENDLESS_SLEEP_SECONDS,
        None => child.started_ms > server.started_ms + COMPANION_MS,
    };
    script.is_active || children(processes, script.pid).any(|child| is_step(child) && !has_server(processes, child))
}

/// The stage of a container. `first`: its first process. `declared`: the TCP ports that its image and its service name.
pub(super) fn judge(processes: &[Process], first: i32, declared: &BTreeSet<u16>) -> Stage {
    let Some(main) = main_process(processes, first) else { return Stage::Preparing };
    let is_script = main.is_one_of(&SHELLS);
    let is_busy = is_script && is_busy(processes, main);
    let open = BTreeSet::from_iter(processes.iter().flat_map(|it| it.ports.iter().copied()));
    if !open.is_empty() {
        return if is_busy {
            Stage::Preparing
        } else if declared.is_subset(&open) {
            Stage::Listening
        } else if is_script && declared.is_disjoint(&open) {
            Stage::Preparing
        } else {
            Stage::Running
        };
    }
    let has_other_server = processes.iter().any(Process::listens) && !main.listens_locally;
    if is_script && !declared.is_empty() && processes.iter().any(|it| it.stands_in) {
        Stage::TemporaryServer { is_busy }
    } else if !is_script && declared.is_empty() && !has_other_server {
        Stage::Running
    } else {
        Stage::Preparing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One process for each part: `PID<PARENT COMMAND`, then `@PORT` for each port, `@local` or `@endpoint`, and `@later` if it is younger than the others.
    fn stage(declared: &[u16], text: &str) -> Stage {
        let process = |part: &str| {
            let mut pieces = part.split(" @");
            let (numbers, command) = pieces.next()?.split_once(' ')?;
            let (pid, parent) = numbers.split_once('<')?;
            let sockets = Vec::from_iter(pieces);
            Some(Process {
                pid: pid.parse().ok()?,
                parent: parent.parse().ok()?,
                started_ms: if sockets.contains(&"later") { 1000 } else { 0 },
                is_active: false,
                command: command.to_owned(),
                ports: sockets.iter().filter_map(|it| it.parse().ok()).collect(),
                listens_locally: sockets.contains(&"local") || sockets.contains(&"endpoint"),
                stands_in: sockets.contains(&"local"),
            })
        };
        let processes: Option<Vec<Process>> = text.split("; ").map(process).collect();
        judge(&processes.expect("the test writes its processes well"), 1, &declared.iter().copied().collect())
    }

    #[test]
    fn database_goes_through_its_temporary_server() {
        let script = "1<0 /bin/bash /usr/local/bin/docker-entrypoint.sh postgres";
        assert_eq!(stage(&[5432], &format!("{script}; 2<1 initdb")), Stage::Preparing);
        assert_eq!(
            stage(&[5432], &format!("{script}; 2<1 pg_ctl start; 3<2 postgres @local")),
            Stage::TemporaryServer { is_busy: false }
        );
        assert_eq!(
            stage(&[5432], &format!("{script}; 3<1 postgres @local; 4<3 postgres: checkpointer; 5<1 psql @later")),
            Stage::TemporaryServer { is_busy: true }
        );
        assert_eq!(stage(&[5432], "1<0 postgres"), Stage::Preparing);
        assert_eq!(stage(&[5432], "1<0 postgres @local @5432"), Stage::Listening);
    }

    #[test]
    fn script_is_found_behind_an_init_process() {
        let processes = "1<0 /sbin/tini -- entry; 2<1 busybox sh entry; 3<1 mongod @local; 4<2 mongosh @later";
        assert_eq!(stage(&[27017], processes), Stage::TemporaryServer { is_busy: true });
        assert_eq!(stage(&[], "1<0 dumb-init worker"), Stage::Preparing);
        assert_eq!(stage(&[], "1<0 dumb-init worker; 2<1 worker"), Stage::Running);
    }

    #[test]
    fn lasting_local_server_is_no_temporary_one() {
        assert_eq!(stage(&[9000], "1<0 php-fpm @local"), Stage::Preparing);
        assert_eq!(stage(&[], "1<0 php-fpm @local"), Stage::Running);
        assert_eq!(stage(&[8000], "1<0 sh loop; 2<1 worker @endpoint; 3<1 sleep 5"), Stage::Preparing);
        assert_eq!(stage(&[], "1<0 sh run; 2<1 agent @local; 3<1 sleep 9"), Stage::Preparing);
    }

    #[test]
    fn companions_of_a_server_are_no_seed() {
        for companion in ["tee log", "tail -f /dev/null", "sleep infinity", "sleep 3600"] {
            let processes = |socket| format!("1<0 sh run; 2<1 worker @{socket}; 3<1 {companion}");
            assert_eq!(stage(&[80], &processes("local")), Stage::TemporaryServer { is_busy: false });
            assert_eq!(stage(&[80], &processes("80")), Stage::Listening);
        }
    }

    #[test]
    fn script_that_seeds_through_the_real_server_gets_no_early_check() {
        for step in ["sleep 15", "sqlcmd -i seed.sql @later"] {
            assert_eq!(stage(&[1433], &format!("1<0 bash entry; 2<1 sqlservr @1433; 3<1 {step}")), Stage::Preparing);
        }
    }

    #[test]
    fn entry_point_in_another_language_gets_no_early_check_during_its_local_server() {
        assert_eq!(stage(&[], "1<0 python3 entry.py; 2<1 postgres @local"), Stage::Preparing);
    }

    #[test]
    fn server_that_lacks_a_declared_port_only_runs() {
        assert_eq!(stage(&[4369, 5672], "1<0 sh rabbitmq-server; 2<1 beam @25672; 3<1 epmd @4369"), Stage::Running);
        assert_eq!(stage(&[6379], "1<0 redis-server @6380"), Stage::Running);
        // InfluxDB's entry point sets it up on another port.
        assert_eq!(stage(&[8086], "1<0 bash entry; 2<1 influxd @9999"), Stage::Preparing);
        assert_eq!(stage(&[], "1<0 sh -c serve; 2<1 serve @80"), Stage::Listening);
    }
}
