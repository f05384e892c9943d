//! Asks the DNS server of the calling thread's container.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

/// A container that an update has just removed gets no answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// A query with one question.
const HEADER: [u8; 12] = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
const TYPE_A: u8 = 1;
const TYPE_AAAA: u8 = 28;

/// The last address of a name in each IP version.
pub(super) fn addresses(name: &str) -> Vec<IpAddr> {
    let ipv4 = last_record::<4>(name, TYPE_A).map(IpAddr::from);
    let ipv6 = last_record::<16>(name, TYPE_AAAA).map(IpAddr::from);
    ipv4.into_iter().chain(ipv6).collect()
}

fn last_record<const BYTES: usize>(name: &str, kind: u8) -> Option<[u8; BYTES]> {
    let mut query = HEADER.to_vec();
    for label in name.split('.') {
        query.push(u8::try_from(label.len()).ok()?);
        query.extend(label.bytes());
    }
    query.extend([0, 0, kind, 0, 1]);

    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("127.0.0.11:53").ok()?;
    socket.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
    socket.send(&query).ok()?;

    let mut answer = [0; 512];
    let length = socket.recv(&mut answer).ok()?;
    let has_records = answer[6..8] != [0, 0];
    answer[..length].last_chunk().copied().filter(|_| has_records)
}
