//! Reads `_schemas` for a backup. The topic is compacted, so it has no remote segments.

use std::collections::BTreeMap;

use milena_peers::single_partition::SinglePartition;
use milena_records::{Decompressor, batches};
use milena_rpc::RpcError;
use milena_types::Offset;

use crate::backup::SchemaRecord;
use crate::catalog::EndOffset;

/// Every key of a registry has this field.
const KEY_FIELD: &str = r#""keytype""#;
/// A topic that starts with so many bytes without such a key belongs to another application, and may be huge.
const MAX_FOREIGN_BYTES: usize = 16 << 20;

/// The last record of each key of a registry, in the order of the log.
pub(super) async fn read(topic: &SinglePartition, end: EndOffset) -> Result<Vec<SchemaRecord>, RpcError> {
    let mut latest = BTreeMap::new();
    let mut decompressor = Decompressor::new(SinglePartition::MAX_BATCH_BYTES);
    let mut offset = topic.start(end).await?;
    let mut read_bytes = 0;
    while offset < end.offset && (read_bytes < MAX_FOREIGN_BYTES || !latest.is_empty()) {
        for batch in batches(&topic.read(end, offset, None).await?).flatten() {
            offset = Offset(batch.next_offset());
            read_bytes += batch.bytes().len();
            let records = batch.records(&mut decompressor).ok().filter(|_| !batch.is_control());
            for record in records.into_iter().flatten().map_while(Result::ok) {
                if let Some(Ok(key)) = record.key.map(str::from_utf8)
                    && key.contains(KEY_FIELD)
                    && let Ok(value) = record.value.map(str::from_utf8).transpose()
                {
                    let entry = (record.offset(&batch), value.map(str::to_owned), record.timestamp(&batch));
                    latest.insert(key.to_owned(), entry);
                }
            }
        }
    }
    let mut records = Vec::from_iter(latest);
    records.sort_unstable_by_key(|(_, (offset, ..))| *offset);
    Ok(records.into_iter().map(|(key, (offset, value, timestamp))| (key, value, timestamp, offset)).collect())
}
