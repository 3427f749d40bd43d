use std::time::Duration;

use milena_types::Offset;

use super::*;
use crate::log::OffsetAndEpoch;
use crate::message::{BeginQuorumEpoch, EndQuorumEpoch, Fetch, FetchSnapshot, Vote};
use crate::voters::VoterEndpoint;

const END: OffsetAndEpoch = OffsetAndEpoch { end_offset: Offset(30), epoch: LeaderEpoch(4) };

/// Each kind of request with a reply to it.
fn exchanges() -> [(Request, Reply); 7] {
    let (key, epoch, max_wait) = (replica(2, Uuid::ONE), LeaderEpoch(5), Duration::from_millis(500));
    let (leader_id, voter) = (key.id, Some(replica(3, Uuid::ONE)));
    let endpoints = vec![VoterEndpoint { name: "C".into(), host: "h".into(), port: 9 }];
    let fetch =
        Request::Fetch(Fetch { replica: key, epoch, log_end: END, high_watermark: None, max_wait, max_bytes: 7 });
    let snapshot = FetchSnapshot { replica: key, epoch, snapshot: END, position: 6, max_bytes: 7 };
    let begin = BeginQuorumEpoch { leader_id, voter, epoch, endpoints: endpoints.clone() };
    let end = EndQuorumEpoch { leader_id, epoch, successors: voter.into_iter().collect(), endpoints };
    [
        (fetch.clone(), Reply::Records { high_watermark: Some(Offset(20)), log_start_offset: Offset(1) }),
        (fetch.clone(), Reply::Diverging(END)),
        (fetch, Reply::Snapshot(END)),
        (Request::FetchSnapshot(snapshot), Reply::Chunk { snapshot: END, size: 9, position: 6, len: 0 }),
        (Request::Vote(Vote { candidate: key, voter, epoch, log_end: END, pre_vote: false }), Reply::Vote(true)),
        (Request::BeginQuorumEpoch(begin), Reply::Acknowledged),
        (Request::EndQuorumEpoch(end), Reply::Acknowledged),
    ]
}

#[test]
fn every_version_carries_the_epoch_and_the_result_and_the_newest_carries_everything() {
    let address = Some(Address { host: "h".into(), port: 9 });
    let leader = CurrentLeader { epoch: LeaderEpoch(5), id: Some(BrokerId(1)), address };
    for (request, reply) in exchanges() {
        for version in versions(&request) {
            let (key, is_newest, mut w) = (request.key(), version == *versions(&request).end(), Writer::new());
            encode_request(&mut w, &request, version, "c").unwrap();
            let body = w.into_bytes();
            let decoded = decode_request(key, version, &body, "c").unwrap().unwrap();
            assert!(decoded.epoch() == request.epoch() && (!is_newest || decoded == request), "{decoded:?}");
            assert_eq!(decode_request(key, version, &body, "d"), Ok(Err(ErrorCode::INCONSISTENT_CLUSTER_ID)));
            for result in [Ok(reply), Err(ErrorCode::FENCED_LEADER_EPOCH)] {
                let body = encode_response(key, version, &Response { leader: leader.clone(), result }, &[]).unwrap();
                let (decoded, _) = decode_response(key, version, &mut Reader::new(&body)).unwrap();
                assert_eq!(
                    (decoded.result, decoded.leader.id, decoded.leader.epoch),
                    (result, leader.id, leader.epoch)
                );
                assert!(!is_newest || decoded.leader == leader);
            }
        }
    }
}

#[test]
fn a_response_without_the_metadata_partition_is_an_error() {
    for (request, _) in exchanges() {
        let (key, version) = (request.key(), *versions(&request).end());
        let body = encode_rejection(key, version, ErrorCode::NONE).unwrap();
        let (decoded, _) = decode_response(key, version, &mut Reader::new(&body)).unwrap();
        assert_eq!(decoded, Response::failure(ErrorCode::INVALID_REQUEST));
    }
}
