//! Mock leaders of the topic `t`, behind an in-memory connector.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_io::{FileExt, SimDisk};
use milena_log::{Log, OpenParams};
use milena_protocol::framing::{decode_request_header, encode_response};
use milena_protocol::messages::api_versions_response::ApiVersion;
use milena_protocol::messages::fetch_request::FetchPartition;
use milena_protocol::messages::fetch_response::{EpochEndOffset, FetchableTopicResponse, PartitionData};
use milena_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use milena_protocol::messages::{
    ApiVersionsResponse, FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, offset_for_leader_epoch_response as epoch_response,
};
use milena_protocol::{ApiKey, ErrorCode, Message, Records, Writer};
use milena_records::BatchBuilder;
use milena_rpc::{Connecting, Connector, plain_transport};
use milena_types::{LeaderEpoch, Offset};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep};

use crate::millis::millis;
use crate::testing::image::id;
use crate::testing::partitions::settings;

/// By index: what the follower asked for, and the high watermark and log start offset last sent.
type SessionPartitions = BTreeMap<i32, (FetchPartition, (i64, i64))>;
type PartitionWithRecords = (PartitionData<'static>, Vec<u8>);

/// The brokers, by id.
#[derive(Clone, Default)]
pub(super) struct Leaders(Arc<Mutex<BTreeMap<i32, Leader>>>);

#[derive(Default)]
pub(super) struct Leader {
    pub partitions: BTreeMap<i32, LeaderPartition>,
    /// The Fetch requests so far.
    pub requests: Vec<Received>,
    /// The session id and its partitions, each with the high watermark and log start offset that were sent last.
    pub session: Option<(i32, SessionPartitions)>,
    pub refuses_sessions: bool,
    /// Accepts requests, and holds back the responses.
    pub is_silent: bool,
    /// Closes its connections.
    pub is_down: bool,
    /// The follower may not describe the topic, which ListOffsets needs.
    pub denies_offsets: bool,
    pub ports: Vec<u16>,
}

pub(super) struct Received {
    pub version: i16,
    pub replica: (i32, i64),
    pub session_epoch: i32,
    /// Index and fetch offset.
    pub partitions: Vec<(i32, i64)>,
}

pub(super) struct LeaderPartition {
    pub log: Log,
    pub epoch: i32,
    /// `None` for the log end offset.
    pub high_watermark: Option<i64>,
    /// Flips a bit in the records that are sent.
    pub corrupts: bool,
    /// The records below it count as being only in tiered storage.
    pub local_start: Offset,
    pub pending_upload: Option<Offset>,
}

/// A batch with this many records of 100 bytes.
pub(super) fn batch(mut builder: BatchBuilder, records: usize) -> Vec<u8> {
    for _ in 0..records {
        builder.push(0, None, Some(&[7; 100]), &[]);
    }
    builder.build().unwrap()
}

/// Up to `max_bytes` of a log from `offset` on, and at least one batch. The last batch may be incomplete.
pub(super) fn read(log: &Log, offset: Offset, max_bytes: usize) -> Vec<u8> {
    let Some(slice) = log.read(offset, max_bytes, log.log_end_offset(), true).unwrap() else { return Vec::new() };
    let mut bytes = vec![0; slice.len];
    slice.file.read_exact_at(&mut bytes, slice.position).unwrap();
    bytes
}

impl LeaderPartition {
    fn new() -> Self {
        let zero = Offset::ZERO;
        let params =
            OpenParams { clean: true, recovery_point: zero, log_start_offset: zero, cleaned_to: zero, now_ms: 0 };
        let (log, _) =
            Log::open(Arc::new(SimDisk::new(0)), Path::new("/t-0"), Arc::clone(&settings(&[]).log), params).unwrap();
        Self { log, epoch: 0, high_watermark: None, corrupts: false, local_start: zero, pending_upload: None }
    }

    /// Appends a batch for each entry, with that many records.
    pub(super) fn append(&mut self, batches: &[usize]) {
        for records in batches {
            self.log.append(&mut [&mut batch(BatchBuilder::new(), *records)], &[], LeaderEpoch(self.epoch), 0).unwrap();
        }
    }

    /// Leads in a new epoch, without the records from `end` on.
    pub(super) fn elect(&mut self, epoch: i32, end: i64) {
        self.log.truncate_to(Offset(end)).unwrap();
        self.log.assign_epoch(LeaderEpoch(epoch), self.log.log_end_offset()).unwrap();
        self.epoch = epoch;
    }

    fn fetch(&self, request: &FetchPartition, has_room: bool) -> Result<(PartitionData<'static>, Vec<u8>), ErrorCode> {
        match request.current_leader_epoch.cmp(&self.epoch) {
            std::cmp::Ordering::Less => return Err(ErrorCode::FENCED_LEADER_EPOCH),
            std::cmp::Ordering::Greater => return Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
            std::cmp::Ordering::Equal => {}
        }
        let (offset, start, end) =
            (Offset(request.fetch_offset), self.log.log_start_offset(), self.log.log_end_offset());
        let high_watermark = self.high_watermark.unwrap_or(end.0);
        let mut data = PartitionData { high_watermark, log_start_offset: start.0, ..Default::default() };
        if offset >= start
            && let Some(own) = self.log.end_offset_for_epoch(LeaderEpoch(request.last_fetched_epoch))
            && (own.epoch.0 < request.last_fetched_epoch || own.end_offset < offset)
        {
            data.diverging_epoch = EpochEndOffset { epoch: own.epoch.0, end_offset: own.end_offset.0 };
            return Ok((data, Vec::new()));
        }
        if !(start..=end).contains(&offset) {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        if offset < self.local_start {
            return Err(ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE);
        }
        let mut records =
            if has_room { read(&self.log, offset, request.partition_max_bytes as usize) } else { Vec::new() };
        if let Some(byte) = records.get_mut(100).filter(|_| self.corrupts) {
            *byte ^= 1;
        }
        Ok((data, records))
    }
}

impl Leader {
    /// Applies a request to the session. Returns the order of a full request.
    fn receive(&mut self, request: &FetchRequest<'_>, version: i16) -> Result<Option<Vec<i32>>, ErrorCode> {
        assert!(request.topics.iter().all(|topic| topic.topic_id == id(1)));
        let requested = || request.topics.iter().flat_map(|topic| &topic.partitions);
        let replica = (request.replica_id.max(request.replica_state.replica_id), request.replica_state.replica_epoch);
        let partitions = requested().map(|it| (it.partition, it.fetch_offset)).collect();
        self.requests.push(Received { version, replica, session_epoch: request.session_epoch, partitions });
        let is_full = request.session_epoch == 0;
        if is_full {
            self.session = Some((self.requests.len() as i32, BTreeMap::new()));
        }
        let session = self.session.as_mut().filter(|(id, _)| is_full || *id == request.session_id);
        let (_, session) = session.ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        for partition in requested() {
            let sent = session.get(&partition.partition).map_or((-1, -1), |(_, sent)| *sent);
            session.insert(partition.partition, (partition.clone(), sent));
        }
        request
            .forgotten_topics_data
            .iter()
            .flat_map(|topic| topic.partitions.iter())
            .for_each(|index| _ = session.remove(index));
        Ok(is_full.then(|| requested().map(|it| it.partition).collect()))
    }

    /// The session id and the partitions to return; `None` while the request waits.
    fn respond(
        &mut self,
        order: Option<&[i32]>,
        max_bytes: i32,
        is_due: bool,
    ) -> Option<(i32, Vec<PartitionWithRecords>)> {
        let Some((id, session)) = &mut self.session else { return Some((0, Vec::new())) };
        let (mut returned, mut bytes) = (Vec::new(), 0);
        for partition_index in order.map_or_else(|| session.keys().copied().collect(), <[i32]>::to_vec) {
            let (request, sent) = session.get(&partition_index)?;
            let partition = self.partitions.get(&partition_index).ok_or(ErrorCode::UNKNOWN_TOPIC_ID);
            let failed = |code: ErrorCode| {
                (PartitionData { error_code: code.0, high_watermark: -1, ..Default::default() }, Vec::new())
            };
            let (data, records) =
                partition.and_then(|it| it.fetch(request, bytes < max_bytes as usize)).unwrap_or_else(failed);
            bytes += records.len();
            let is_urgent = !records.is_empty() || data.error_code != 0 || data.diverging_epoch.epoch >= 0;
            if is_urgent || *sent != (data.high_watermark, data.log_start_offset) {
                returned.push((is_urgent, PartitionData { partition_index, ..data }, records));
            }
        }
        if !is_due && !returned.iter().any(|(is_urgent, ..)| *is_urgent) {
            return None;
        }
        for (_, data, _) in &returned {
            session.get_mut(&data.partition_index)?.1 = (data.high_watermark, data.log_start_offset);
        }
        Some((
            if self.refuses_sessions { 0 } else { *id },
            returned.into_iter().map(|(_, data, records)| (data, records)).collect(),
        ))
    }

    fn epoch_ends(&self, request: &OffsetForLeaderEpochRequest<'_>) -> OffsetForLeaderEpochResponse<'static> {
        let partitions = request.topics[0].partitions.iter().map(|requested| {
            let partition = requested.partition;
            let end =
                self.partitions[&partition].log.end_offset_for_epoch(LeaderEpoch(requested.leader_epoch)).unwrap();
            epoch_response::EpochEndOffset {
                error_code: 0,
                partition,
                leader_epoch: end.epoch.0,
                end_offset: end.end_offset.0,
            }
        });
        let topics =
            vec![epoch_response::OffsetForLeaderTopicResult { topic: "t".into(), partitions: partitions.collect() }];
        OffsetForLeaderEpochResponse { topics, ..Default::default() }
    }

    fn list_offsets(&self, request: &ListOffsetsRequest<'_>) -> ListOffsetsResponse<'static> {
        assert_eq!((request.replica_id, request.topics.len(), &*request.topics[0].name), (1, 1, "t"));
        let partitions = request.topics[0].partitions.iter().map(|requested| {
            let LeaderPartition { log, epoch, local_start, pending_upload, .. } =
                &self.partitions[&requested.partition_index];
            let Offset(offset) = match requested.timestamp {
                -1 => log.log_end_offset(),
                -4 => log.log_start_offset().max(*local_start),
                -6 => pending_upload.unwrap_or(Offset(-1)),
                _ => log.log_start_offset(),
            };
            let error_code = match requested.current_leader_epoch == *epoch {
                _ if self.denies_offsets => ErrorCode::TOPIC_AUTHORIZATION_FAILED.0,
                true => 0,
                false => ErrorCode::FENCED_LEADER_EPOCH.0,
            };
            ListOffsetsPartitionResponse {
                partition_index: requested.partition_index,
                error_code,
                offset,
                leader_epoch: LeaderEpoch::to_wire(log.epoch_for_offset(Offset(offset))),
                ..Default::default()
            }
        });
        let topics = vec![ListOffsetsTopicResponse { name: "t".into(), partitions: partitions.collect() }];
        ListOffsetsResponse { topics, ..Default::default() }
    }
}

impl Leaders {
    pub(super) fn broker(&self, id: i32) -> MappedMutexGuard<'_, Leader> {
        MutexGuard::map(self.0.lock(), |leaders| leaders.entry(id).or_default())
    }

    /// A broker's partition, which is created on first use.
    pub(super) fn partition(&self, id: i32, index: i32) -> MappedMutexGuard<'_, LeaderPartition> {
        MappedMutexGuard::map(self.broker(id), |leader| {
            leader.partitions.entry(index).or_insert_with(LeaderPartition::new)
        })
    }

    async fn serve(self, broker: i32, mut stream: DuplexStream) -> Option<()> {
        loop {
            let mut frame = vec![0; stream.read_u32().await.ok()? as usize];
            stream.read_exact(&mut frame).await.ok()?;
            let response = tokio::select! {
                biased;
                response = self.handle(broker, &frame) => response,
                _closed = stream.read_u8() => return None,
            };
            while self.broker(broker).is_silent {
                sleep(Duration::from_millis(1)).await;
            }
            if self.broker(broker).is_down {
                return None;
            }
            stream.write_all(&response).await.ok()?;
        }
    }

    async fn handle(&self, broker: i32, frame: &[u8]) -> Vec<u8> {
        let (header, mut body) = decode_request_header(frame).unwrap();
        let (correlation, version, mut out) = (header.correlation_id, header.request_api_version, Writer::new());
        let encoded = match ApiKey(header.request_api_key) {
            ApiKey::FETCH => {
                let (error_code, session_id, returned) =
                    match self.fetch(broker, &Message::decode(&mut body, version).unwrap(), version).await {
                        Ok((session_id, returned)) => (0, session_id, returned),
                        Err(code) => (code.0, 0, Vec::new()),
                    };
                let partitions = returned
                    .iter()
                    .map(|(data, records)| PartitionData { records: Some(Records::Bytes(records)), ..data.clone() });
                let responses = vec![FetchableTopicResponse {
                    topic_id: id(1),
                    partitions: partitions.collect(),
                    ..Default::default()
                }];
                encode_response(
                    &mut out,
                    correlation,
                    version,
                    &FetchResponse { error_code, session_id, responses, ..Default::default() },
                )
            }
            ApiKey::LIST_OFFSETS => {
                let response = self.broker(broker).list_offsets(&Message::decode(&mut body, version).unwrap());
                encode_response(&mut out, correlation, version, &response)
            }
            ApiKey::OFFSET_FOR_LEADER_EPOCH => {
                let response = self.broker(broker).epoch_ends(&Message::decode(&mut body, version).unwrap());
                encode_response(&mut out, correlation, version, &response)
            }
            _ => {
                let api =
                    |(key, max_version): (ApiKey, i16)| ApiVersion { api_key: key.0, min_version: 4, max_version };
                let api_keys = [(ApiKey::FETCH, 18), (ApiKey::LIST_OFFSETS, 11), (ApiKey::OFFSET_FOR_LEADER_EPOCH, 4)]
                    .map(api)
                    .to_vec();
                encode_response(&mut out, correlation, version, &ApiVersionsResponse { api_keys, ..Default::default() })
            }
        };
        encoded.unwrap();
        out.into_bytes()
    }

    async fn fetch(
        &self,
        broker: i32,
        request: &FetchRequest<'_>,
        version: i16,
    ) -> Result<(i32, Vec<(PartitionData<'static>, Vec<u8>)>), ErrorCode> {
        let order = self.broker(broker).receive(request, version)?;
        let deadline = Instant::now() + millis(request.max_wait_ms);
        loop {
            sleep(Duration::from_millis(1)).await;
            if let Some(response) =
                self.broker(broker).respond(order.as_deref(), request.max_bytes, Instant::now() >= deadline)
            {
                return Ok(response);
            }
        }
    }
}

impl std::fmt::Debug for Leaders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Leaders")
    }
}

impl Connector for Leaders {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a> {
        let (broker, (ours, theirs)) = (host.strip_prefix("broker").unwrap().parse().unwrap(), duplex(1 << 16));
        self.broker(broker).ports.push(port);
        tokio::task::spawn_local(self.clone().serve(broker, theirs));
        Box::pin(async { Ok(plain_transport(ours)) })
    }
}
