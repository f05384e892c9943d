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

/// A process of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: i32,
    pub(super) parent: i32,
    /// Its arguments, with spaces between them.
    pub(super) command: String,
    /// The TCP ports on which it listens for other containers.
    pub(super) ports: BTreeSet<u16>,
    /// It listens on loopback or on a Unix socket.
    pub(super) listens_locally: bool,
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

/// Whether a process, or one below it, listens locally.
fn has_local_server(processes: &[Process], top: &Process) -> bool {
    let mut unseen = vec![top];
    // The processes are read one after the other, so their parents may form a circle.
    let mut seen = BTreeSet::from([top.pid]);
    while let Some(process) = unseen.pop() {
        if process.listens_locally {
            return true;
        }
        unseen.extend(children(processes, process.pid).filter(|it| seen.insert(it.pid)));
    }
    false
}

/// The stage of a container. `first`: its first process. `declared`: the TCP ports that its image and its service name.
pub(super) fn judge(processes: &[Process], first: i32, declared: &BTreeSet<u16>) -> Stage {
    let open = BTreeSet::from_iter(processes.iter().flat_map(|it| it.ports.iter().copied()));
    if !open.is_empty() && declared.is_subset(&open) {
        return Stage::Listening;
    }
    if !declared.is_disjoint(&open) {
        return Stage::Running;
    }
    let Some(main) = main_process(processes, first) else { return Stage::Preparing };
    let has_other_server = processes.iter().any(|it| it.listens_locally) && !main.listens_locally;
    if !main.is_one_of(&SHELLS) {
        let needs_no_port = declared.is_empty() && !has_other_server;
        return if needs_no_port || !open.is_empty() { Stage::Running } else { Stage::Preparing };
    }
    if !has_other_server || declared.is_empty() || !open.is_empty() {
        return Stage::Preparing;
    }
    let is_busy = children(processes, main.pid).any(|child| !has_local_server(processes, child));
    Stage::TemporaryServer { is_busy }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One process for each part: `PID<PARENT COMMAND`, then `@PORT` for each port and `@local`.
    fn stage(declared: &[u16], text: &str) -> Stage {
        let process = |part: &str| {
            let mut pieces = part.split(" @");
            let (numbers, command) = pieces.next()?.split_once(' ')?;
            let (pid, parent) = numbers.split_once('<')?;
            let sockets = Vec::from_iter(pieces);
            Some(Process {
                pid: pid.parse().ok()?,
                parent: parent.parse().ok()?,
                command: command.to_owned(),
                ports: sockets.iter().filter_map(|it| it.parse().ok()).collect(),
                listens_locally: sockets.contains(&"local"),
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
            stage(&[5432], &format!("{script}; 3<1 postgres @local; 4<3 postgres: checkpointer; 5<1 psql")),
            Stage::TemporaryServer { is_busy: true }
        );
        assert_eq!(stage(&[5432], "1<0 postgres"), Stage::Preparing);
        assert_eq!(stage(&[5432], "1<0 postgres @local @5432"), Stage::Listening);
    }

    #[test]
    fn script_is_found_behind_an_init_process() {
        let processes = "1<0 /sbin/tini -- entry; 2<1 busybox sh entry; 3<1 mongod @local; 4<2 mongosh";
        assert_eq!(stage(&[27017], processes), Stage::TemporaryServer { is_busy: true });
        assert_eq!(stage(&[], "1<0 dumb-init worker"), Stage::Preparing);
        assert_eq!(stage(&[], "1<0 dumb-init worker; 2<1 worker"), Stage::Running);
    }

    #[test]
    fn lasting_local_server_is_no_temporary_one() {
        assert_eq!(stage(&[9000], "1<0 php-fpm @local"), Stage::Preparing);
        assert_eq!(stage(&[], "1<0 php-fpm @local"), Stage::Running);
        assert_eq!(stage(&[], "1<0 sh run; 2<1 agent @local; 3<1 sleep 9"), Stage::Preparing);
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
