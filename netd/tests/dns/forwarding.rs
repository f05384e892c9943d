//! Forwarding, with upstream servers that are slow, broken, or send wrong answers.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, TXT};
use hickory_proto::rr::{RData, Record, RecordType};
use orch_netd::dns::{NetworkRecords, SandboxDns};

use crate::upstream::{Upstream, negative, positive, reply};
use crate::world::{World, eventually, ip, on_a_host, question, sorted, succeed, with_edns};

#[test]
fn forwarded_answer_is_cached() {
    on_a_host(|world| {
        let upstream = Upstream::knowing("127.0.0.1", "192.0.2.7", 300);
        let (one, two) = (world.sandbox(&[]), world.sandbox(&[]));
        for _ in 0..5 {
            assert_eq!(one.addresses("www.example.com"), ["192.0.2.7"]);
            let answer = two.ask("wWw.eXample.com", RecordType::A);
            assert_eq!(answer.queries[0].name.to_string(), "wWw.eXample.com.");
            assert_eq!(sorted(&answer), ["192.0.2.7"]);
        }
        assert_eq!(sorted(&one.ask_tcp("www.example.com", RecordType::A)), ["192.0.2.7"]);
        assert_eq!(upstream.seen().len(), 1, "{:?}", upstream.seen());
    });
}

#[test]
fn negative_answer_is_forwarded_and_cached_briefly() {
    on_a_host(|world| {
        let upstream = Upstream::start("127.0.0.1", |asked, _| vec![negative(asked, 3600)]);
        let sandbox = world.sandbox(&[]);
        for _ in 0..3 {
            let answer = sandbox.ask("nobody.example.com", RecordType::A);
            assert_eq!(answer.metadata.response_code, ResponseCode::NXDomain);
        }
        assert_eq!(upstream.seen().len(), 1);
    });
}

#[test]
fn uncacheable_answers_are_queried_again() {
    on_a_host(|world| {
        let upstream = Upstream::knowing("127.0.0.1", "192.0.2.7", 0);
        let sandbox = world.sandbox(&[]);
        for _ in 0..3 {
            assert_eq!(sandbox.addresses("fresh.example.com"), ["192.0.2.7"]);
        }
        assert_eq!(upstream.seen().len(), 3);
    });
}

#[test]
fn dnssec_answers_are_cached_separately() {
    on_a_host(|world| {
        let upstream = Upstream::knowing("127.0.0.1", "192.0.2.7", 300);
        let sandbox = world.sandbox(&[]);
        let plain = question("signed.example.com", RecordType::A);
        let answer = Message::from_vec(&sandbox.exchange(&plain.to_vec().unwrap())).unwrap();
        assert!(answer.edns.is_none());
        let signed = with_edns(plain, 1232, true).to_vec().unwrap();
        for _ in 0..2 {
            let answer = Message::from_vec(&sandbox.exchange(&signed)).unwrap();
            assert!(answer.edns.unwrap().flags().dnssec_ok);
        }
        assert_eq!(upstream.seen().len(), 2);
    });
}

#[test]
fn concurrent_equal_queries_are_forwarded_once() {
    on_a_host(|world| {
        let gate = Arc::new(AtomicBool::new(false));
        let held = gate.clone();
        let upstream = Upstream::start("127.0.0.1", move |asked, _| {
            eventually("the gate opens", || held.load(Ordering::Relaxed));
            vec![positive(asked, "192.0.2.9", 0)]
        });
        let sandbox = world.sandbox(&[]);
        let clients: Vec<_> = (0..40).map(|_| sandbox.client()).collect();
        for client in &clients {
            client.send(&question("slow.example.com", RecordType::A).to_vec().unwrap()).unwrap();
        }
        eventually("all wait", || world.dns.stats().forwarded == 40);
        gate.store(true, Ordering::Relaxed);
        for client in &clients {
            let mut answer = [0; 512];
            let length = client.recv(&mut answer).unwrap();
            assert_eq!(sorted(&Message::from_vec(&answer[..length]).unwrap()), ["192.0.2.9"]);
        }
        // One query; it may be repeated if the machine is slow, but not forty times.
        assert!(upstream.seen().len() < 10, "{}", upstream.seen().len());
    });
}

#[test]
fn next_server_answers_if_one_fails_or_times_out() {
    for first in [Some(ResponseCode::ServFail), Some(ResponseCode::Refused), None] {
        on_a_host(|world| {
            let _bad = Upstream::start("127.0.0.1", move |asked, _| {
                first.map(|code| reply(asked, code).to_vec().unwrap()).into_iter().collect()
            });
            let _good = Upstream::knowing("127.0.0.2", "192.0.2.2", 0);
            world.servers(&["127.0.0.1", "127.0.0.2"]);
            assert_eq!(world.sandbox(&[]).addresses("www.example.com"), ["192.0.2.2"], "{first:?}");
        });
    }
}

#[test]
fn unreachable_server_is_skipped() {
    on_a_host(|world| {
        let _good = Upstream::knowing("127.0.0.2", "192.0.2.2", 0);
        world.servers(&["127.0.0.1", "127.0.0.2"]);
        assert_eq!(world.sandbox(&[]).addresses("www.example.com"), ["192.0.2.2"]);
    });
}

#[test]
fn unresponsive_server_is_queried_last_afterwards() {
    on_a_host(|world| {
        let silent = Upstream::start("127.0.0.1", |_, _| Vec::new());
        let _good = Upstream::knowing("127.0.0.2", "192.0.2.2", 0);
        world.servers(&["127.0.0.1", "127.0.0.2"]);
        let sandbox = world.sandbox(&[]);
        sandbox.addresses("a.example.com");
        let before = silent.seen().len();
        for name in ["b.example.com", "c.example.com", "d.example.com"] {
            sandbox.addresses(name);
        }
        assert!(silent.seen().len() < before + 3, "asked first every time");
    });
}

#[test]
fn upstream_timeout_gives_servfail_and_does_not_block_own_names() {
    on_a_host(|world| {
        let _slow = Upstream::start("127.0.0.1", |asked, _| {
            thread::sleep(Duration::from_secs(10));
            vec![positive(asked, "192.0.2.1", 60)]
        });
        world.shop();
        let sandbox = world.sandbox(&["shop"]);
        let client = sandbox.client();
        client.send(&question("www.example.com", RecordType::A).to_vec().unwrap()).unwrap();
        for _ in 0..100 {
            assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        }
        let mut answer = [0; 512];
        let length = client.recv(&mut answer).unwrap();
        let answer = Message::from_vec(&answer[..length]).unwrap();
        assert_eq!(answer.metadata.response_code, ResponseCode::ServFail);
        assert_eq!(world.dns.stats().failed, 1);
    });
}

#[test]
fn refusal_by_all_servers_is_forwarded_at_once() {
    on_a_host(|world| {
        let upstream =
            Upstream::start("127.0.0.1", |asked, _| vec![reply(asked, ResponseCode::ServFail).to_vec().unwrap()]);
        let answer = world.sandbox(&[]).ask("www.example.com", RecordType::A);
        assert_eq!(answer.metadata.response_code, ResponseCode::ServFail);
        assert_eq!(upstream.seen().len(), 1);
    });
}

/// Sixty long texts over TCP; over UDP only the header, with TC.
fn long(asked: &Message, tcp: bool) -> Vec<Vec<u8>> {
    let mut message = reply(asked, ResponseCode::NoError);
    if tcp {
        for number in 0..60 {
            let text = TXT::try_new([format!("{number:03} {}", "x".repeat(96)).into_bytes()].into_iter()).unwrap();
            message.add_answer(Record::from_rdata(asked.queries[0].name.clone(), 60, RData::TXT(text)));
        }
    } else {
        message.metadata.truncation = true;
    }
    vec![message.to_vec().unwrap()]
}

#[test]
fn truncated_answer_is_fetched_over_tcp() {
    on_a_host(|world| {
        let upstream = Upstream::start("127.0.0.1", long);
        let sandbox = world.sandbox(&[]);
        for _ in 0..2 {
            let cut = sandbox.ask("long.example.com", RecordType::TXT);
            assert!(cut.metadata.truncation && cut.answers.is_empty());
            let whole = sandbox.ask_tcp("long.example.com", RecordType::TXT);
            assert_eq!((whole.answers.len(), whole.metadata.truncation), (60, false));
        }
        let transports: Vec<bool> = upstream.seen().iter().map(|seen| seen.tcp).collect();
        assert_eq!(transports, [false, true]);
    });
}

#[test]
fn truncated_answer_without_tcp_is_forwarded_but_not_cached() {
    on_a_host(|world| {
        let upstream = Upstream::start("127.0.0.1", |asked, tcp| if tcp { Vec::new() } else { long(asked, false) });
        let sandbox = world.sandbox(&[]);
        for _ in 0..2 {
            assert!(sandbox.ask("long.example.com", RecordType::TXT).metadata.truncation);
        }
        assert_eq!(upstream.seen().iter().filter(|seen| !seen.tcp).count(), 2);
    });
}

/// Answers that a forger might send before the real one: wrong id, wrong name, wrong type, not an answer.
fn forged(asked: &Message) -> Vec<Vec<u8>> {
    let lie = |change: &dyn Fn(&mut Message)| {
        let mut message = Message::from_vec(&positive(asked, "203.0.113.66", 60)).unwrap();
        change(&mut message);
        message.to_vec().unwrap()
    };
    vec![
        lie(&|message| message.metadata.id ^= 0x5555),
        lie(&|message| message.queries[0] = question("other.example.com", RecordType::A).queries[0].clone()),
        lie(&|message| message.queries[0].query_type = RecordType::AAAA),
        lie(&|message| message.queries.clear()),
        lie(&|message| message.metadata.message_type = hickory_proto::op::MessageType::Query),
        b"garbage".to_vec(),
    ]
}

#[test]
fn forged_answers_are_ignored() {
    on_a_host(|world| {
        let _upstream = Upstream::start("127.0.0.1", |asked, _| {
            let mut sent = forged(asked);
            sent.push(positive(asked, "192.0.2.1", 60));
            sent
        });
        let sandbox = world.sandbox(&[]);
        for name in ["a.example.com", "b.example.com", "www.example.com"] {
            assert_eq!(sandbox.addresses(name), ["192.0.2.1"]);
        }
    });
}

#[test]
fn answer_with_wrong_letter_case_is_verified_over_tcp() {
    on_a_host(|world| {
        let upstream = Upstream::start("127.0.0.1", |asked, tcp| {
            if tcp {
                return vec![positive(asked, "192.0.2.1", 60)];
            }
            let mut lie = Message::from_vec(&positive(asked, "203.0.113.66", 60)).unwrap();
            let plain = question("abcdefghijklmnopqrstuvwxyz.example.com", RecordType::A).queries[0].clone();
            lie.queries[0] = plain;
            vec![lie.to_vec().unwrap()]
        });
        assert_eq!(world.sandbox(&[]).addresses("abcdefghijklmnopqrstuvwxyz.example.com"), ["192.0.2.1"]);
        assert!(upstream.seen().iter().any(|seen| seen.tcp));
    });
}

#[test]
fn server_without_letter_case_and_tcp_is_queried_twice() {
    on_a_host(|world| {
        let upstream = Upstream::start("127.0.0.1", |asked, tcp| {
            let mut flat = asked.clone();
            flat.queries[0].name = asked.queries[0].name.to_lowercase();
            if tcp { Vec::new() } else { vec![positive(&flat, "192.0.2.1", 0)] }
        });
        let sandbox = world.sandbox(&[]);
        for _ in 0..3 {
            assert_eq!(sandbox.addresses("a-rather-long-name.example.com"), ["192.0.2.1"]);
        }
        let seen = upstream.seen();
        assert_eq!(seen.iter().filter(|seen| seen.tcp).count(), 1, "TCP is not tried again soon");
        let mut ids: Vec<u16> = seen.iter().filter(|seen| !seen.tcp).map(|seen| seen.id).collect();
        ids.dedup();
        assert_eq!(ids.len(), 6, "each question is asked by two datagrams that have nothing in common");
    });
}

#[test]
fn lost_queries_with_edns_are_repeated_without() {
    on_a_host(|world| {
        let _upstream = Upstream::start("127.0.0.1", |asked, _| {
            if asked.edns.is_some() { Vec::new() } else { vec![positive(asked, "192.0.2.1", 60)] }
        });
        assert_eq!(world.sandbox(&[]).addresses("www.example.com"), ["192.0.2.1"]);
    });
}

#[test]
fn query_ids_ports_and_letter_case_are_random() {
    on_a_host(|world| {
        let upstream = Upstream::knowing("127.0.0.1", "192.0.2.1", 0);
        let sandbox = world.sandbox(&[]);
        for _ in 0..64 {
            sandbox.addresses("a-rather-long-name.example.com");
        }
        let seen = upstream.seen();
        let distinct = |mut values: Vec<String>| {
            values.sort();
            values.dedup();
            values.len()
        };
        assert!(distinct(seen.iter().map(|s| s.id.to_string()).collect()) > 60);
        assert!(distinct(seen.iter().map(|s| s.name.clone()).collect()) > 60);
        // A socket is used for sixteen queries at most.
        assert!(distinct(seen.iter().map(|s| s.port.to_string()).collect()) >= 4);
    });
}

#[test]
fn server_without_edns_is_queried_without() {
    on_a_host(|world| {
        let _upstream = Upstream::start("127.0.0.1", |asked, _| {
            if asked.edns.is_some() {
                // Like such servers: only the header.
                let mut bare = reply(asked, ResponseCode::FormErr);
                bare.queries.clear();
                bare.edns = None;
                return vec![bare.to_vec().unwrap()];
            }
            vec![positive(asked, "192.0.2.1", 60)]
        });
        assert_eq!(world.sandbox(&[]).addresses("www.example.com"), ["192.0.2.1"]);
    });
}

#[test]
fn queries_of_internal_sandboxes_are_never_forwarded() {
    on_a_host(|world| {
        let host = Upstream::knowing("127.0.0.1", "192.0.2.1", 60);
        let mut records = NetworkRecords::new("vault_default").unwrap();
        records.set_internal(true);
        records.subnet("10.3.0.0/24".parse().unwrap());
        world.dns.set_network("vault".into(), records);
        let sandbox = world.sandbox(&["vault"]);
        let refused = |name: &str| {
            assert_eq!(sandbox.ask(name, RecordType::A).metadata.response_code, ResponseCode::NXDomain);
        };
        refused("secret.attacker.example");
        // Its own server, which the host could reach, changes nothing.
        succeed(Command::new("ip").args(["address", "add", "192.0.2.53/32", "dev", "lo"]));
        let named = Upstream::knowing("192.0.2.53", "192.0.2.1", 60);
        let dns =
            SandboxDns { networks: vec!["vault".into()], upstreams: vec![ip("192.0.2.53")], ..SandboxDns::default() };
        world.dns.set_sandbox(sandbox.id.clone(), dns);
        refused("secret.attacker.example");
        assert!(host.seen().is_empty() && named.seen().is_empty(), "{:?} {:?}", host.seen(), named.seen());
        // A second network with outgoing traffic enables forwarding.
        world.shop();
        let dns = SandboxDns { networks: vec!["vault".into(), "shop".into()], ..SandboxDns::default() };
        world.dns.set_sandbox(sandbox.id.clone(), dns);
        assert_eq!(sandbox.addresses("www.example.com"), ["192.0.2.1"]);
    });
}

#[test]
fn own_dns_servers_of_a_sandbox_are_queried_from_inside_it() {
    on_a_host(|world| {
        let _host = Upstream::knowing("127.0.0.1", "192.0.2.1", 60);
        let (own, plain) = (world.sandbox(&[]), world.sandbox(&[]));
        let _inside = own.run(|| Upstream::knowing("127.0.0.1", "10.9.9.9", 60));
        // Two servers have the same address: one that the host reaches, and one behind the sandbox's VPN.
        let address = ["address", "add", "192.0.2.53/32", "dev", "lo"];
        succeed(Command::new("ip").args(address));
        succeed(own.command("ip").args(address));
        let outside = Upstream::knowing("192.0.2.53", "203.0.113.66", 60);
        let _tunnelled = own.run(|| Upstream::knowing("192.0.2.53", "10.9.9.53", 60));
        for (server, answer) in [("127.0.0.1", "10.9.9.9"), ("192.0.2.53", "10.9.9.53")] {
            world.dns.set_sandbox(own.id.clone(), SandboxDns { upstreams: vec![ip(server)], ..SandboxDns::default() });
            assert_eq!(own.addresses("www.example.com"), [answer]);
            // An answer of one sandbox's server is not given to another sandbox.
            assert_eq!(plain.addresses("www.example.com"), ["192.0.2.1"]);
        }
        assert!(outside.seen().is_empty(), "the host was asked: {:?}", outside.seen());
    });
}

#[test]
fn changes_of_the_hosts_dns_servers_are_applied() {
    on_a_host(|world| {
        let _old = Upstream::knowing("127.0.0.1", "192.0.2.1", 60);
        let _new = Upstream::knowing("127.0.0.2", "192.0.2.2", 60);
        let sandbox = world.sandbox(&[]);
        assert_eq!(sandbox.addresses("www.example.com"), ["192.0.2.1"]);
        world.servers(&["127.0.0.2"]);
        eventually("the new server is asked", || sandbox.addresses("www.example.com") == ["192.0.2.2"]);
    });
}

#[test]
fn host_without_dns_servers_uses_localhost() {
    on_a_host(|world| {
        world.servers(&[]);
        let sandbox = world.sandbox(&[]);
        assert_eq!(sandbox.ask("a.example.com", RecordType::A).metadata.response_code, ResponseCode::ServFail);
        let _local = Upstream::knowing("127.0.0.1", "192.0.2.1", 60);
        assert_eq!(sandbox.addresses("b.example.com"), ["192.0.2.1"]);
    });
}

#[test]
fn bare_names_are_not_forwarded_if_ndots_is_set() {
    on_a_host(|world| {
        let upstream = Upstream::knowing("127.0.0.1", "192.0.2.1", 60);
        world.shop();
        let sandbox = world.sandbox(&["shop"]);
        let with = |ndots| {
            let dns = SandboxDns { networks: vec!["shop".into()], ndots, ..SandboxDns::default() };
            world.dns.set_sandbox(sandbox.id.clone(), dns);
        };
        with(Some(1));
        assert_eq!(sandbox.ask("billing", RecordType::A).metadata.response_code, ResponseCode::NXDomain);
        assert!(upstream.seen().is_empty(), "{:?}", upstream.seen());
        assert_eq!(sandbox.addresses("db"), ["10.89.0.2"]);
        assert_eq!(sandbox.addresses("billing.corp.example"), ["192.0.2.1"]);
        for ndots in [None, Some(0)] {
            with(ndots);
            assert_eq!(sandbox.addresses("printer"), ["192.0.2.1"], "{ndots:?}");
        }
    });
}

/// Sends many different queries without waiting; no upstream server answers them.
fn flood(world: &World, client: &std::net::UdpSocket, count: u64) {
    let before = world.dns.stats().queries;
    for number in 0..count {
        let asked = question(&format!("n{number}.example.com"), RecordType::A);
        client.send(&asked.to_vec().unwrap()).unwrap();
        // Not faster than they are received: datagrams that the socket buffer drops would prove nothing.
        eventually("it is taken", || world.dns.stats().queries > before + number);
    }
}

#[test]
fn one_sandbox_cannot_exhaust_the_forwarder() {
    on_a_host(|world| {
        let quiet = Arc::new(AtomicU32::new(0));
        let count = quiet.clone();
        let _upstream = Upstream::start("127.0.0.1", move |asked, _| {
            if asked.queries[0].name.to_string().to_ascii_lowercase().starts_with("polite") {
                return vec![positive(asked, "192.0.2.1", 60)];
            }
            count.fetch_add(1, Ordering::Relaxed);
            Vec::new()
        });
        let (greedy, polite) = (world.sandbox(&[]), world.sandbox(&[]));
        let client = greedy.client();
        flood(world, &client, 300);
        assert!(world.dns.stats().refused > 0, "{:?}", world.dns.stats());
        let mut answer = [0; 512];
        let length = client.recv(&mut answer).unwrap();
        let first = Message::from_vec(&answer[..length]).unwrap();
        assert_eq!(first.metadata.response_code, ResponseCode::Refused);
        assert_eq!(polite.addresses("polite.example.com"), ["192.0.2.1"]);
    });
}

#[test]
fn records_of_unknown_types_are_forwarded_unchanged() {
    on_a_host(|world| {
        let _upstream = Upstream::start("127.0.0.1", |asked, _| {
            let mut message = reply(asked, ResponseCode::NoError);
            let name = asked.queries[0].name.clone();
            message.add_answer(Record::from_rdata(name.clone(), 9, RData::A(A("192.0.2.1".parse().unwrap()))));
            message.add_answer(Record::from_rdata(name.clone(), 9, RData::AAAA(AAAA("2001:db8::1".parse().unwrap()))));
            let data = hickory_proto::rr::rdata::NULL::with(vec![1, 2, 3, 0xc0, 0xff]);
            let data = RData::Unknown { code: RecordType::Unknown(65400), rdata: data };
            message.add_additional(Record::from_rdata(name, 9, data));
            vec![message.to_vec().unwrap()]
        });
        let sandbox = world.sandbox(&[]);
        for _ in 0..2 {
            let answer = sandbox.ask("odd.example.com", RecordType::ANY);
            assert_eq!((answer.answers.len(), answer.additionals.len()), (2, 1));
            assert!(answer.answers.iter().all(|record| record.ttl <= 9));
            let RData::Unknown { rdata, .. } = &answer.additionals[0].data else { panic!("{answer}") };
            assert_eq!(rdata.anything, [1, 2, 3, 0xc0, 0xff]);
        }
    });
}
