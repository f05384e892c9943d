//! Sandboxes and agents that start and stop.

use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use hickory_proto::rr::RecordType;
use orch_netd::dns::{AttachError, Dns, DnsConfig, SandboxDns};

use crate::world::{Sandbox, eventually, on_a_host, question, shop, sorted, succeed};

/// The path of the namespace that [`agent_process`] serves.
const NAMESPACE: &str = "ORCH_DNS_TEST_NAMESPACE";

fn rules(sandbox: &Sandbox) -> String {
    succeed(sandbox.command("nft").args(["list", "ruleset"]))
}

fn serve_shop(dns: &Dns, sandbox: &Sandbox) {
    dns.set_network("shop".into(), shop());
    dns.set_sandbox(sandbox.id.clone(), SandboxDns { networks: vec!["shop".into()], ..SandboxDns::default() });
    dns.attach(sandbox.id.clone(), &sandbox.path).unwrap();
}

#[test]
fn container_can_be_a_dns_server_itself() {
    on_a_host(|world| {
        world.shop();
        let sandbox = world.sandbox(&["shop"]);
        let (udp, tcp) = sandbox.run(|| {
            (
                UdpSocket::bind("0.0.0.0:53").expect("port 53 is free"),
                TcpListener::bind("0.0.0.0:53").expect("port 53 is free"),
            )
        });
        assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        assert_eq!(sorted(&sandbox.ask_tcp("db", RecordType::A)), ["10.89.0.2"]);
        // Its own server is reachable at any other address.
        sandbox.run(|| {
            UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"to the app", "127.0.0.1:53").unwrap();
            let mut packet = [0; 32];
            udp.set_read_timeout(Some(crate::world::TIMEOUT)).unwrap();
            let (length, _) = udp.recv_from(&mut packet).unwrap();
            assert_eq!(&packet[..length], b"to the app");
            let client = TcpStream::connect("127.0.0.1:53").unwrap();
            assert_eq!(tcp.accept().unwrap().1, client.local_addr().unwrap());
        });
    });
}

#[test]
fn answers_come_from_port_53_without_a_conntrack_entry() {
    on_a_host(|world| {
        world.shop();
        let sandbox = world.sandbox(&["shop"]);
        let listing = rules(&sandbox);
        for rule in [
            "ip daddr 127.0.0.11 udp dport 53 dnat to 127.0.0.11:35353",
            "ip daddr 127.0.0.11 tcp dport 53 dnat to 127.0.0.11:35353",
            "ip saddr 127.0.0.11 udp sport 35353 snat to 127.0.0.11:53",
            "ip saddr 127.0.0.11 tcp sport 35353 snat to 127.0.0.11:53",
        ] {
            assert!(listing.contains(rule), "{rule} is missing:\n{listing}");
        }
        // A packet from our port to a client without a conntrack entry, as after a flush between query and answer.
        sandbox.run(|| {
            let client = UdpSocket::bind("127.0.0.1:0").unwrap();
            client.set_read_timeout(Some(crate::world::TIMEOUT)).unwrap();
            world.dns.detach(&sandbox.id);
            let server = UdpSocket::bind("127.0.0.11:35353").expect("detach frees the port before it returns");
            server.send_to(b"answer", client.local_addr().unwrap()).unwrap();
            let (_, from) = client.recv_from(&mut [0; 32]).unwrap();
            assert_eq!(from.to_string(), "127.0.0.11:53");
        });
    });
}

#[test]
fn query_is_not_refused_while_no_agent_listens() {
    on_a_host(|world| {
        let sandbox = world.sandbox(&[]);
        world.dns.detach(&sandbox.id);
        // On the loopback interface, a refusal arrives before `send` returns.
        let refusal = |server: &str| {
            let client = UdpSocket::bind("127.0.0.1:0").unwrap();
            client.connect(server).unwrap();
            client.send(b"query").unwrap();
            client.take_error().unwrap().map(|error| error.kind())
        };
        sandbox.run(|| {
            assert_eq!(refusal("127.0.0.11:53"), None);
            assert_eq!(refusal("127.0.0.1:53"), Some(std::io::ErrorKind::ConnectionRefused));
        });
    });
}

#[test]
fn attaching_again_keeps_intact_rules_and_repairs_others() {
    on_a_host(|world| {
        world.shop();
        let sandbox = world.sandbox(&["shop"]);
        let attach = || world.dns.attach(sandbox.id.clone(), &sandbox.path).unwrap();
        let before = rules(&sandbox);
        attach();
        assert_eq!(rules(&sandbox), before);
        world.dns.detach(&sandbox.id);
        attach();
        assert_eq!(rules(&sandbox), before);
        assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        for damage in [vec!["delete", "table", "ip", "orch-dns"], vec!["flush", "chain", "ip", "orch-dns", "output"]] {
            world.dns.detach(&sandbox.id);
            succeed(sandbox.command("nft").args(damage));
            attach();
            assert_eq!(rules(&sandbox), before);
            assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        }
        assert_eq!(world.dns.serving(), std::slice::from_ref(&sandbox.id));
    });
}

#[test]
fn links_and_dns_can_be_set_up_in_any_order() {
    on_a_host(|world| {
        world.shop();
        let sandbox = Sandbox::new();
        succeed(Command::new("ip").args(["-n", &sandbox.name, "link", "set", "lo", "down"]));
        serve_shop(&world.dns, &sandbox);
        succeed(Command::new("ip").args(["-n", &sandbox.name, "link", "set", "lo", "up"]));
        assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
    });
}

#[test]
fn dns_port_in_use_is_reported_and_nothing_is_served() {
    on_a_host(|world| {
        let sandbox = Sandbox::new();
        let _taken = sandbox.run(|| UdpSocket::bind("0.0.0.0:35353").unwrap());
        let error = world.dns.attach(sandbox.id.clone(), &sandbox.path).unwrap_err();
        assert!(matches!(&error, AttachError::Listen { protocol: "udp", .. }), "{error:?}");
        assert!(error.to_string().contains("127.0.0.11:35353"), "{error}");
        assert!(world.dns.serving().is_empty());
        let missing = std::path::Path::new("/run/netns/orch-dns-test-none");
        assert!(matches!(world.dns.attach("none".into(), missing), Err(AttachError::Namespace { .. })));
    });
}

#[test]
fn dns_port_is_reserved_from_outgoing_sockets() {
    on_a_host(|world| {
        let sandbox = Sandbox::new();
        let file = "/proc/sys/net/ipv4/ip_local_reserved_ports";
        sandbox.run(|| std::fs::write(file, "8080,9000-9010").unwrap());
        for _ in 0..2 {
            serve_shop(&world.dns, &sandbox);
            world.dns.detach(&sandbox.id);
        }
        assert_eq!(sandbox.run(|| std::fs::read_to_string(file).unwrap()).trim(), "8080,9000-9010,35353");
    });
}

#[test]
fn sandboxes_are_attached_and_detached_while_others_are_served() {
    on_a_host(|world| {
        world.shop();
        let steady = world.sandbox(&["shop"]);
        let sandboxes: Vec<Sandbox> = (0..20).map(|_| world.sandbox(&["shop"])).collect();
        for sandbox in &sandboxes {
            assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
            world.dns.detach(&sandbox.id);
            world.dns.remove_sandbox(&sandbox.id);
            assert_eq!(steady.addresses("db"), ["10.89.0.2"]);
        }
        assert_eq!(world.dns.serving(), std::slice::from_ref(&steady.id));
    });
}

/// The process that [`next_agent_answers_dns_after_a_kill`] starts and kills.
fn agent_process(path: &std::ffi::OsStr) -> ! {
    let dns = Dns::start(DnsConfig::default()).unwrap();
    dns.set_network("shop".into(), shop());
    dns.set_sandbox("box".into(), SandboxDns { networks: vec!["shop".into()], ..SandboxDns::default() });
    dns.attach("box".into(), path.as_ref()).unwrap();
    println!("\nserving");
    loop {
        thread::park_timeout(Duration::from_secs(60));
    }
}

#[test]
fn next_agent_answers_dns_after_a_kill() {
    if let Some(path) = std::env::var_os(NAMESPACE) {
        agent_process(&path);
    }
    on_a_host(|world| {
        let sandbox = Sandbox::new();
        let mut agent = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "life::next_agent_answers_dns_after_a_kill", "--nocapture"])
            .env(NAMESPACE, &sandbox.path)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(agent.stdout.take().unwrap());
        assert!(output.lines().any(|line| line.unwrap() == "serving"), "the agent never served");
        assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        let before = rules(&sandbox);
        agent.kill().unwrap();
        agent.wait().unwrap();
        assert_eq!(rules(&sandbox), before);
        // The port is closed: the client gets an error or no answer.
        let client = sandbox.client();
        client.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        let _ = client.send(&question("db", RecordType::A).to_vec().unwrap());
        assert!(client.recv(&mut [0; 512]).is_err());
        serve_shop(&world.dns, &sandbox);
        assert_eq!(rules(&sandbox), before);
        assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        assert_eq!(sorted(&sandbox.ask_tcp("db", RecordType::A)), ["10.89.0.2"]);
    });
}

#[test]
fn stopped_dns_frees_its_ports() {
    on_a_host(|world| {
        let sandbox = Sandbox::new();
        for _ in 0..5 {
            let dns = world.agent();
            serve_shop(&dns, &sandbox);
            assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        }
    });
}

#[test]
fn namespace_ends_when_its_sandbox_is_detached() {
    on_a_host(|world| {
        world.shop();
        let sandbox = Sandbox::new();
        // A veth end on the host is deleted when the namespace with the other end ends.
        let host_end = format!("dnst{}", std::process::id() % 100_000);
        succeed(Command::new("ip").args([
            "link",
            "add",
            &host_end,
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            &sandbox.name,
        ]));
        serve_shop(&world.dns, &sandbox);
        assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        world.dns.detach(&sandbox.id);
        drop(sandbox);
        eventually("the namespace is gone", || {
            !Command::new("ip").args(["link", "show", &host_end]).output().unwrap().status.success()
        });
    });
}
