//! The first packet of a TCP connection.

use std::net::{IpAddr, SocketAddr};

const TCP: u8 = 6;
const TCP_HEADER_BYTES: usize = 20;
const CHECKSUM_OFFSET: usize = 16;

/// A packet that can be sent again.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Syn {
    /// Its source.
    pub(crate) client: SocketAddr,
    /// Its destination.
    pub(crate) server: SocketAddr,
    /// From the IP header on, with the right TCP checksum: a veth leaves that unfinished.
    pub(crate) packet: Vec<u8>,
}

fn word(bytes: &[u8]) -> u16 {
    u16::from_be_bytes([bytes[0], bytes.get(1).copied().unwrap_or(0)])
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

impl Syn {
    /// `None` for a packet that is cut, is no TCP, or has extension headers.
    pub(crate) fn parse(packet: &[u8]) -> Option<Self> {
        let (header, length, protocol, addresses) = match packet.get(..2 * TCP_HEADER_BYTES)?[0] {
            first @ 0x45..=0x4f => {
                (usize::from(first & 0xf) * 4, usize::from(word(&packet[2..])), packet[9], &packet[12..20])
            }
            0x60..=0x6f => (40, 40 + usize::from(word(&packet[4..])), packet[6], &packet[8..40]),
            _ => return None,
        };
        let segment = packet.get(header..length).filter(|it| protocol == TCP && it.len() >= TCP_HEADER_BYTES)?;
        let parts = [addresses, &segment[..CHECKSUM_OFFSET], &segment[CHECKSUM_OFFSET + 2..]];
        let words = parts.iter().flat_map(|part| part.chunks(2)).map(|pair| usize::from(word(pair)));
        // The sum in ones' complement.
        let sum = (words.sum::<usize>() + usize::from(TCP) + segment.len() - 1) % 0xffff + 1;
        let mut packet = packet[..length].to_vec();
        packet[header + CHECKSUM_OFFSET..][..2].copy_from_slice(&(!(sum as u16)).to_be_bytes());
        let (client, server) = addresses.split_at(addresses.len() / 2);
        Some(Self {
            client: (address(client)?, word(segment)).into(),
            server: (address(server)?, word(&segment[2..])).into(),
            packet,
        })
    }
}
