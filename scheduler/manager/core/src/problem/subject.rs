//! Tells a problem that is solved from one that has only lost its subject.

use crate::state::{NodeState, Problem, ProblemKind, Stack, State};

/// The objects of problems of the kind [`ProblemKind::NodeDown`] that are no nodes.
const TUNNELS: [&str; 2] = ["network", "mtu"];

impl State {
    /// Why a problem has ended without a solution, such as `stack shop is removed`; `None` = its subject is well.
    pub fn why_unsolved(&self, problem: &Problem) -> Option<String> {
        if problem.stack.is_empty() {
            return self.lost_subject_of_cluster(problem);
        }
        match self.stacks.get(&problem.stack).filter(|stack| stack.removing.is_none() && !stack.services.is_empty()) {
            Some(stack) => self.lost_subject_of_stack(stack, problem),
            None => Some(format!("stack {} is removed", problem.stack)),
        }
    }

    fn lost_subject_of_cluster(&self, Problem { kind, object, .. }: &Problem) -> Option<String> {
        match kind {
            ProblemKind::NodeDown | ProblemKind::DiskLow | ProblemKind::BrokenPath
                if !TUNNELS.contains(&object.as_str()) =>
            {
                let named: Vec<_> = self.nodes.values().filter(|node| node.facts.hostname == *object).collect();
                if named.is_empty() {
                    return Some(format!("node {object} is removed"));
                }
                named.iter().all(|node| node.state == NodeState::Down).then(|| format!("node {object} stays down"))
            }
            ProblemKind::Backup if self.backups.is_none() => Some("the cluster's backups are switched off".to_owned()),
            ProblemKind::Held if !self.notifications.contains_key(object) => {
                Some(format!("notification {object} is removed"))
            }
            _ => None,
        }
    }

    fn lost_subject_of_stack(&self, stack: &Stack, problem: &Problem) -> Option<String> {
        let object = &problem.object;
        match problem.kind {
            ProblemKind::Backup => {
                let Some(policy) = stack.data.scheduled() else {
                    return Some(format!("stack {object} no longer has a schedule of snapshots"));
                };
                let has_dropped_repo = policy.repo.is_none() && !self.repositories_of(object).is_empty();
                has_dropped_repo.then(|| format!("stack {object} no longer has a repository"))
            }
            ProblemKind::Replica => {
                let volume =
                    self.volumes.get(object).filter(|volume| volume.replication.is_some() && !volume.users.is_empty());
                volume.is_none().then(|| format!("volume {object} is no longer replicated"))
            }
            ProblemKind::Certificate => {
                let mut routes = self.stack_routes(&stack.name);
                let is_served = routes
                    .any(|served| served.route.host == *object && served.route.tls != orch_spec::ingress::Tls::None);
                (!is_served).then(|| format!("{object} no longer has a route with TLS"))
            }
            _ if problem.services.first() == Some(object) => self.lost_service(stack, object),
            _ => None,
        }
    }

    fn lost_service(&self, stack: &Stack, name: &str) -> Option<String> {
        let Some(service) = stack.services.get(name) else { return Some(format!("service {name} is removed")) };
        if self.revision(service.revision).spec.deploy.mode.is_job() {
            return None;
        }
        let mut replicas = self.service_tasks(&stack.name, name).filter(|task| task.is_replica());
        replicas.all(|task| task.is_kept_stopped()).then(|| format!("service {name} is stopped"))
    }
}
