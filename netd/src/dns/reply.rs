//! An upstream server's answer, kept in wire format.
//!
//! Records are passed on as received, so that unknown types stay intact. Only what is needed is parsed: that it answers our question, how
//! long it is valid, and the positions of its TTLs and its OPT record.

use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use hickory_proto::op::ResponseCode;

use super::query::{ClientQuery, EDNS_SIZE_BYTES, HEADER_BYTES, wire_name};
use super::random::unpredictable;

/// Maximum time an answer is cached, in seconds: containers see changed data after a minute at the latest.
const MAX_POSITIVE_TTL_SECONDS: u32 = 60;
/// Maximum time "does not exist" is cached, in seconds: new names must be found soon.
const MAX_NEGATIVE_TTL_SECONDS: u32 = 5;

const OPT_TYPE: u16 = 41;
const SOA_TYPE: u16 = 6;
/// `QR` in the third byte of a header, `TC`, `RD`; in the fourth `RA`, `AD`, `CD`.
const QR: u8 = 0x80;
const TC: u8 = 0x02;
const RD: u8 = 0x01;
const RA: u8 = 0x80;
const AD: u8 = 0x20;
const CD: u8 = 0x10;

/// A query to one server, with an id and letter case that others cannot know.
#[derive(Debug, Clone)]
pub(crate) struct UpstreamQuery {
    /// The message.
    pub(crate) bytes: Vec<u8>,
    /// The end of the question.
    question_end: usize,
}

impl UpstreamQuery {
    /// A query for `name` (wire format) in random letter case (draft-vixie-dnsext-dns0x20), which a forger must guess too.
    pub(crate) fn new(name: &[u8], kind: u16, dnssec: bool, checking_disabled: bool, edns: bool) -> UpstreamQuery {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + name.len() + 4 + 11);
        bytes.extend_from_slice(&(unpredictable() as u16).to_be_bytes());
        bytes.extend_from_slice(&[RD, if checking_disabled { CD } else { 0 }, 0, 1, 0, 0, 0, 0, 0, u8::from(edns)]);
        let mut coins = 0;
        for (index, &byte) in name.iter().enumerate() {
            if index % 64 == 0 {
                coins = unpredictable();
            }
            // A length byte is at most 63 and so never a letter.
            let flip = byte.is_ascii_alphabetic() && coins >> (index % 64) & 1 == 1;
            bytes.push(if flip { byte ^ 0x20 } else { byte });
        }
        bytes.extend_from_slice(&kind.to_be_bytes());
        bytes.extend_from_slice(&[0, 1]);
        let question_end = bytes.len();
        if edns {
            write_opt(&mut bytes, dnssec, 0);
        }
        UpstreamQuery { bytes, question_end }
    }

    /// The same in lower case, for a server that does not keep the letter case.
    pub(crate) fn in_lower_case(mut self) -> UpstreamQuery {
        // Type and class, the last four bytes, stay unchanged. No length byte is a letter.
        self.bytes[HEADER_BYTES..self.question_end - 4].make_ascii_lowercase();
        self
    }
}

fn write_opt(bytes: &mut Vec<u8>, dnssec: bool, code_high: u8) {
    bytes.extend_from_slice(&[0]);
    bytes.extend_from_slice(&OPT_TYPE.to_be_bytes());
    bytes.extend_from_slice(&EDNS_SIZE_BYTES.to_be_bytes());
    bytes.extend_from_slice(&[code_high, 0, if dnssec { 0x80 } else { 0 }, 0, 0, 0]);
}

/// Why a datagram from upstream is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoReply {
    /// Another id or question: it is late or forged. The right answer may still come.
    NotOurs,
    /// Only the letter case differs: the server does not keep it, or the answer is forged. The query must be repeated.
    OtherCase,
    /// It is malformed.
    Malformed,
}

/// An answer that can be rendered for any client with the same question.
#[derive(Debug, Clone)]
pub(crate) struct UpstreamReply {
    /// The message without OPT record.
    wire: Vec<u8>,
    question_end: usize,
    /// Positions of the records' TTLs.
    ttls: Vec<u16>,
    /// Parsed for the first guarded client.
    addresses: OnceLock<Vec<IpAddr>>,
    received: Instant,
    /// How long it may be cached; zero: not at all.
    pub(crate) lifetime: Duration,
}

impl UpstreamReply {
    /// The addresses of the question's name.
    pub(crate) fn addresses(&self) -> &[IpAddr] {
        self.addresses.get_or_init(|| super::addresses::of_question(&self.wire))
    }

    /// Parses the answer to `query`.
    pub(crate) fn read(packet: &[u8], query: &UpstreamQuery) -> Result<UpstreamReply, NoReply> {
        let asked = &query.bytes;
        if packet.len() < HEADER_BYTES || packet[..2] != asked[..2] || packet[2] & QR == 0 || packet[2] & 0x78 != 0 {
            return Err(NoReply::NotOurs);
        }
        let end = query.question_end;
        let questions = number(packet, 4).unwrap_or(0);
        if questions == 0 && packet[3] & 0xf != 0 && packet.len() == HEADER_BYTES {
            // An error without question, from a server that cannot parse it. Id and socket are sufficient proof.
            let mut wire = packet.to_vec();
            wire[5] = 1;
            wire.extend_from_slice(&asked[HEADER_BYTES..end]);
            return Ok(UpstreamReply::without_records(wire, end));
        }
        let question = packet.get(HEADER_BYTES..end).filter(|_| questions == 1).ok_or(NoReply::NotOurs)?;
        if !question.eq_ignore_ascii_case(&asked[HEADER_BYTES..end]) {
            return Err(NoReply::NotOurs);
        }
        if question != &asked[HEADER_BYTES..end] {
            return Err(NoReply::OtherCase);
        }
        UpstreamReply::parse_records(packet, end).ok_or(NoReply::Malformed)
    }

    /// As [`read`](Self::read), but accepts any letter case.
    pub(crate) fn read_any_case(packet: &[u8], query: &UpstreamQuery) -> Result<UpstreamReply, NoReply> {
        let same = |question: &&[u8]| question.eq_ignore_ascii_case(&query.bytes[HEADER_BYTES..query.question_end]);
        let Some(question) = packet.get(HEADER_BYTES..query.question_end).filter(same) else {
            // Another question, or an error without one.
            return UpstreamReply::read(packet, query);
        };
        let mut adapted = query.clone();
        adapted.bytes[HEADER_BYTES..query.question_end].copy_from_slice(question);
        UpstreamReply::read(packet, &adapted)
    }

    fn without_records(wire: Vec<u8>, question_end: usize) -> UpstreamReply {
        UpstreamReply {
            wire,
            question_end,
            ttls: Vec::new(),
            addresses: OnceLock::new(),
            received: Instant::now(),
            lifetime: Duration::ZERO,
        }
    }

    /// Visits each record. Every step advances at least eleven bytes, so the packet's size limits the work.
    fn parse_records(packet: &[u8], question_end: usize) -> Option<UpstreamReply> {
        let sections = [number(packet, 6)?, number(packet, 8)?, number(packet, 10)?];
        let mut at = question_end;
        let mut ttls = Vec::new();
        let mut least = u32::MAX;
        let mut denial = None;
        let mut opt = None;
        let mut additional = at;
        for (section, &count) in sections.iter().enumerate() {
            if section == 2 {
                additional = at;
            }
            for index in 0..count {
                let start = at;
                at = skip_name(packet, at)?;
                let kind = number(packet, at)?;
                let ttl = u32::from_be_bytes(packet.get(at + 4..at + 8)?.try_into().ok()?);
                let length = usize::from(number(packet, at + 8)?);
                if kind == OPT_TYPE && section == 2 {
                    // Only the high bits of the response code matter: an unsupported EDNS version is a failure.
                    opt = Some((start, index + 1 == count, packet[at + 4]));
                } else {
                    ttls.push(u16::try_from(at + 4).ok()?);
                    // RFC 2181 §8: a TTL with the top bit set is 0.
                    let ttl = if ttl > i32::MAX as u32 { 0 } else { ttl };
                    if section < 2 {
                        least = least.min(ttl);
                    }
                    if section == 1 && kind == SOA_TYPE {
                        denial = Some(ttl);
                    }
                }
                at += 10 + length;
                if at > packet.len() {
                    return None;
                }
            }
        }
        let mut wire = packet[..at].to_vec();
        match opt {
            // As the last record it can be cut off. If others follow, compressed names may refer to positions behind it; the whole
            // additional section is then dropped, as it is never needed.
            Some((start, true, _)) => {
                wire.truncate(start);
                wire[10..12].copy_from_slice(&(sections[2] - 1).to_be_bytes());
            }
            Some((_, false, _)) => {
                wire.truncate(additional);
                wire[10..12].fill(0);
            }
            None => {}
        }
        ttls.retain(|&offset| usize::from(offset) + 4 <= wire.len());
        let mut reply = UpstreamReply { ttls, ..UpstreamReply::without_records(wire, question_end) };
        if opt.is_some_and(|(_, _, high)| high != 0) {
            reply.wire[3] = reply.wire[3] & 0xf0 | ResponseCode::ServFail.low();
        }
        let seconds = match (reply.code(), sections[0]) {
            (0, 1..) if !reply.truncated() => least.min(MAX_POSITIVE_TTL_SECONDS),
            (0, 0) | (3, _) if !reply.truncated() => denial.unwrap_or(0).min(MAX_NEGATIVE_TTL_SECONDS),
            _ => 0,
        };
        reply.lifetime = Duration::from_secs(u64::from(seconds));
        Some(reply)
    }

    /// The response code's low four bits.
    pub(crate) fn code(&self) -> u8 {
        self.wire[3] & 0xf
    }

    /// Whether the server truncated it.
    pub(crate) fn truncated(&self) -> bool {
        self.wire[2] & TC != 0
    }

    /// Whether it answers the question: with records, with none, or with "no such name".
    pub(crate) fn is_final(&self) -> bool {
        matches!(self.code(), 0 | 3)
    }

    /// Whether it has not expired.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        now.duration_since(self.received) < self.lifetime
    }

    /// Size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.wire.len() + 2 * self.ttls.len()
    }

    /// The answer for one client: with its id, flags and letter case, TTLs reduced by the age, EDNS if the client supports it, and
    /// truncated to the question if it exceeds the client's limit.
    pub(crate) fn render(&self, query: &ClientQuery, now: Instant) -> Vec<u8> {
        let opt = if query.edns { super::query::OPT_BYTES } else { 0 };
        let whole = self.wire.len() + opt <= query.limit;
        let mut bytes = Vec::with_capacity(self.wire.len() + opt);
        bytes.extend_from_slice(if whole { &self.wire } else { &self.wire[..self.question_end] });
        bytes[..2].copy_from_slice(&query.metadata.id.to_be_bytes());
        let recursion = if query.metadata.recursion_desired { RD } else { 0 };
        let cut = if whole { self.wire[2] & TC } else { TC };
        bytes[2] = QR | cut | recursion;
        let authentic = if query.dnssec || query.metadata.authentic_data { self.wire[3] & AD } else { 0 };
        let checking = if query.metadata.checking_disabled { CD } else { 0 };
        bytes[3] = RA | authentic | checking | self.code();
        let name = wire_name(&query.question.name);
        bytes[HEADER_BYTES..HEADER_BYTES + name.len()].copy_from_slice(&name);
        if whole {
            let age = u32::try_from(now.duration_since(self.received).as_secs()).unwrap_or(u32::MAX);
            for &offset in &self.ttls {
                let field = &mut bytes[usize::from(offset)..usize::from(offset) + 4];
                let ttl = u32::from_be_bytes([field[0], field[1], field[2], field[3]]);
                field.copy_from_slice(&ttl.saturating_sub(age).to_be_bytes());
            }
        } else {
            bytes[6..12].fill(0);
        }
        if query.edns {
            write_opt(&mut bytes, query.dnssec, 0);
            let additional = u16::from_be_bytes([bytes[10], bytes[11]]).saturating_add(1);
            bytes[10..12].copy_from_slice(&additional.to_be_bytes());
        }
        bytes
    }
}

fn number(packet: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes([*packet.get(at)?, *packet.get(at + 1)?]))
}

/// The end of the name at `at`. Compression pointers end a name and are not followed.
fn skip_name(packet: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *packet.get(at)? {
            0 => return Some(at + 1),
            length @ 1..=63 => at += 1 + usize::from(length),
            0xc0.. => return packet.get(at + 1).map(|_| at + 2),
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Edns, Message, MessageType};
    use hickory_proto::rr::rdata::{A, SOA};
    use hickory_proto::rr::{Name, RData, Record, RecordType};
    use proptest::prelude::*;

    use super::super::query::Transport;
    use super::*;

    fn name() -> Name {
        Name::from_ascii("www.example.com.").unwrap()
    }

    fn asked() -> UpstreamQuery {
        UpstreamQuery::new(&wire_name(&name()), RecordType::A.into(), false, false, true)
    }

    /// The answer of a correct server.
    fn answer(query: &UpstreamQuery, change: impl FnOnce(&mut Message)) -> Vec<u8> {
        let mut message = Message::from_vec(&query.bytes).unwrap();
        message.metadata.message_type = MessageType::Response;
        change(&mut message);
        message.to_vec().unwrap()
    }

    fn address(ttl: u32) -> Record {
        Record::from_rdata(name(), ttl, RData::A(A::new(192, 0, 2, 1)))
    }

    fn client(edns: bool, transport: Transport) -> ClientQuery {
        let mut message = Message::query();
        message.metadata.recursion_desired = true;
        message
            .add_query(hickory_proto::op::Query::query(Name::from_ascii("WWW.example.com.").unwrap(), RecordType::A));
        message.edns = edns.then(Edns::new);
        ClientQuery::read(&message.to_vec().unwrap(), transport).unwrap()
    }

    #[test]
    fn upstream_query_is_valid() {
        let query = asked();
        let message = Message::from_vec(&query.bytes).unwrap();
        assert_eq!(message.queries[0].name, name());
        assert!(message.metadata.recursion_desired);
        assert_eq!(message.edns.unwrap().max_payload(), EDNS_SIZE_BYTES);
    }

    #[test]
    fn ttls_decrease_with_age_and_cache_times_are_bounded() {
        let query = asked();
        for (ttl, lifetime) in [(0, 0), (7, 7), (60, 60), (86_400, 60), (u32::MAX, 0)] {
            let reply = UpstreamReply::read(
                &answer(&query, |m| {
                    m.add_answer(address(ttl));
                }),
                &query,
            )
            .unwrap();
            assert_eq!(reply.lifetime, Duration::from_secs(lifetime), "{ttl}");
        }
        let reply = UpstreamReply::read(
            &answer(&query, |m| {
                m.add_answer(address(30));
            }),
            &query,
        )
        .unwrap();
        for (age, left) in [(0, 30), (10, 20), (40, 0)] {
            let bytes = reply.render(&client(true, Transport::Udp), reply.received + Duration::from_secs(age));
            let message = Message::from_vec(&bytes).unwrap();
            assert_eq!(message.answers[0].ttl, left);
            assert_eq!(message.queries[0].name.to_string(), "WWW.example.com.");
            assert!(message.edns.is_some());
        }
        assert!(reply.is_fresh(reply.received + Duration::from_secs(29)));
        assert!(!reply.is_fresh(reply.received + Duration::from_secs(30)));
    }

    #[test]
    fn negative_answer_is_cached_at_most_five_seconds_and_only_with_a_soa() {
        let query = asked();
        let denial = |ttl: Option<u32>| {
            let bytes = answer(&query, |message| {
                message.metadata.response_code = ResponseCode::NXDomain;
                if let Some(ttl) = ttl {
                    let soa = SOA::new(name(), name(), 1, 1, 1, 1, 1);
                    message.add_authority(Record::from_rdata(name(), ttl, RData::SOA(soa)));
                }
            });
            UpstreamReply::read(&bytes, &query).unwrap().lifetime.as_secs()
        };
        assert_eq!((denial(None), denial(Some(2)), denial(Some(900))), (0, 2, 5));
    }

    #[test]
    fn failures_and_truncated_answers_are_never_cached() {
        let query = asked();
        let cut = answer(&query, |message| {
            message.add_answer(address(60));
            message.metadata.truncation = true;
        });
        let failed = answer(&query, |message| message.metadata.response_code = ResponseCode::ServFail);
        for bytes in [cut, failed] {
            assert_eq!(UpstreamReply::read(&bytes, &query).unwrap().lifetime, Duration::ZERO);
        }
    }

    #[test]
    fn opt_record_before_others_removes_the_additional_section() {
        let query = asked();
        let mut bytes = answer(&query, |message| {
            message.add_answer(address(60));
        });
        // After the OPT record, one more whose name refers to the question.
        bytes.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 10, 0, 0, 1]);
        bytes[11] += 1;
        let reply = UpstreamReply::read(&bytes, &query).unwrap();
        let message = Message::from_vec(&reply.render(&client(false, Transport::Udp), Instant::now())).unwrap();
        assert_eq!((message.answers.len(), message.additionals.len()), (1, 0));
        assert!(message.edns.is_none());
    }

    #[test]
    fn answer_above_the_clients_limit_is_truncated_to_its_question() {
        let query = asked();
        let bytes = answer(&query, |message| {
            message.add_answers((0..60).map(|_| address(60)));
        });
        let reply = UpstreamReply::read(&bytes, &query).unwrap();
        let cut = Message::from_vec(&reply.render(&client(false, Transport::Udp), Instant::now())).unwrap();
        assert!(cut.metadata.truncation && cut.answers.is_empty());
        let whole = Message::from_vec(&reply.render(&client(false, Transport::Tcp), Instant::now())).unwrap();
        assert_eq!((whole.metadata.truncation, whole.answers.len()), (false, 60));
    }

    proptest! {
        #[test]
        fn upstream_bytes_never_cause_a_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..600), genuine in any::<bool>()) {
            let query = asked();
            if genuine && bytes.len() >= query.question_end {
                // A matching header and question, so that the records are parsed.
                bytes[..query.question_end].copy_from_slice(&query.bytes[..query.question_end]);
                bytes[2] |= QR;
                bytes[7] = 2;
            }
            if let Ok(reply) = UpstreamReply::read(&bytes, &query) {
                reply.render(&client(true, Transport::Udp), Instant::now());
            }
            let _ = UpstreamReply::read_any_case(&bytes, &query);
        }

        #[test]
        fn damaged_answer_is_refused_or_stays_within_limits(
            damage in prop::collection::vec((0usize..400, any::<u8>()), 0..8),
            cut in 0usize..400,
        ) {
            let query = asked();
            let mut bytes = answer(&query, |message| {
                message.add_answers((0..5).map(address));
                message.add_authority(address(3));
                message.add_additional(address(4));
            });
            for (at, byte) in damage {
                if let Some(place) = bytes.get_mut(at) {
                    *place = byte;
                }
            }
            bytes.truncate(bytes.len().saturating_sub(cut % 40));
            if let Ok(reply) = UpstreamReply::read(&bytes, &query) {
                let client = client(true, Transport::Udp);
                let given = reply.render(&client, Instant::now());
                prop_assert!(given.len() <= client.limit);
                prop_assert_eq!(&given[..2], &client.metadata.id.to_be_bytes());
                prop_assert!(reply.lifetime <= Duration::from_secs(60));
            }
        }

        /// hickory-proto verifies our own parsing of records.
        #[test]
        fn forwarded_answer_has_all_records(answers in 0usize..20, authorities in 0usize..5, additionals in 0usize..5) {
            let query = asked();
            let bytes = answer(&query, |message| {
                message.add_answers((0..answers).map(|_| address(60)));
                message.add_authorities((0..authorities).map(|_| address(60)));
                message.add_additionals((0..additionals).map(|_| address(60)));
            });
            let reply = UpstreamReply::read(&bytes, &query).unwrap();
            let given = Message::from_vec(&reply.render(&client(true, Transport::Tcp), Instant::now())).unwrap();
            prop_assert_eq!((given.answers.len(), given.authorities.len(), given.additionals.len()), (answers, authorities, additionals));
            prop_assert!(given.edns.is_some());
        }
    }
}
