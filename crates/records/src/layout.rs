//! Byte positions and attribute bits of the batch header fields.

/// Bytes of the batch header; the records begin here.
pub const BATCH_OVERHEAD: usize = 61;
/// Size of the base offset and length fields, which every record format starts with. The length counts the bytes after
/// them.
pub const LOG_OVERHEAD: usize = 12;
/// The magic of record batches.
pub const MAGIC: i8 = 2;
/// Producer id of a batch from a producer that is not idempotent.
pub const NO_PRODUCER_ID: i64 = -1;
/// Producer id of Milena's schema registry, far above those that a controller allocates.
pub const REGISTRY_PRODUCER_ID: i64 = 1 << 62;
/// Producer epoch of a batch without a producer id.
pub const NO_PRODUCER_EPOCH: i16 = -1;

/// Position of the length field, which follows the base offset.
pub const LENGTH_AT: usize = 8;
/// Position of the partition leader epoch.
pub const LEADER_EPOCH_AT: usize = 12;
/// Position of the magic byte.
pub const MAGIC_AT: usize = 16;
/// Position of the checksum.
pub const CRC_AT: usize = 17;
/// Position of the attributes, where the checksummed range starts.
pub const ATTRIBUTES_AT: usize = 21;
/// Position of the last offset delta.
pub const LAST_OFFSET_DELTA_AT: usize = 23;
/// Position of the base timestamp.
pub const BASE_TIMESTAMP_AT: usize = 27;
/// Position of the max timestamp.
pub const MAX_TIMESTAMP_AT: usize = 35;
/// Position of the producer id.
pub const PRODUCER_ID_AT: usize = 43;
/// Position of the producer epoch.
pub const PRODUCER_EPOCH_AT: usize = 51;
/// Position of the base sequence.
pub const BASE_SEQUENCE_AT: usize = 53;
/// Position of the record count.
pub const COUNT_AT: usize = 57;

/// Attribute bits that hold the codec id.
pub const CODEC_MASK: i16 = 0x07;
/// Attribute bit: the timestamp type is log append time.
pub const LOG_APPEND_TIME_BIT: i16 = 0x08;
/// Attribute bit: the batch belongs to a transaction.
pub const TRANSACTIONAL_BIT: i16 = 0x10;
/// Attribute bit: the batch holds a control record.
pub const CONTROL_BIT: i16 = 0x20;
/// Attribute bit: the base timestamp field holds the delete horizon.
pub const DELETE_HORIZON_BIT: i16 = 0x40;
/// All defined attribute bits. The others are unused.
pub const KNOWN_BITS: i16 = 0x7f;
