//! Network interfaces and protocols, as the node exporter names them; interfaces of containers, as cAdvisor does.

use std::collections::BTreeMap;
use std::path::Path;

use orch_api::exposition::{Column, Exposition, Kind, Labels, counter, gauge};
use orch_api::node::InterfaceStats;
use orch_netd::{VETH_PREFIX, is_orch_link};

use super::{device, read};

/// One interface's line of `/proc/net/dev`: eight counters of received data and eight of sent data.
pub(crate) struct Interface {
    pub(crate) name: String,
    counters: Vec<u64>,
}

impl Interface {
    /// The interfaces in a file like `/proc/net/dev`.
    fn all(path: impl AsRef<Path>) -> Vec<Self> {
        Self::parse(&read(path))
    }

    /// The interfaces of a process's network namespace.
    pub(crate) fn of_process(pid: i32) -> Vec<Self> {
        Self::all(format!("/proc/{pid}/net/dev"))
    }

    /// The host's interfaces without those that orch has made: their traffic also passes the others, or is that of containers.
    pub(super) fn of_host() -> Vec<Self> {
        Self::all("/proc/net/dev").into_iter().filter(|interface| !is_orch_link(&interface.name)).collect()
    }

    fn parse(text: &str) -> Vec<Self> {
        let lines = text.lines().skip(2).filter_map(|line| line.split_once(':'));
        let counters = |line: &str| line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        lines.map(|(name, line)| Self { name: name.trim().to_owned(), counters: counters(line) }).collect()
    }

    /// What sysfs says about an interface of the host; `None` where the kernel does not know it, for example while the interface is down.
    fn setting(&self, name: &str) -> Option<f64> {
        read(format!("/sys/class/net/{}/{name}", self.name)).trim().parse().ok()
    }

    /// A counter by its column, from 0.
    pub(super) fn counter(&self, column: usize) -> Option<f64> {
        self.counters.get(column).map(|count| *count as f64)
    }

    /// The counters that the API shows.
    pub(crate) fn stats(&self) -> Option<InterfaceStats> {
        let [rx_bytes, rx_packets, rx_errors, rx_dropped] = *self.counters.first_chunk()?;
        let [tx_bytes, tx_packets, tx_errors, tx_dropped] = *self.counters.get(8..)?.first_chunk()?;
        Some(InterfaceStats {
            rx_bytes,
            rx_packets,
            rx_errors,
            rx_dropped,
            tx_bytes,
            tx_packets,
            tx_errors,
            tx_dropped,
        })
    }
}

const INTERFACES: &[Column<Interface>] = &[
    counter("node_network_receive_bytes_total", "Bytes received.", |i| i.counter(0)),
    counter("node_network_receive_packets_total", "Packets received.", |i| i.counter(1)),
    counter("node_network_receive_errs_total", "Errors while receiving.", |i| i.counter(2)),
    counter("node_network_receive_drop_total", "Received packets that were dropped.", |i| i.counter(3)),
    counter("node_network_receive_fifo_total", "Overruns while receiving.", |i| i.counter(4)),
    counter("node_network_receive_frame_total", "Framing errors.", |i| i.counter(5)),
    counter("node_network_receive_compressed_total", "Compressed packets received.", |i| i.counter(6)),
    counter("node_network_receive_multicast_total", "Multicast packets received.", |i| i.counter(7)),
    counter("node_network_transmit_bytes_total", "Bytes sent.", |i| i.counter(8)),
    counter("node_network_transmit_packets_total", "Packets sent.", |i| i.counter(9)),
    counter("node_network_transmit_errs_total", "Errors while sending.", |i| i.counter(10)),
    counter("node_network_transmit_drop_total", "Packets to be sent that were dropped.", |i| i.counter(11)),
    counter("node_network_transmit_fifo_total", "Overruns while sending.", |i| i.counter(12)),
    counter("node_network_transmit_colls_total", "Collisions.", |i| i.counter(13)),
    counter("node_network_transmit_carrier_total", "Losses of the carrier while sending.", |i| i.counter(14)),
    counter("node_network_transmit_compressed_total", "Compressed packets sent.", |i| i.counter(15)),
    gauge("node_network_up", "Whether the interface is up.", |i| {
        Some(f64::from(u8::from(read(format!("/sys/class/net/{}/operstate", i.name)).trim() == "up")))
    }),
    gauge("node_network_mtu_bytes", "The largest packet.", |i| i.setting("mtu")),
    gauge("node_network_carrier", "Whether the interface has a link.", |i| i.setting("carrier")),
    counter("node_network_carrier_changes_total", "Changes of the link.", |i| i.setting("carrier_changes")),
    gauge("node_network_transmit_queue_length", "Packets that may wait to be sent.", |i| i.setting("tx_queue_len")),
    gauge("node_network_speed_bytes", "Speed, bytes in a second.", |i| {
        i.setting("speed").filter(|megabits| *megabits > 0.0).map(|megabits| megabits * 1e6 / 8.0)
    }),
];

pub(super) fn write(out: &mut Exposition) {
    let interfaces = Interface::all("/proc/net/dev").into_iter();
    // The containers' ends of these are measured, with the containers' names.
    let interfaces = interfaces.filter(|interface| !interface.name.starts_with(VETH_PREFIX));
    let rows: Vec<(Labels, Interface)> = interfaces.map(|interface| (device(&interface.name), interface)).collect();
    out.table(&rows, INTERFACES);
    for path in ["/proc/net/snmp", "/proc/net/netstat"] {
        protocols(&read(path), out);
    }
    sockets(&read("/proc/net/sockstat"), out);
    received(&read("/proc/net/softnet_stat"), out);
    neighbours(&read("/proc/net/arp"), out);
}

/// Packets that each CPU received from interfaces: a line for each, with hexadecimal numbers.
fn received(text: &str, out: &mut Exposition) {
    for (column, name, help) in [
        (0, "node_softnet_processed_total", "Packets that a CPU received."),
        (1, "node_softnet_dropped_total", "Received packets that were dropped because a CPU's queue was full."),
        (2, "node_softnet_times_squeezed_total", "How often a CPU had no time left for received packets."),
    ] {
        let mut metric = out.metric(name, Kind::Counter, help);
        for (cpu, line) in text.lines().enumerate() {
            let value = line.split_whitespace().nth(column).and_then(|word| u64::from_str_radix(word, 16).ok());
            if let Some(value) = value {
                metric.sample(&Labels::new(&[("cpu", &cpu.to_string())]), value as f64);
            }
        }
    }
}

/// The table of neighbours, by interface: the last column.
fn neighbours(text: &str, out: &mut Exposition) {
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for name in text.lines().skip(1).filter_map(|line| line.split_whitespace().last()) {
        *counts.entry(name).or_default() += 1;
    }

    let mut entries = out.metric("node_arp_entries", Kind::Gauge, "Known neighbours.");
    for (name, count) in counts {
        entries.sample(&device(name), f64::from(count));
    }
}

/// The counters of protocols that dashboards use; the kernel has hundreds.
const PROTOCOL_COUNTERS: &[&str] = &[
    "Ip_Forwarding",
    "IpExt_InOctets",
    "IpExt_OutOctets",
    "Icmp_InMsgs",
    "Icmp_OutMsgs",
    "Icmp_InErrors",
    "Tcp_ActiveOpens",
    "Tcp_PassiveOpens",
    "Tcp_CurrEstab",
    "Tcp_MaxConn",
    "Tcp_InSegs",
    "Tcp_OutSegs",
    "Tcp_RetransSegs",
    "Tcp_InErrs",
    "Tcp_OutRsts",
    "Udp_InDatagrams",
    "Udp_OutDatagrams",
    "Udp_NoPorts",
    "Udp_InErrors",
    "Udp_RcvbufErrors",
    "Udp_SndbufErrors",
    "UdpLite_InErrors",
    "TcpExt_ListenOverflows",
    "TcpExt_ListenDrops",
    "TcpExt_SyncookiesSent",
    "TcpExt_SyncookiesRecv",
    "TcpExt_SyncookiesFailed",
    "TcpExt_TCPSynRetrans",
    "TcpExt_TCPTimeouts",
    "TcpExt_TCPOFOQueue",
    "TcpExt_TCPRcvQDrop",
];

/// Pairs of lines: `Tcp: ActiveOpens …` and `Tcp: 12 …`.
fn protocols(text: &str, out: &mut Exposition) {
    let lines: Vec<&str> = text.lines().collect();
    for pair in lines.as_chunks::<2>().0 {
        let [Some((protocol, keys)), Some((_, values))] = [pair[0].split_once(": "), pair[1].split_once(": ")] else {
            continue;
        };
        for (key, value) in keys.split(' ').zip(values.split(' ')) {
            let name = format!("{protocol}_{key}");
            if !PROTOCOL_COUNTERS.contains(&name.as_str()) {
                continue;
            }
            let Ok(value) = value.parse() else { continue };
            out.value(&format!("node_netstat_{name}"), Kind::Unknown, &format!("{key} of {protocol}."), value);
        }
    }
}

/// Lines of `TCP: inuse 5 orphan 0 tw 1 alloc 7 mem 2`.
fn sockets(text: &str, out: &mut Exposition) {
    for (protocol, rest) in text.lines().filter_map(|line| line.split_once(": ")) {
        let words: Vec<&str> = rest.split(' ').collect();
        for pair in words.as_chunks::<2>().0 {
            let Ok(value) = pair[1].parse::<f64>() else { continue };
            let help = format!("{} of {protocol} sockets.", pair[0]);
            out.value(&format!("node_sockstat_{protocol}_{}", pair[0]), Kind::Gauge, &help, value);
            if pair[0] == "mem" {
                let page = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(4096);
                let name = format!("node_sockstat_{protocol}_mem_bytes");
                out.value(&name, Kind::Gauge, &format!("Memory of {protocol} sockets."), value * page as f64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use orch_api::exposition::Format;

    use super::*;

    #[test]
    fn interfaces_and_protocols_are_read() {
        let text =
            "Inter-| Receive | Transmit\n face |bytes\n  eth0: 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16\nwlan0:17 0\n";
        let found = Interface::parse(text);
        assert_eq!(
            (found[0].name.as_str(), found[0].counter(0), found[0].counter(15)),
            ("eth0", Some(1.0), Some(16.0))
        );
        assert_eq!((found[1].name.as_str(), found[1].counter(0), found[1].counter(8)), ("wlan0", Some(17.0), None));
        let mut out = Exposition::new(Format::Prometheus);
        protocols("Tcp: RtoMin ActiveOpens CurrEstab\nTcp: 200 12 -1\n", &mut out);
        sockets("sockets: used 9\nTCP: inuse 5 mem 2\n", &mut out);
        received("000000ff 00000001 00000000\n00000010 00000000 00000002\n", &mut out);
        neighbours("IP address HW type Flags HW address Mask Device\n10.0.0.1 0x1 0x2 aa * eth0\n", &mut out);
        let text = out.finish();
        for line in [
            "node_netstat_Tcp_ActiveOpens 12",
            "node_netstat_Tcp_CurrEstab -1",
            "node_sockstat_sockets_used 9",
            "node_softnet_processed_total{cpu=\"0\"} 255",
            "node_softnet_times_squeezed_total{cpu=\"1\"} 2",
            "node_arp_entries{device=\"eth0\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
        assert!(!text.contains("RtoMin"), "{text}");
    }
}
