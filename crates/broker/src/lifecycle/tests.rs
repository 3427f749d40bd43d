use std::path::Path;

use milena_io::{SimClock, SimDisk};
use milena_peers::controller_channel::{ControllerTransport, TransportFuture};
use milena_protocol::messages::{
    AssignReplicasToDirsResponse, BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationResponse,
    FeatureLevelRecord,
};
use milena_protocol::{ApiKey, Message, Writer, framing};
use milena_replica::partition::TopicIdentity;
use milena_replica::storage::AssignedReplica;
use milena_replica::testing::image::{id, image};
use milena_replica::testing::partitions::{NODE, led_by, settings};
use milena_runtime::Env;

use super::*;

/// A controller that grants everything but directory assignments.
struct FullDisk;

impl ControllerTransport for FullDisk {
    fn send(&self, frame: Vec<u8>) -> TransportFuture<'_> {
        let ((header, mut body), mut out) = (framing::decode_request_header(&frame).unwrap(), Writer::new());
        let version = header.request_api_version;
        let encoded = match ApiKey(header.request_api_key) {
            ApiKey::BROKER_REGISTRATION => {
                framing::encode_response(&mut out, 0, version, &BrokerRegistrationResponse::default())
            }
            ApiKey::BROKER_HEARTBEAT => {
                let is_fenced = BrokerHeartbeatRequest::decode(&mut body, version).unwrap().want_fence;
                let response = BrokerHeartbeatResponse { is_caught_up: true, is_fenced, ..Default::default() };
                framing::encode_response(&mut out, 0, version, &response)
            }
            _ => {
                let response =
                    AssignReplicasToDirsResponse { error_code: ErrorCode::KAFKA_STORAGE_ERROR.0, ..Default::default() };
                framing::encode_response(&mut out, 0, version, &response)
            }
        };
        encoded.unwrap();
        Box::pin(std::future::ready(Ok(out.into_bytes().split_off(size_of::<i32>()))))
    }
}

#[tokio::test]
async fn a_broker_is_not_unfenced_while_a_replica_that_it_found_elsewhere_is_unreported() {
    let env = Env::threaded(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)));
    let storage = Storage::lock(&env, NODE, vec![("/data".into(), Ok(id(101)))], Path::new("/data")).unwrap();
    let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(1) });
    let replica =
        AssignedReplica { topic, index: 0, leadership: led_by(-1, 0, &[]), settings: settings(&[]), directory: id(9) };
    storage.create(&replica).unwrap();
    storage.scan_log_dirs().unwrap();
    storage.open_all(vec![replica], 1).unwrap();
    let version = FeatureLevelRecord { name: "metadata.version".into(), feature_level: 21 };
    let driver = LifecycleDriver {
        registration: Registration {
            cluster_id: "c".into(),
            incarnation_id: id(2),
            listeners: Arc::default(),
            rack: None,
            raises_min_isr: true,
            previous_epoch: None,
            rollback: Arc::default(),
        },
        channel: ControllerChannel::new(Arc::new(FullDisk), NODE),
        metadata: MetadataCache::for_test(image([version.into()]), &[]),
        storage: Arc::new(storage),
        replicas: Arc::default(),
        publisher: PublisherHandle::new().0,
        recovered: Arc::default(),
        failover: Arc::default(),
    };
    let (lifecycle, run) = driver.prepare();
    let start = async {
        lifecycle.reached(BrokerState::Recovery).await.unwrap();
        assert_eq!(lifecycle.unfence().await, Err(ErrorCode::KAFKA_STORAGE_ERROR));
    };
    tokio::join!(run(), start);
}

#[test]
fn a_registration_that_restored_controllers_lack_has_a_remedy() {
    for error in [ErrorCode::STALE_BROKER_EPOCH, ErrorCode::BROKER_ID_NOT_REGISTERED] {
        assert!(explain(error).ends_with("restored from a backup, start this node again"), "{error}");
    }
}
