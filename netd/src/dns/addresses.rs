//! The addresses that an answer gives for its question. Records of other names do not count: a server could add any.

use std::net::IpAddr;

use hickory_proto::op::Message;
use hickory_proto::rr::RData;

/// Names in a chain of CNAME records. Resolvers give up earlier, and it ends a loop.
const MAX_CHAIN_NAMES: usize = 20;

pub(super) fn of_question(wire: &[u8]) -> Vec<IpAddr> {
    let Ok(message) = Message::from_vec(wire) else { return Vec::new() };
    let mut next = message.queries.first().map(|question| &question.name);
    let mut addresses = Vec::new();
    for _ in 0..MAX_CHAIN_NAMES {
        let Some(name) = next.take() else { break };
        for record in message.answers.iter().filter(|record| record.name == *name) {
            match &record.data {
                RData::CNAME(target) => next = Some(&target.0),
                data => addresses.extend(data.ip_addr()),
            }
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{OpCode, Query};
    use hickory_proto::rr::rdata::{A, CNAME};
    use hickory_proto::rr::{Name, Record, RecordType};

    use super::*;

    #[test]
    fn only_the_chain_of_the_question_counts() {
        let name = |text| Name::from_ascii(text).unwrap();
        let address = |of, last| Record::from_rdata(name(of), 1, RData::A(A::new(192, 0, 2, last)));
        let alias = |of, to| Record::from_rdata(name(of), 1, RData::CNAME(CNAME(name(to))));
        let mut message = Message::response(1, OpCode::Query);
        message.queries.push(Query::query(name("aPi.test."), RecordType::A));
        message.answers = vec![address("CDN.test.", 1), address("other.test.", 2), alias("api.test.", "cdn.test.")];
        message.additionals = vec![address("cdn.test.", 3)];
        assert_eq!(of_question(&message.to_vec().unwrap()), [IpAddr::from([192, 0, 2, 1])]);
        message.answers = vec![alias("api.test.", "api.test.")];
        assert!(of_question(&message.to_vec().unwrap()).is_empty());
    }
}
