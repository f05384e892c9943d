//! Draws sequences. The draw leans towards what people do after a mistake: they repeat a command, edit and try again, run `down` and `up`,
//! or follow the hint.
//!
//! In the templates of commands, `<a|b>` is a choice, and `$name` a variable that has one value within a step. The world fills in `%spec`,
//! `%task:CONTAINER` and `%keyNUMBER` (a file with that number) when the command runs.

mod consequences;

use std::collections::BTreeMap;

use nix::sys::signal::Signal;

use super::fault::Fault;
use super::stack_file::{BINDS, CHANGES, FAULTS, FOLDERS, SETTINGS, TYPOS};
use super::step::{Command, Sequence, Setup, Step};
use crate::random::SeededRandom;

/// Steps of a sequence: enough to get far from a new host, and few enough to shrink.
const LENGTH: usize = 40;

const UP: &str = "orch up <-d|-d|--wait|--wait|--wait --snapshot|--rollback>";
const STANDALONE: &str = "orch container <run -d|run -d|create> --name $solo --init <|--volume /anonymous|--volume $volume:/data> solo sleep infinity";
const PRUNE: &str = "orch <image prune -f -a|volume prune -f -a|system prune -f -a --all-volumes>";
/// Requests are quick enough to be repeated many times during one command.
const QUICK_PRUNES: &[&str] = &[
    r#"api POST /v1/prune {"containers":false,"images":false,"all_images":false,"volumes":true,"all_volumes":<true|false>} = volume prune <-a|>"#,
    "socket POST /volumes/prune<|?filters=%7B%22all%22:[%22true%22]%7D> = volume prune <|-a>",
    "socket POST /<containers|networks>/prune = <container|network> prune",
    "socket POST /images/prune?filters=%7B%22dangling%22:[%22false%22]%7D = image prune -a",
];
const DOWN: &str = "orch <down|down|down -v|--profile * down -v>";
const APPLY: &str = r#"api POST /v1/stacks/$base/apply {"spec":%spec} = --copy - up -d db"#;
/// The ways to deploy a file.
const WAYS_UP: &[&str] = &[
    UP,
    "orch up --wait --snapshot",
    "orch up -d <tool|$service>",
    "orch ci -- true",
    "orch --copy fix up -d",
    "docker compose up -d",
    APPLY,
];
const WAY_DOWN: &str = "orch <down|down|down -v|rm -f -s $server|rm -f -s|--env-file test.env down -v>";
const WAY_BACK: &str =
    "orch <undo|undo|snapshot restore s1|snapshot restore --data-only s1|snapshot restore --data-only s1|rollback>";
/// What people do with a stack that is down, and whose data they want to keep.
const WHILE_DOWN: &[&str] = &[
    "orch <||--copy auto> ci -- true",
    "orch <ci -- true|up -d --ttl 1h>",
    "orch <run --rm db true|create|snapshot create --force s2>",
    "orch <system prune -f -a|plan>",
    WAY_BACK,
];
/// What a colleague does who wants the opposite of `up`.
const CONTRARY: &str = "orch <down|down -t 0|down -v|stop|kill|rm -f -s|pause>";
/// Only as the last step.
const LEAVE: &str = "orch cluster leave --force";

const RELEASES_AND_SNAPSHOTS: &[&str] = &[
    "orch snapshot create <|--force|--force --stop> $snapshot",
    "orch snapshot create --force $snapshot",
    "orch <|-p $stack> snapshot restore <|--data-only> $snapshot",
    "orch snapshot restore $snapshot",
    "orch <|-p $stack> reset -t 0 $snapshot",
    "orch undo",
    "orch rollback <||1|2>",
    "orch up --rollback <|--snapshot>",
    "orch up --wait --snapshot",
    "orch snapshot rm $snapshot",
    "orch snapshot <push|pull> $snapshot --repo %repository",
    "orch snapshot push --force $snapshot --repo %repository",
    "orch snapshot restore <latest|$snapshot> --repo %repository",
    "orch snapshot verify <|$snapshot> --repo %repository --wait-timeout 20",
    "orch up -d --from <$snapshot|now>",
    "orch snapshot create --force <--stop|--max-pause 5s> $snapshot",
    "orch snapshot restore --all $snapshot",
    "orch snapshot rm $snapshot --repo %repository",
    "orch --copy auto ci --from $snapshot -- true",
];

/// Commands by subject, with the smallest setup that has them. A sequence draws from a few subjects, so that their commands meet.
const SUBJECTS: &[(Setup, &[&str])] = &[
    (
        Setup::Single,
        &[
            UP,
            "orch up <-d|--wait> <--force-recreate|-V|--remove-orphans|--no-recreate|--no-deps $service|$service|--scale web=$count>",
            "orch --profile tools up -d",
            "orch up -d tool",
            "orch create <|--force-recreate>",
            "orch <start|stop|restart|kill|pause|unpause> <|$service>",
            "orch <start|restart> --wait",
            "orch scale web=$count",
            "orch run <|--no-deps> <--rm $service true|-d $service sleep 600>",
            "orch job run seed",
            "orch job rm <|--force> seed 1",
            "orch up --exit-code-from tool tool",
            "orch up -d <--always-recreate-deps web|-t 0 --force-recreate|--change-passphrase|--pull never>",
            "orch up --no-start = create",
            "orch <stop -t 0|restart -t 0|restart --no-deps> $server",
            "orch scale --no-deps web=$count",
            "orch run --rm <--remove-orphans|--volume $volume:/more:ro> web true",
        ],
    ),
    (
        Setup::Single,
        &[
            DOWN,
            "orch <-p $stack|--profile tools|--env-file test.env> down <|-v>",
            "orch down <|-v> <$service|--remove-orphans|--rmi all|-t 0>",
            "orch <undo|undo|down -v --erase>",
            "orch rm -f <|-s> <|-v> <|$service>",
            "orch <|--copy auto> ci -- true",
            "orch up -d --ttl 1h",
            "orch plan",
            "orch why $service",
            "orch notify <add team --url http://127.0.0.1:9/hook|add pulse --url http://127.0.0.1:9/ping --heartbeat 1s|rm team|test team>",
        ],
    ),
    (Setup::Single, RELEASES_AND_SNAPSHOTS),
    (
        Setup::Single,
        &[
            "orch volume prune -f <|-a> <||--erase>",
            "orch system prune -f <|-a> <|--volumes|--all-volumes>",
            "orch <container|network> prune -f",
            "orch image prune -f -a",
            "orch image rm <|--force> solo",
            "orch volume <rm|rm --force|create> $volume",
            "orch <undo|undo|volume rm --erase> $volume",
            "orch volume import <|-f> $volume %archive",
        ],
    ),
    (
        Setup::Single,
        &[
            STANDALONE,
            "orch container run --rm <--volume /anonymous|--volume $volume:/data> solo true",
            "orch container <start|stop|restart|kill|pause|unpause> $container",
            "orch container rm <|-f> <|-v> $container",
            "orch container prune -f",
            "orch image prune -f -a",
            "orch network <create|rm> extra",
            "orch network <connect|disconnect|disconnect --force> extra $container",
        ],
    ),
    (
        Setup::Single,
        &[
            "orch service update $stack_web <--force|--env-add VERSION=$count|--replicas $count>",
            "orch service update $stack_web <--image busybox|--env-rm VERSION|--update-order start-first|--update-failure-action rollback>",
            "orch service update --rollback $stack_$server = service rollback $stack_$server",
            "orch service rollback $stack_$server",
            "orch service scale $stack_web=$count",
            "orch service rm $stack_$service",
            "orch secret update users <users1|users2>",
            "orch secret rm users",
            "orch secret create users users1",
        ],
    ),
    (
        Setup::Single,
        &[
            "docker compose <up -d|up --wait|down|down -v|stop|start|restart|create>",
            "docker-compose <rm -f -s -v|down -v|up -d --force-recreate> $service",
            "docker <stop|start|restart|kill> $container = container <stop|start|restart|kill> $container",
            "docker rm <-f|-v|-f -v> $container = container rm <-f|-v|-f -v> $container",
            "docker volume <rm $volume|prune -f|prune -f -a>",
            "docker system prune -f -a --volumes = system prune --volumes",
        ],
    ),
    (
        Setup::Single,
        &[
            "socket POST /containers/$container/<start|stop|restart|kill|pause|unpause> = container <start|stop|restart|kill|pause|unpause> $container",
            "socket DELETE /containers/$container<|?force=1|?force=1&v=1> = container rm <|-f|-f -v> $container",
            r#"socket POST /containers/create?name=$solo {"Image":"solo","Cmd":["sleep","infinity"],"HostConfig":{"Init":true,"Binds":["$volume:/data"]}} = container create --name $solo"#,
            "socket POST /<containers|volumes|networks>/prune = <container|volume|network> prune",
            "socket POST /volumes/prune?filters=%7B%22all%22:[%22true%22]%7D = volume prune -a",
            "socket POST /images/prune?filters=%7B%22dangling%22:[%22false%22]%7D = image prune -a",
            "socket DELETE /images/solo = image rm solo",
            r#"socket POST /volumes/create {"Name":"$volume"} = volume create $volume"#,
            "socket DELETE /volumes/$volume = volume rm $volume",
            "socket DELETE /networks/$stack_default = network rm $stack_default",
        ],
    ),
    (
        Setup::Single,
        &[
            APPLY,
            r#"api POST /v1/stacks/$stack/down {"volumes":<true|false>} = -p $stack down <-v|>"#,
            r#"api POST /v1/stacks/$stack/act {"action":"<start|stop|restart|kill|remove>"} = -p $stack <start|stop|restart|kill|rm>"#,
            r#"api POST /v1/stacks/$stack/scale {"services":{"web":$count}} = -p $stack scale web=$count"#,
            r#"api POST /v1/stacks/$stack/snapshots {"action":{"restore":{<|"name":"$snapshot">}}} = -p $stack <undo|snapshot restore $snapshot>"#,
            r#"api POST /v1/stacks/$stack/reset {"snapshot":"$snapshot","timeout":0} = -p $stack reset $snapshot"#,
            r#"api POST /v1/services/$stack_web/update {"force":true} = service update $stack_web"#,
            "api POST /v1/services/$stack_$server/rollback = service rollback $stack_$server",
            "api POST /v1/stacks/$stack/rollback {} = -p $stack rollback",
            "api POST /v1/services/$stack_seed/run = -p $stack job run seed",
            "api DELETE /v1/services/$stack_$service = service rm $stack_$service",
            r#"api POST /v1/tasks/%task:$container/desired {"desired":"<stopped|running|removed>"} = container <stop|start|rm -f> $container"#,
            "api DELETE /v1/<volumes|node/volumes>/$volume = volume rm $volume",
            r#"api POST /v1/volumes/$volume/remove "all" = volume rm $volume"#,
            "api DELETE /v1/networks/$stack_default = network rm $stack_default",
            "api DELETE /v1/containers/$container?force=<true|false>&volumes=false = container rm <-f|> $container",
            "api POST /v1/containers/$container/<start|stop|restart|kill|pause|unpause> {} = container <start|stop|restart|kill|pause|unpause> $container",
            r#"api POST /v1/prune {"containers":true,"images":true,"all_images":true,"volumes":true,"all_volumes":<true|false>} = system prune --volumes <--all-volumes|>"#,
        ],
    ),
    (
        Setup::Cluster,
        &[
            "alice <up -d|up --wait|down|down|down -v|ci -- true|undo|rollback|plan|stop|rm -f -s -v>",
            "alice snapshot <create --force|restore|inspect> $snapshot",
            "alice snapshot <verify|restore latest|push $snapshot> --repo %repository",
            "alice volume <rm $volume|prune -f -a>",
            "alice service <inspect|rollback> $stack_web",
            "alice secret inspect users",
        ],
    ),
    (
        Setup::Cluster,
        &[
            r#"socket POST /services/$stack_web/update {"TaskTemplate":{<"ForceUpdate":$count|"ContainerSpec":{"Hostname":"h$count"}>}} = service update $stack_web"#,
            r#"socket POST /services/$stack_web/update {<"Mode":{"Replicated":{"Replicas":$count}}|"Labels":{"n":"$count"}|>} = service update $stack_web"#,
            "socket POST /services/$stack_web/update?rollback=previous {} = service rollback $stack_web",
            r#"socket POST /services/create {"Name":"$stack_$server","Labels":{"com.docker.stack.namespace":"$stack"},"TaskTemplate":{"ContainerSpec":{"Image":"none"}}} = service create $stack_$server"#,
            r#"socket POST /services/create {"Name":"$stack_side","Labels":{"com.docker.stack.namespace":"$stack"},"Mode":{"Replicated":{"Replicas":<0|1>}},"TaskTemplate":{"ContainerSpec":{"Image":"busybox","Init":true,"Command":["sleep","infinity"],"Mounts":[<|{"Type":"volume","Source":"$volume","Target":"/read","ReadOnly":true}>]}}} = service create $stack_side"#,
            "socket DELETE /services/$stack_side = service rm $stack_side",
            "socket DELETE /services/$stack_$service = service rm $stack_$service",
            r#"socket POST /secrets/users/update {"Labels":{"n":"$count"}} = secret label users"#,
            "socket DELETE /secrets/users = secret rm users",
        ],
    ),
    (
        Setup::Three,
        &[
            r#"socket POST /nodes/host$host/update {"Availability":"<active|drain>"} = node update host$host"#,
            "orch volume mv $stack_data host$host",
            "orch volume mv $stack_data host$host",
            "orch volume pin <|--empty> $stack_data host$host --wait-timeout 20",
            "orch volume rm --node host$host $volume",
            "orch node drain -d host$host",
            "orch node update host$host --availability active",
            "orch cluster rebalance <|--max 1>",
            "orch service update $stack_web <--constraint-add|--constraint-rm> node.hostname==host$host",
            "orch system prune -f --all-nodes --volumes <|-a --all-volumes>",
            r#"api POST /v1/volumes/$stack_data/place {"step":"move","node":"host$host"} = volume mv $stack_data"#,
        ],
    ),
];

/// Every command line and request that the templates stand for: `orch volume rm $volume`, `api DELETE /v1/volumes/$volume`.
#[must_use]
pub fn generated() -> Vec<String> {
    let templates = SUBJECTS.iter().flat_map(|(_, templates)| *templates).chain(consequences::COMMANDS);
    // The longest list has a dozen choices. Each choice stands in one line, though not with each choice of the other lists.
    let lines = templates.flat_map(|template| (0..12).map(|turn| choose(template, |count| turn % count)));
    lines.map(|line| line.split(" = ").next().unwrap_or_default().to_owned()).collect()
}

/// Makes the choices of a template. The lists in the meaning of a command repeat the choices of the lists before them.
fn choose(template: &str, mut pick: impl FnMut(usize) -> usize) -> String {
    let (mut line, mut picks, mut rest) = (String::new(), Vec::new(), template);
    while let Some((before, after)) = rest.split_once('<') {
        let (list, after) = after.split_once('>').expect("a list of choices ends");
        let choices: Vec<&str> = list.split('|').collect();
        line += before;
        if line.contains(" = ") {
            line += choices[picks.remove(0)];
        } else {
            picks.push(pick(choices.len()));
            line += choices[picks[picks.len() - 1]];
        }
        rest = after;
    }
    (line + rest).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// What a sequence is mostly about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Focus {
    /// A few subjects that its seed chooses.
    Any,
    /// Releases and backups.
    Releases,
    /// Changes that open, start or end something, or give a service other data.
    Consequences,
    /// Faults of the disk and the clock of a single host.
    Faults,
}

struct Generator {
    random: SeededRandom,
    setup: Setup,
    subjects: Vec<&'static [&'static str]>,
    /// The folder in which the operator works now.
    folder: &'static str,
    /// Whether the bound client does the work in the folder of her stack.
    is_bound: bool,
    variables: BTreeMap<&'static str, String>,
    steps: Vec<Step>,
}

/// The sequence of a seed.
#[must_use]
pub fn draw(seed: u64, setup: Setup, focus: Focus) -> Sequence {
    let random = SeededRandom::from(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let (subjects, variables, steps) = Default::default();
    let mut it = Generator { random, setup, subjects, folder: "shop", is_bound: false, variables, steps };
    let known: Vec<_> = SUBJECTS.iter().filter(|(least, _)| *least <= setup).collect();
    it.subjects = (0..4).map(|_| it.pick(&known).1).collect();
    it.subjects.extend(known.iter().filter(|(least, _)| *least == setup && setup != Setup::Single).map(|it| it.1));
    if focus == Focus::Releases {
        it.subjects[..2].fill(RELEASES_AND_SNAPSHOTS);
    }
    if focus == Focus::Consequences {
        it.subjects.extend([consequences::COMMANDS; 2]);
    }
    for folder in ["shop", "blog"] {
        it.folder = folder;
        if focus == Focus::Consequences {
            it.add_settings();
        }
        for _ in 0..4 {
            let feature = it.pick(SETTINGS);
            it.edit(&format!("+{feature}"));
        }
        if setup != Setup::Three && it.below(4) == 0 {
            it.edit("+bound");
        }
        if it.below(4) == 0 {
            it.begin_with_standalone_container();
        }
        it.run("orch up -d");
        if folder == "shop" && it.below(2) == 0 {
            it.run("orch up -d tool");
        }
        it.run("orch snapshot create s1");
    }
    it.folder = "shop";
    // Half of the steps about consequences are edits, which take no time.
    let end = it.steps.len() + if focus == Focus::Consequences { 2 * LENGTH } else { LENGTH };
    while it.steps.len() < end {
        if focus == Focus::Consequences && it.below(3) == 0 {
            it.risk();
        } else if focus == Focus::Faults && it.below(3) == 0 {
            it.add_fault();
        } else if it.below(if focus == Focus::Releases { 2 } else { 20 }) == 0 {
            it.release_or_backup()
        } else {
            it.next_steps()
        }
    }
    if setup == Setup::Cluster && it.below(2) == 0 {
        it.run(LEAVE);
    }
    if focus == Focus::Faults {
        let fault = it.pick(&[Fault::ReadOnly, Fault::ReadOnly, Fault::FullDisk, Fault::NoInodes]);
        it.steps.push(Step::Breakdown(fault));
    }
    Sequence { setup, steps: it.steps }
}

impl Generator {
    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.random.below(end as u64)).expect("it is below a usize")
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    fn stack(&self) -> &'static str {
        FOLDERS.iter().find(|(folder, ..)| *folder == self.folder).map_or("", |(.., stack)| stack)
    }

    /// The stack of the file, also in the folder of a copy.
    fn base(&self) -> &'static str {
        self.stack().trim_end_matches("-fix")
    }

    fn host(&mut self) -> usize {
        if self.setup == Setup::Three { 1 + self.below(3) } else { 1 }
    }

    fn draw_variables(&mut self) {
        let (stack, server) = (self.stack(), self.pick(&["db", "web"]));
        let solo = self.pick(&["solo1", "solo2"]);
        let container = [solo, &format!("{stack}-{server}-1")][self.below(2)].to_owned();
        let volume = ["own", "shop_data", &format!("{stack}_data"), "shop_tools"][self.below(4)].to_owned();
        self.variables = BTreeMap::from([
            ("$stack", stack.to_owned()),
            ("$base", self.base().to_owned()),
            ("$server", server.to_owned()),
            ("$service", self.pick(&[server, server, server, "seed"]).to_owned()),
            ("$solo", solo.to_owned()),
            ("$container", container),
            ("$volume", volume),
            ("$snapshot", self.pick(&["s1", "s1", "s2"]).to_owned()),
            ("$count", self.below(3).to_string()),
            ("$host", self.host().to_string()),
            ("$serial", self.steps.len().to_string()),
        ]);
    }

    fn fill(&mut self, template: &str) -> Command {
        let line = choose(template, |count| self.below(count));
        let line = self.variables.iter().fold(line, |line, (name, value)| line.replace(name, value));
        let is_bound = self.setup != Setup::Single && self.folder == "blog" && self.is_bound;
        let line =
            line.strip_prefix("orch ").filter(|_| is_bound).map_or(line.clone(), |words| format!("alice {words}"));
        // Standalone containers and their volumes exist on one host only.
        let is_of_first = ["solo", " own", "/own", "alice ", "socket "].iter().any(|word| line.contains(word));
        let host = if is_of_first { 1 } else { self.host() };
        let folder = if line.starts_with("alice ") && self.below(5) > 0 { "blog" } else { self.folder };
        Command::parse(&format!("{folder}@{host} {line}")).expect("a template is a command")
    }

    fn any_command(&mut self) -> Command {
        let subjects = self.subjects.clone();
        let templates = self.pick(&subjects);
        let template = self.pick(templates);
        self.fill(template)
    }

    fn run(&mut self, template: &str) {
        let command = self.fill(template);
        self.steps.push(Step::Run(command));
    }

    fn edit(&mut self, change: &str) {
        self.steps.push(Step::Edit { stack: self.base().to_owned(), change: change.to_owned() });
    }

    /// Mostly short: most commands take less than half a second.
    fn delay(&mut self) -> u64 {
        let most = self.pick(&[20, 100, 300, 1200]);
        self.random.below(most)
    }

    /// A command, a third of the time beside another one.
    fn add(&mut self, command: Command) {
        let is_program = !matches!(command.program.as_str(), "api" | "socket");
        let step = match self.below(18) {
            0..6 => {
                let (delay, other) = (self.delay(), self.any_command());
                if self.below(3) == 0 { Step::Both(other, delay, command) } else { Step::Both(command, delay, other) }
            }
            6 if is_program => Step::Kill(self.pick(&[Signal::SIGINT, Signal::SIGKILL]), self.delay(), command),
            7 => Step::Crash(self.delay(), command),
            8..13 if command.program == "orch" && command.words.contains("down") => Step::Rehearse(command),
            _ => Step::Run(command),
        };
        self.steps.push(step);
    }

    /// A command during a fault that needs no boot.
    fn add_fault(&mut self) {
        self.draw_variables();
        let fault = self.pick(&[Fault::FullDisk, Fault::NoInodes, Fault::ClockAhead, Fault::ClockBehind, Fault::Pause]);
        let command = match self.below(3) {
            0 => self.any_command(),
            _ => {
                let template = self.pick(&[UP, UP, DOWN, WAY_BACK, "orch snapshot create --force $snapshot"]);
                self.fill(template)
            }
        };
        self.steps.push(Step::Fault(fault, command));
    }

    fn add_template(&mut self, template: &str) {
        let command = self.fill(template);
        self.add(command);
    }

    fn add_any(&mut self) {
        let command = self.any_command();
        self.add(command);
    }

    fn next_steps(&mut self) {
        if self.below(6) == 0 {
            self.folder = self.pick(&["shop", "shop", "shop", "blog", "blog", "fix"]);
        }
        self.draw_variables();
        self.is_bound = self.below(3) == 0;
        match self.below(55) {
            0 | 1 => self.steps.extend(self.steps.last().cloned()),
            2 | 3 => self.add_template(UP),
            4 => {
                self.add_template(DOWN);
                self.add_any();
                self.add_template(UP);
            }
            5..9 => {
                let features = self.pick(&[SETTINGS, SETTINGS, CHANGES]);
                let change = format!("{}{}", self.pick(&["+", "+", "-"]), self.pick(features));
                self.edit(&change);
                self.edit("version");
                self.add_template(UP);
            }
            9 | 10 => {
                let fault = self.pick(FAULTS);
                self.with_feature(fault, UP, "orch <undo|rollback|service rollback $stack_web|up --wait --snapshot>");
            }
            11 | 13 => {
                let typo = self.pick(TYPOS);
                // A typo in `name` selects the stack of the folder, and only that of `blog` has the name of another.
                self.folder = if typo == "nmae" { "blog" } else { self.folder };
                self.draw_variables();
                self.with_feature(typo, UP, "orch <down|down -v|down -v|rm -f -s -v|stop>");
            }
            12 if self.setup == Setup::Three => self.steps.push(Step::Lose),
            14 | 15 => {
                let protection = self.pick(&["+guarded", "+guarded", "+egress", "+replicated"]);
                self.edit(protection);
                self.edit("version");
                self.add_template("orch up --wait --snapshot");
                if self.below(2) == 0 {
                    self.run("orch down");
                }
                self.add_template("orch <undo|rollback|service rollback $stack_web|snapshot restore s1>");
            }
            // A prune of cron comes whenever it comes.
            16 | 17 => {
                let command = if self.below(2) == 0 { self.any_command() } else { self.fill(STANDALONE) };
                let (prune, delay) = (self.fill(PRUNE), self.delay() / 4);
                let prune_is_second = self.below(2) == 0;
                self.steps.push(if prune_is_second {
                    Step::Both(command, delay, prune)
                } else {
                    Step::Both(prune, delay, command)
                });
            }
            18 | 19 => self.steps.push(Step::Ask),
            20..27 => self.round_trip(),
            27..30 => {
                let (template, prune) =
                    (self.pick(&[STANDALONE, STANDALONE, UP, WAY_BACK, WAY_BACK]), self.pick(QUICK_PRUNES));
                self.edit("version");
                // The command then makes volumes that did not exist.
                if template != STANDALONE && self.below(2) == 0 {
                    self.run(WAY_DOWN);
                }
                let step = Step::Throughout(self.fill(template), self.fill(prune));
                self.steps.push(step);
            }
            30..33 => self.while_down(),
            33..36 => {
                let change = self.pick(&["+slow", "+slow", "version"]);
                self.edit(change);
                self.run("orch <down|down|stop|plan>");
                let (way, delay) = (self.pick(&WAYS_UP[..2]), self.random.below(1500));
                let step = Step::Both(self.fill(way), delay, self.fill(CONTRARY));
                self.steps.push(step);
            }
            36 | 37 if self.setup == Setup::Three => {
                self.folder = "shop";
                ["+replicated", "+own-image"].into_iter().for_each(|change| self.edit(change));
                self.run("orch up --wait");
                self.steps.push(Step::Lose);
            }
            // A removal has looked at what is in use, and then has to wait.
            38 | 39 => {
                let (removal, user) =
                    (self.pick(&[PRUNE, "orch image rm solo"]), self.pick(&[STANDALONE, STANDALONE, UP]));
                let step = Step::Busy(self.fill(removal), self.delay() / 4, self.fill(user));
                self.steps.push(step);
            }
            _ => self.add_any(),
        }
        if self.below(3) == 0 {
            self.steps.push(Step::Hint);
        }
    }

    /// The data is older than the stack, and the first file may not fit it.
    fn begin_with_standalone_container(&mut self) {
        self.draw_variables();
        self.run("orch container run -d --name solo1 --init --volume $stack_data:/data solo sleep infinity");
        self.run("orch container rm -f solo1");
        let (change, way) = (self.pick(CHANGES), self.pick(&[UP, APPLY]));
        self.edit(&format!("+{change}"));
        self.run(way);
        self.edit(&format!("-{change}"));
    }

    /// A stack is down for some commands. Its data has no container that holds it.
    fn while_down(&mut self) {
        (self.folder, self.is_bound) = self.pick(&[("shop", false), ("blog", false), ("blog", true)]);
        self.draw_variables();
        self.run("orch down");
        for _ in 0..2 {
            let template = self.pick(WHILE_DOWN);
            self.add_template(template);
        }
        self.add_template(UP);
    }

    /// Any way down, any edit, any way up, and any way back. The other stack may be down meanwhile.
    fn round_trip(&mut self) {
        self.folder = self.pick(&["shop", "shop", "blog", "blog", "fix"]);
        self.draw_variables();
        match self.below(6) {
            0..4 => self.run(WAY_DOWN),
            4 if self.folder == "blog" => self.run("orch -p shop down"),
            _ => {}
        }
        let features = self.pick(&[SETTINGS, CHANGES, FAULTS]);
        let (feature, way) = (self.pick(features), self.pick(WAYS_UP));
        self.with_feature(feature, way, WAY_BACK);
    }

    fn release_or_backup(&mut self) {
        self.folder = "shop";
        self.draw_variables();
        let (bind, _) = self.pick(&[BINDS[0], BINDS[0], BINDS[1]]);
        // The hosts of a sequence have one file system, and so cannot have a folder each.
        if self.setup != Setup::Three && self.below(3) == 0 {
            let sign = self.pick(&["+", "+", "-"]);
            self.edit(&format!("{sign}{bind}"));
        }
        match self.below(7) {
            0 | 1 => self.scheduled_backups(),
            2 => {
                self.run("orch up -d");
                self.run("orch snapshot create --force s2");
                self.add_template("orch snapshot push --force s2 --repo %repository");
                self.run("orch snapshot rm s2");
                self.add_template("orch <down -v|down|plan|snapshot verify s2 --repo %repository --wait-timeout 20>");
                self.add_template("orch snapshot restore <s2|latest> --repo %repository");
            }
            3 => {
                self.edit("+migrated");
                self.edit("version");
                self.add_template("orch up --wait --snapshot");
                self.add_template("orch <undo|rollback|undo --dry-run>");
            }
            _ => self.failed_release(),
        }
    }

    /// Backups before and after something that may cost the data.
    fn scheduled_backups(&mut self) {
        self.edit("+scheduled");
        self.run("orch up -d");
        self.steps.push(Step::Backup);
        match self.below(4) {
            0 => self.add_any(),
            1 => self.edit("+renamed"),
            _ => self.add_template("orch <down -v|down -v|down|rm -f -s -v>"),
        }
        let restore = "orch snapshot restore latest --repo %repository";
        let next = self.pick(&[restore, "orch volume prune -f -a", "orch up -d"]);
        self.add_template(next);
        self.run("orch up -d");
        self.steps.extend([Step::Backup, Step::Backup]);
        self.add_template("orch snapshot <verify --wait-timeout 20|restore latest>");
        self.edit("-scheduled");
    }

    /// A bad version, what people try then, and the way back.
    fn failed_release(&mut self) {
        let fault = self.pick(FAULTS);
        self.edit("+before_up");
        self.edit(&format!("+{fault}"));
        for _ in 0..=self.below(2) {
            self.edit("version");
            self.add_template("orch up <--wait|--wait|-d|--rollback>");
        }
        self.steps.push(Step::Ask);
        match self.below(4) {
            0 => self.add_any(),
            1 => ["orch stop", "orch start"].into_iter().for_each(|it| self.add_template(it)),
            2 => self.add_template("orch <restart|scale web=$count|run --rm web true>"),
            _ => {}
        }
        self.add_template("orch <undo|rollback>");
        self.edit(&format!("-{fault}"));
    }

    /// A mistake in the file, two commands, and its correction.
    fn with_feature(&mut self, feature: &str, first: &str, second: &str) {
        self.edit(&format!("+{feature}"));
        self.edit("version");
        self.add_template(first);
        self.add_template(second);
        self.edit(&format!("-{feature}"));
    }
}
