//! Tells the requests that nodes need of each other from those of clients, without decoding them. Only the choice of a
//! pool depends on it: the handler decides what the sender may do.

use milena_acl::Operation;
use milena_protocol::ApiKey;

use crate::access::Access;
use crate::request::Call;

/// The first version of Fetch with the replica id in a tagged field, at the end.
const FIRST_REPLICA_STATE_VERSION: i16 = 15;
/// The end of a Fetch that has its tagged fields.
const TAIL_BYTES: usize = 64;
/// The replica id of a consumer. A leader sends -2 when it checks its followers' epochs.
const CONSUMER: i32 = -1;

/// Whether a request claims to come from a node, and its sender has the right of one.
pub(crate) fn is_from_node(call: &Call<'_>, access: Access) -> bool {
    let version = call.header.version;
    let replica_id = call.body.first_chunk().map_or(CONSUMER, |id| i32::from_be_bytes(*id));

    let claims = match call.header.key {
        ApiKey::FETCH if version >= FIRST_REPLICA_STATE_VERSION => has_replica_state(call.body),
        ApiKey::FETCH => replica_id >= 0,
        ApiKey::LIST_OFFSETS => replica_id != CONSUMER,
        ApiKey::OFFSET_FOR_LEADER_EPOCH => version >= 3 && replica_id >= 0,
        ApiKey::ADD_PARTITIONS_TO_TXN => version >= 4,
        // It carries the request of a client.
        ApiKey::ENVELOPE => false,
        _ => matches!(access, Access::Cluster(Operation::ClusterAction) | Access::ClusterActionOrAlter),
    };
    claims && call.session.caller.may_on_cluster(Operation::ClusterAction)
}

/// Whether a Fetch ends as a follower's does: with an empty rack, a few tagged fields, and as the first of them tag 1 of 13
/// bytes, whose replica id is not negative. Finding the fields from the front would take a pass over all partitions.
fn has_replica_state(body: &[u8]) -> bool {
    let tail = &body[body.len().saturating_sub(TAIL_BYTES)..];
    tail.windows(17).any(|bytes| matches!(bytes, [1, 1..=8, 1, 13, 0..=0x7f, .., 0]))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milena_acl::Authorizer;
    use milena_protocol::messages::fetch_request::ReplicaState;
    use milena_protocol::messages::{
        AddPartitionsToTxnRequest, FetchRequest, ListOffsetsRequest, OffsetForLeaderEpochRequest,
        WriteTxnMarkersRequest,
    };
    use milena_protocol::{Request, Writer};

    use super::*;
    use crate::{OwnedRequest, Principal, Session};

    macro_rules! frame {
        ($request:expr, $version:expr) => {{
            let mut writer = Writer::new();
            $request.encode_request(&mut writer, 1, None, $version).unwrap();
            writer.into_bytes()[4..].to_vec()
        }};
    }

    #[test]
    fn a_request_is_a_nodes_only_with_its_claim_and_cluster_action() {
        let fetch = |replica_id| FetchRequest { replica_id, ..Default::default() };
        let tagged = |replica_id, relay| FetchRequest {
            replica_state: ReplicaState { replica_id, replica_epoch: 7 },
            relay,
            ..Default::default()
        };
        let offsets = |replica_id| ListOffsetsRequest { replica_id, ..Default::default() };
        let epochs = |replica_id| OffsetForLeaderEpochRequest { replica_id, ..Default::default() };
        let per_resource = [
            (frame!(fetch(2), 11), true),
            (frame!(fetch(-1), 11), false),
            (frame!(tagged(2, 0), 15), true),
            (frame!(tagged(0, 1), 18), true),
            (frame!(tagged(-1, 0), 17), false),
            (frame!(fetch(-1), 17), false),
            (frame!(offsets(2), 7), true),
            (frame!(offsets(-1), 7), false),
            (frame!(epochs(2), 4), true),
            (frame!(epochs(-1), 4), false),
            (frame!(AddPartitionsToTxnRequest::default(), 4), true),
            (frame!(AddPartitionsToTxnRequest::default(), 3), false),
        ];
        let markers = (frame!(WriteTxnMarkersRequest::default(), 1), Access::ClusterActionOrAlter, true);
        let cases = per_resource.into_iter().map(|(frame, claims)| (frame, Access::PerResource, claims));

        let authorizer = Authorizer::new(vec!["User:broker".into()], false);
        for (number, (frame, access, claims)) in cases.chain([markers]).enumerate() {
            let is_from = |user: &str| {
                let principal = Some(Principal::user(user.into()));
                let session = Session::new(Session::default().peer, principal, Some(Arc::clone(&authorizer)));
                is_from_node(&OwnedRequest::from_frame(frame.clone(), Arc::new(session)).unwrap().call(), access)
            };
            assert_eq!(["broker", "client"].map(is_from), [claims, false], "case {number}");
        }
    }
}
