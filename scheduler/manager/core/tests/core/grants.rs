//! What a bound client keeps, gets back and may not drop of what an admin has given her stack.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_assignment::NodeReport;
use orch_core::security::ClientGrant;
use orch_core::{
    Answer, Command, DataCommand, Down, Initiator, MemberChange, NetworkDefinition, NewNetwork, NewObject, NewVolume,
    Now, ObjectKind, Refusal, RestoreStack, RestoreTarget, UpOptions, rules,
};
use orch_spec::model::ContentBytes;
use orch_spec::role::Role;

use crate::fleet::Fleet;
use crate::releases::snapshot;
use crate::world::stack_with;

const ADMIN: Option<&str> = None;
/// She is bound to the stack `web`.
const ALICE: Option<&str> = Some("alice.1");

const PLAIN: &str = "services: {app: {image: plain}}";

/// Files with something that only an admin can give, each with the word that the refusal has.
const GIFTS: [(&str, &str); 13] = [
    ("{services: {app: {image: app, networks: [proxy]}}, networks: {proxy: {external: true}}}", "proxy"),
    ("{services: {app: {image: app}}, networks: {default: {name: front}}}", "front"),
    ("{services: {app: {image: app}}, networks: {default: {ipam: {config: [{subnet: 9.9.9.0/24}]}}}}", "9.9.9.0/24"),
    (
        "{services: {app: {image: app}}, networks: {default: {driver_opts: {com.docker.network.bridge.name: br7}}}}",
        "bridge.name",
    ),
    ("{services: {app: {image: app, volumes: ['books:/b']}}, volumes: {books: {external: true}}}", "books"),
    ("{services: {app: {image: app, secrets: [word]}}, secrets: {word: {external: true}}}", "word"),
    ("{services: {app: {image: app, configs: [rules]}}, configs: {rules: {external: true}}}", "rules"),
    ("services: {app: {image: app, container_name: front}}", "front"),
    ("services: {app: {image: app, volumes: ['/srv/uploads:/u']}}", "/srv/uploads"),
    ("services: {app: {image: app, logging: {driver: syslog}}}", "logging.driver"),
    ("services: {app: {image: 'sha256:0123456789abcdef'}}", "by its ID"),
    ("services: {app: {image: app, volumes: [{type: image, source: abcdef0123456789, target: /f}]}}", "by its ID"),
    ("services: {app: {image: app, x-ingress: {host: blog.test, path: /shop, tls: none}}}", "blog.test"),
];

fn add_client(fleet: &mut Fleet, name: &str, role: Role, stacks: &[&str]) {
    let stacks = stacks.iter().map(|it| (*it).to_owned()).collect();
    fleet
        .state
        .security
        .clients
        .insert(name.to_owned(), ClientGrant { role, expires_at: u64::MAX, created_at: 1, stacks });
}

fn with_rules(newest: u32) -> Fleet {
    let mut fleet = Fleet::with_rules(1, newest);
    fleet.broken.insert("broken".to_owned(), 1);
    add_client(&mut fleet, "alice.1", Role::Deploy, &["web"]);
    let object = |kind, name: &str| {
        let content = Arc::new(ContentBytes(b"ann:one".to_vec()));
        Command::CreateObject(NewObject { kind, name: name.to_owned(), content, labels: BTreeMap::new() })
    };
    let objects = [
        Command::CreateNetwork(NewNetwork { name: "proxy".into(), definition: NetworkDefinition::default() }),
        Command::CreateVolume(NewVolume { name: "books".to_owned(), ..NewVolume::default() }),
        object(ObjectKind::Secret, "word"),
        object(ObjectKind::Config, "rules"),
    ];
    for command in objects {
        send(&mut fleet, ADMIN, command).expect("it is new");
    }
    up_of(&mut fleet, ADMIN, "blog", "services: {app: {image: blog, x-ingress: {host: blog.test, tls: none}}}")
        .expect("the host is free");
    fleet
}

fn fleet() -> Fleet {
    with_rules(rules::NEWEST)
}

fn send(fleet: &mut Fleet, client: Option<&str>, command: Command) -> Result<Answer, Refusal> {
    fleet.initiator = client.map(|name| Initiator::Client(name.to_owned()));
    let result = fleet.apply(command).result;
    fleet.initiator = None;
    fleet.settle();
    fleet.pass(30_000);
    result
}

/// The variables `ONE` and `TWO` have contents for secrets.
fn apply(fleet: &Fleet, stack: &str, text: &str, options: UpOptions) -> Command {
    let variables = ["ONE", "TWO"].map(|name| (name.to_owned(), format!("ann:{name}"))).into();
    Command::ApplyStack(fleet.request(&Arc::new(stack_with(stack, text, &variables)), options))
}

fn up_of(fleet: &mut Fleet, client: Option<&str>, stack: &str, text: &str) -> Result<Answer, Refusal> {
    send(fleet, client, apply(fleet, stack, text, UpOptions::default()))
}

fn up(fleet: &mut Fleet, client: Option<&str>, text: &str) -> Result<Answer, Refusal> {
    up_of(fleet, client, "web", text)
}

fn down(fleet: &mut Fleet, client: Option<&str>, stack: &str) {
    send(fleet, client, Command::RemoveStack(Down { stack: stack.to_owned(), ..Down::default() })).expect("it exists");
    assert!(!fleet.state.stacks.contains_key(stack));
}

fn roll_back(fleet: &mut Fleet, client: Option<&str>, release: u64) -> Result<Answer, Refusal> {
    send(fleet, client, Command::RollbackStack { stack: "web".to_owned(), release: Some(release) })
}

fn restore(fleet: &mut Fleet, client: Option<&str>, source: &str) -> Result<Answer, Refusal> {
    let id = format!("replaced{}", fleet.state.index);
    let reserve = DataCommand::Reserve { id: id.clone(), stack: "web".to_owned(), nodes: Default::default() };
    fleet.apply(Command::Data(reserve)).result.expect("the ID is free");
    let target = RestoreTarget::Stack {
        name: "web".to_owned(),
        data_only: false,
        equal_images: BTreeMap::new(),
        folders: BTreeMap::new(),
        spared: BTreeMap::new(),
        reset: None,
    };
    let restore = RestoreStack { source: source.to_owned(), id, copied: ["data".to_owned()].into(), target };
    send(fleet, client, Command::Data(DataCommand::Restore(Box::new(restore))))
}

#[track_caller]
fn assert_forbidden(result: Result<Answer, Refusal>, word: &str) {
    match result {
        Err(Refusal::Forbidden(why)) => assert!(why.to_string().contains(word), "{why} lacks {word}"),
        other => panic!("{word}: {other:?}"),
    }
}

#[test]
fn grant_outlives_down_and_her_file_until_an_admin_takes_it_away() {
    for (file, word) in GIFTS {
        let mut fleet = fleet();
        assert_forbidden(up(&mut fleet, ALICE, file), word);
        up(&mut fleet, ADMIN, file).expect(word);
        up(&mut fleet, ALICE, PLAIN).expect(word);
        roll_back(&mut fleet, ALICE, 1).expect(word);
        up(&mut fleet, ALICE, PLAIN).expect(word);
        down(&mut fleet, ALICE, "web");
        up(&mut fleet, ALICE, file).expect(word);
        down(&mut fleet, ADMIN, "web");
        roll_back(&mut fleet, ALICE, 1).expect(word);

        // Also if the stack lacks it at that moment.
        up(&mut fleet, ALICE, PLAIN).expect(word);
        down(&mut fleet, ALICE, "web");
        up(&mut fleet, ADMIN, PLAIN).expect(word);
        assert_forbidden(up(&mut fleet, ALICE, file), word);
        if word != "blog.test" {
            assert_forbidden(roll_back(&mut fleet, ALICE, 1), word);
        }
    }
}

#[test]
fn stacks_of_an_older_version_get_their_grants_also_while_they_are_down() {
    for is_down in [false, true] {
        for (file, word) in [GIFTS[0], GIFTS[2], GIFTS[5]] {
            let mut fleet = with_rules(27);
            up(&mut fleet, ADMIN, file).expect(word);
            if is_down {
                down(&mut fleet, ALICE, "web");
            }
            assert!(fleet.state.grants.is_empty());
            send(&mut fleet, ADMIN, Command::Member(MemberChange::Rules { newest: rules::NEWEST })).unwrap();
            up(&mut fleet, ALICE, PLAIN).expect(word);
            up(&mut fleet, ALICE, file).expect(word);
        }
    }
}

#[test]
fn grant_does_not_pass_to_another_volume_of_the_same_name() {
    let mut fleet = fleet();
    let own = "{services: {app: {image: app, volumes: ['data:/d']}}, volumes: {data: {name: orders}}}";
    up(&mut fleet, ADMIN, own).unwrap();
    let reset = || Command::RemoveStack(Down { stack: "web".to_owned(), volumes: true, ..Down::default() });
    send(&mut fleet, ALICE, reset()).unwrap();
    up(&mut fleet, ALICE, own).expect("the name was given to her stack");
    send(&mut fleet, ALICE, reset()).unwrap();
    up_of(&mut fleet, ADMIN, "bank", own).unwrap();
    assert_forbidden(up(&mut fleet, ALICE, &own.replace("{name:", "{external: true, name:")), "orders");
}

#[test]
fn network_on_a_lan_that_an_admin_has_left_unused_is_closed_to_her() {
    let mut fleet = fleet();
    let lan = "{services: {app: {image: app, networks: [lan]}}, networks: {lan: {driver: macvlan, driver_opts: {parent: eth0}}}}";
    up(&mut fleet, ADMIN, lan).unwrap();
    up(&mut fleet, ALICE, PLAIN).unwrap();
    up(&mut fleet, ALICE, lan).expect("it is given");
    up(&mut fleet, ADMIN, PLAIN).unwrap();
    assert!(fleet.state.networks.contains_key(&"web_lan".into()));
    assert_forbidden(up(&mut fleet, ALICE, lan), "macvlan");
    assert_forbidden(roll_back(&mut fleet, ALICE, 1), "macvlan");
}

#[test]
fn service_that_is_as_good_as_root_is_neither_replaced_nor_brought_back() {
    let mut fleet = fleet();
    let root = "services: {app: {image: web-agent, privileged: true, volumes: ['/srv/scripts:/s']}}";
    up(&mut fleet, ADMIN, root).unwrap();
    assert_forbidden(up(&mut fleet, ALICE, PLAIN), "privileged");
    down(&mut fleet, ADMIN, "web");
    assert_forbidden(up(&mut fleet, ALICE, root), "privileged");
    assert_forbidden(up(&mut fleet, ALICE, &root.replace("privileged: true,", "")), "/srv/scripts");
    assert!(fleet.state.check_image_name("alice.1", "web-agent").is_err());
}

const WITH_SECRET: &str = "services: {app: {image: app, secrets: [key], volumes: ['data:/d']}}
secrets: {key: {environment: ONE}}
volumes: {data: {}}";

#[test]
fn no_way_back_gives_her_a_secret_that_an_admin_has_taken_away() {
    let mut fleet = fleet();
    up(&mut fleet, ADMIN, WITH_SECRET).unwrap();
    snapshot(&mut fleet, "first");
    up(&mut fleet, ADMIN, DATA).unwrap();
    assert_forbidden(roll_back(&mut fleet, ALICE, 1), "web_key");
    let of_service = Command::RollbackService { stack: "web".to_owned(), service: "app".to_owned() };
    assert_forbidden(send(&mut fleet, ALICE, of_service), "web_key");
    assert_forbidden(restore(&mut fleet, ALICE, "first"), "web_key");
    let mut pushed = fleet.state.snapshots["first"].clone();
    assert_eq!(Vec::from_iter(fleet.state.withhold_secrets(&mut pushed)), ["secret web_key"]);

    // Her own former secrets stay hers.
    up(&mut fleet, ALICE, WITH_SECRET).unwrap();
    up(&mut fleet, ALICE, DATA).unwrap();
    roll_back(&mut fleet, ALICE, 1).expect("she has sent that content");
}

#[test]
fn failure_of_her_release_brings_back_nothing_that_an_admin_has_taken_away() {
    for (client, is_back) in [(ALICE, false), (ADMIN, true)] {
        let mut fleet = fleet();
        up(&mut fleet, ADMIN, GIFTS[5].0).unwrap();
        up(&mut fleet, ADMIN, "services: {app: {image: broken, restart: 'no'}}").unwrap();
        let options = UpOptions { rollback: true, ..UpOptions::default() };
        let failing = apply(&fleet, "web", "services: {app: {image: broken, restart: 'no', command: again}}", options);
        send(&mut fleet, client, failing).unwrap();
        let deployed = fleet.state.revision(fleet.state.stacks["web"].services["app"].revision);
        assert_eq!(!deployed.files.is_empty(), is_back, "{client:?}");
        assert_eq!(
            up(&mut fleet, ALICE, &GIFTS[5].0.replace("image: app", "image: next")).is_ok(),
            is_back,
            "{client:?}"
        );
    }
}

const DATA: &str = "services: {app: {image: app, volumes: ['data:/d']}}\nvolumes: {data: {}}\n";

fn with_policy(repo: &str, secret: &str) -> String {
    format!(
        "{DATA}x-snapshots: {{schedule: 1h, repo: '{repo}', passphrase: word, credentials: word}}\nsecrets: {{word: {secret}}}"
    )
}

#[test]
fn she_keeps_backups_that_she_could_not_set_again() {
    let files = [
        with_policy("/backups", "{environment: ONE}"),
        with_policy("s3:https://company/b", "{external: true}"),
        with_policy("s3:https://company/b", "{environment: ONE}"),
    ];
    for file in files {
        let mut fleet = fleet();
        add_client(&mut fleet, "ann.1", Role::Admin, &[]);
        up(&mut fleet, Some("ann.1"), &file).unwrap();
        snapshot(&mut fleet, "first");
        assert_forbidden(up(&mut fleet, ALICE, DATA), "client:ann.1 has set the `x-snapshots`");
        assert_forbidden(up(&mut fleet, ALICE, &with_policy("s3:https://own/b", "{environment: TWO}")), "x-snapshots");
        let single = apply(&fleet, "web", DATA, UpOptions { services: vec!["app".to_owned()], ..UpOptions::default() });
        send(&mut fleet, ALICE, single.clone()).expect("it keeps the policy");
        down(&mut fleet, ALICE, "web");
        assert_forbidden(up(&mut fleet, ALICE, DATA), "x-snapshots");
        assert_forbidden(send(&mut fleet, ALICE, single), "x-snapshots");
        up(&mut fleet, ALICE, &file).expect("it is the admin's");
        assert!(!fleet.state.stacks["web"].data.has_bound_repo, "the repository is still the admin's");
        restore(&mut fleet, ALICE, "first").expect("the policy stays as it is");
    }
}

#[test]
fn she_restores_a_stack_with_a_folder_of_data_but_none_that_reaches_further() {
    let file = |settings: &str| {
        format!(
            "services: {{app: {{image: app, volumes: ['data:/d', '/srv/u:/u'], {settings}}}}}\nvolumes: {{data: {{}}}}\n"
        )
    };
    let included = file("") + "x-snapshots: {include: [/srv/u]}";
    for (file, refused) in
        [(file(""), None), (file("privileged: true"), Some("privileged")), (included, Some("x-snapshots.include"))]
    {
        let mut fleet = fleet();
        up(&mut fleet, ADMIN, DATA).unwrap();
        snapshot(&mut fleet, "plain");
        up(&mut fleet, ADMIN, &file).unwrap();
        let alice = ALICE.map(|name| Initiator::Client(name.to_owned()));
        let may_read = fleet.state.check_data_access(alice.as_ref(), "web", false).is_ok();
        assert_eq!(may_read, refused != Some("privileged"), "{file}");
        if let Some(word) = refused {
            assert_forbidden(restore(&mut fleet, ALICE, "plain"), word);
        } else {
            snapshot(&mut fleet, "mounted");
            restore(&mut fleet, ALICE, "mounted").expect("her releases write to the same data");
        }
    }
}

#[test]
fn she_may_drop_backups_whose_keys_she_has_or_that_an_admin_has_ended() {
    let mut fleet = fleet();
    let shared = with_policy("s3:https://company/b", "{environment: ONE}");
    up(&mut fleet, ADMIN, &shared).unwrap();
    up(&mut fleet, ALICE, &shared).unwrap();
    up(&mut fleet, ALICE, DATA).expect("she can set it again");
    let folder = with_policy("/backups", "{environment: ONE}");
    up(&mut fleet, ADMIN, &folder).unwrap();
    up(&mut fleet, ADMIN, DATA).unwrap();
    up(&mut fleet, ALICE, DATA).unwrap();
    assert_forbidden(up(&mut fleet, ALICE, &folder), "a folder as x-snapshots.repo");
}

#[test]
fn she_lifts_no_login_that_she_could_not_set_again() {
    let site = |routes: &str, secret: &str| {
        format!("services: {{app: {{image: app, x-ingress: [{routes}]}}}}\nsecrets: {{word: {secret}}}")
    };
    let open = "{host: a.test, tls: none}";
    let logins = [
        ("basic_auth: word", "{external: true}"),
        ("basic_auth: word", "{environment: ONE}"),
        ("forward_auth: {stack: blog, service: app, port: 80}", "{external: true}"),
    ];
    for (login, secret) in logins {
        let mut fleet = fleet();
        let guarded = format!("{open}, {{host: a.test, path: /admin, tls: none, {login}}}");
        up(&mut fleet, ADMIN, &site(&guarded, secret)).expect(login);
        for is_down in [false, true] {
            if is_down {
                down(&mut fleet, ALICE, "web");
            }
            for routes in [open.to_owned(), format!("{open}, {{host: a.test, path: /admin, tls: none}}")] {
                assert_forbidden(up(&mut fleet, ALICE, &site(&routes, "{environment: TWO}")), "login of a.test/admin");
            }
        }
        let below = format!("{guarded}, {{host: a.test, path: /admin/users, tls: none}}");
        assert_forbidden(
            up(&mut fleet, ALICE, &site(&below, &secret.replace("ONE", "TWO"))),
            "login of a.test/admin/users",
        );
        up(&mut fleet, ALICE, PLAIN).expect("nothing is served");
        up(&mut fleet, ALICE, &site(&guarded, secret)).expect(login);
        up(&mut fleet, ADMIN, &site(open, secret)).unwrap();
        up(&mut fleet, ALICE, &site(open, secret).replace("image: app", "image: next"))
            .expect("the admin has lifted it");
    }
}

#[test]
fn names_and_subnets_of_others_stay_theirs_while_they_are_down() {
    let mut fleet = fleet();
    let theirs =
        "services: {app: {image: web-base, container_name: web-eu-db, x-ingress: {host: www.eu.test, tls: none}}}
networks: {default: {ipam: {config: [{subnet: 172.20.0.0/24}]}}}";
    up_of(&mut fleet, ADMIN, "web-eu", theirs).unwrap();
    down(&mut fleet, ADMIN, "web-eu");
    let mut facts = fleet.state.nodes.values().next().unwrap().facts.clone();
    facts.routes = vec!["192.168.7.0/24".to_owned()];
    fleet.report(&facts.id.clone(), NodeReport::Facts(facts));
    let subnet = |text: &str| format!("{PLAIN}\nnetworks: {{default: {{ipam: {{config: [{{subnet: {text}}}]}}}}}}");
    let service = |text: &str| format!("services: {{app: {{image: app, {text}}}}}");
    for (file, word) in [
        (service("x-ingress: {host: www.eu.test, tls: none}"), "host www.eu.test"),
        (service("x-ingress: {host: '*.eu.test', tls: none}"), "host *.eu.test"),
        (service("container_name: web-eu-db"), "container web-eu-db"),
        (format!("{PLAIN}\nnetworks: {{default: {{name: web-eu_default}}}}"), "network web-eu_default"),
        (subnet("172.20.0.0/16"), "another stack"),
        (subnet("192.168.7.96/28"), "network of a host"),
        (subnet("192.168.7.0/24"), "network of a host"),
    ] {
        assert_forbidden(up(&mut fleet, ALICE, &file), word);
    }
    up(&mut fleet, ALICE, &subnet("172.21.0.0/24")).expect("it is free");
    assert!(fleet.state.check_image_name("alice.1", "web-base").is_err());
    assert!(fleet.state.check_image_name("alice.1", "web-app").is_ok());
    up_of(&mut fleet, ADMIN, "web-eu", theirs).expect("it has all that it needs");
}

#[test]
fn image_name_of_a_bound_client_is_noticed_when_another_stack_begins_to_use_it() {
    let mut fleet = fleet();
    let looks_public =
        |fleet: &Fleet, stack, image| fleet.state.borrowed_image(None, stack, image).map(|it| it.looks_public);
    for (image, expected) in [
        ("web:16", Some(true)),
        ("docker.io/web/web", Some(true)),
        ("web-app", Some(false)),
        ("webby", None),
        ("blog", None),
    ] {
        assert_eq!(looks_public(&fleet, "bank", image), expected, "{image}");
    }
    assert_eq!(looks_public(&fleet, "web", "web:16"), None);
    up_of(&mut fleet, ADMIN, "bank", "services: {db: {image: 'web:16'}}").unwrap();
    assert_eq!(looks_public(&fleet, "bank", "web:16"), None);
}

#[test]
fn schedule_stops_when_the_client_that_has_chosen_its_repository_is_gone() {
    let runs = |fleet: &Fleet| fleet.state.next_snapshot(&fleet.state.stacks["web"], fleet.clock).is_some();
    let file = with_policy("s3:https://own/b", "{environment: ONE}");
    for (role, stacks) in [(Role::Deploy, &["web"][..]), (Role::Deploy, &[]), (Role::Admin, &[])] {
        let mut fleet = fleet();
        add_client(&mut fleet, "bob.1", role, stacks);
        up(&mut fleet, Some("bob.1"), &file).unwrap();
        down(&mut fleet, ADMIN, "web");
        up(&mut fleet, ADMIN, &file).unwrap();
        assert_eq!(fleet.state.stacks["web"].data.has_bound_repo, !stacks.is_empty());
        add_client(&mut fleet, "bob.2", role, stacks);
        fleet.state.security.clients.remove("bob.1");
        assert!(runs(&fleet), "he has a new certificate");
        add_client(&mut fleet, "bob.2", Role::Deploy, &["blog"]);
        assert_eq!(runs(&fleet), role == Role::Admin);
        if role == Role::Admin {
            continue;
        }
        let problems = fleet.state.problems(Now { log: fleet.clock, wall: fleet.clock });
        assert!(
            problems
                .iter()
                .any(|it| it.message.contains("client bob.1") && it.hint == "orch -p web -f /stack.yaml up -d"),
            "{problems:?}"
        );
        down(&mut fleet, ADMIN, "web");
        roll_back(&mut fleet, ADMIN, 1).unwrap();
        assert!(!runs(&fleet), "only a file chooses a repository");
        let warnings = up(&mut fleet, ADMIN, &file).unwrap().warnings;
        assert!(runs(&fleet) && warnings.iter().any(|it| it.contains("removed client bob.1")), "{warnings:?}");
    }
}

#[test]
fn only_an_admin_takes_over_a_created_volume_and_only_by_its_default_name() {
    let file =
        |keys: &str| format!("{{services: {{app: {{image: app, volumes: ['d:/d']}}}}, volumes: {{d: {{{keys}}}}}}}");
    let with_volume = |newest| {
        let mut fleet = with_rules(newest);
        let volume = NewVolume { name: "web_d".to_owned(), ..NewVolume::default() };
        send(&mut fleet, ADMIN, Command::CreateVolume(volume)).expect("it is new");
        fleet
    };
    up(&mut with_volume(27), ADMIN, &file("")).expect_err("a manager of 0.3.0 refuses it");
    let mut fleet = with_volume(rules::NEWEST);
    up(&mut fleet, ADMIN, &file("name: books")).expect_err("it has another name");
    up(&mut fleet, ADMIN, &file("name: web_d, external: true")).expect("it exists");
    let refusal = up(&mut fleet, ALICE, &file("")).expect_err("she may only mount it");
    assert!(refusal.to_string().contains("web_d"), "{refusal}");
    assert_eq!(fleet.state.volumes["web_d"].stack, "");
    up(&mut fleet, ADMIN, &file("")).expect("no stack owns it");
    assert_eq!((fleet.state.volumes["web_d"].stack.as_str(), fleet.state.volumes["web_d"].key.as_str()), ("web", "d"));
    up_of(&mut fleet, ADMIN, "blog", &file("name: web_d")).expect_err("another stack owns it");
}
