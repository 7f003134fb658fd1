//! The encoding of the `Members` control frame.
//!
//! Member lists dominate the traffic of a growing mesh, so they are measured and written without building the
//! protobuf messages, which would copy every signature.

use bytes::Bytes;
use prost::encoding::encode_varint;

use crate::frame::framed_len;
use crate::member::{Member, MemberRecord, status_to_proto};

/// The key of `ControlFrame.members`. It takes two bytes, and each of the other keys one.
const FRAME_MEMBERS: u64 = 17 << 3 | 2;
/// The key of `Members.members`.
const LIST_MEMBER: u64 = 1 << 3 | 2;
/// The key of `Member.status`, whose value takes one byte and is never zero.
const MEMBER_STATUS: u64 = 1 << 3;
/// The key of `Member.record`.
const MEMBER_RECORD: u64 = 2 << 3 | 2;
/// The key of `MemberRecord.facts`.
const RECORD_FACTS: u64 = 1 << 3 | 2;
/// The key of `MemberRecord.signature`.
const RECORD_SIGNATURE: u64 = 2 << 3 | 2;

/// Encodes the frame with its length prefix.
pub(crate) fn encode(members: &[Member]) -> Bytes {
    let list = list_len(members);
    let frame = 2 + framed_len(list);
    // An exact capacity lets it convert to `Bytes` without a second allocation.
    let mut out = Vec::with_capacity(framed_len(frame));
    encode_varint(frame as u64, &mut out);
    put_field(FRAME_MEMBERS, list as u64, &mut out);
    for Member { status, record } in members {
        put_field(LIST_MEMBER, member_len(record) as u64, &mut out);
        put_field(MEMBER_STATUS, status_to_proto(*status) as u64, &mut out);
        put_field(MEMBER_RECORD, record_len(record) as u64, &mut out);
        let signature = record.signature().as_bytes().as_slice();
        for (key, bytes) in [(RECORD_FACTS, record.encoded_facts()), (RECORD_SIGNATURE, signature)] {
            put_field(key, bytes.len() as u64, &mut out);
            out.extend_from_slice(bytes);
        }
    }
    out.into()
}

/// Returns the length that [`encode`] would produce.
pub(crate) fn encoded_len(members: &[Member]) -> usize {
    framed_len(2 + framed_len(list_len(members)))
}

/// Writes a field's key, followed by its value or its length.
fn put_field(key: u64, number: u64, out: &mut Vec<u8>) {
    encode_varint(key, out);
    encode_varint(number, out);
}

fn list_len(members: &[Member]) -> usize {
    members.iter().map(|member| 1 + framed_len(member_len(&member.record))).sum()
}

fn member_len(record: &MemberRecord) -> usize {
    2 + 1 + framed_len(record_len(record))
}

fn record_len(record: &MemberRecord) -> usize {
    1 + framed_len(record.encoded_facts().len()) + 1 + framed_len(record.signature().as_bytes().len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::encode_framed;
    use crate::generated as proto;
    use crate::{Epoch, MemberFacts, MemberName, MemberStatus, NodeId, Signature};

    #[test]
    fn member_list_is_encoded_as_the_generated_code_encodes_it() {
        let member = |n: u8| {
            let node = NodeId::from_bytes([n; 32]);
            let mut facts = MemberFacts::new(node, Epoch::new(1).unwrap(), 0, MemberName::default());
            facts.metadata = vec![n; usize::from(n)].into();
            let status = [MemberStatus::Alive, MemberStatus::Left, MemberStatus::Failed][usize::from(n % 3)];
            Member { status, record: facts.unsigned().sign(Signature::from_bytes([n; 64])) }
        };
        for count in [0, 1, 2, 200] {
            let members: Vec<Member> = (0..count).map(member).collect();
            let list = proto::Members { members: members.iter().map(Member::to_proto).collect() };
            let frame = proto::ControlFrame { kind: Some(proto::control_frame::Kind::Members(list)) };
            assert_eq!(encode(&members), encode_framed(&frame));
            assert_eq!(encoded_len(&members), encode_framed(&frame).len());
        }
    }
}
