//! A log's resume point: the state that recovery would reach after a flushed batch, so that it can begin there.
//!
//! Kafka and older releases ignore the file and may change the log under it, and it is overwritten without an fsync. So
//! it proves nothing. The recovery point says what is durable, and the files must match the point before it is used.

use milena_io::{FileExt, OpenMode};
use milena_records::crc32c;
use milena_types::{LeaderEpoch, Offset};

use crate::aborted::AbortedTxn;
use crate::error::{IoContext, Result};
use crate::fields::{Reader, Writer};
use crate::index::{Index, TimeEntry};
use crate::names::{PartitionFiles, RESUME_POINT};
use crate::producers::Producers;
use crate::scan::{Header, Window, check_batch};
use crate::segment::{Indexes, Segment};
use crate::text::read_file;

const VERSION: i64 = 0;

/// The end of a batch in a segment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Boundary {
    /// The segment's base offset.
    pub(crate) segment: Offset,
    pub(crate) position: u64,
    pub(crate) next_offset: Offset,
}

impl Boundary {
    pub(crate) fn start_of(segment: Offset) -> Self {
        Self { segment, position: 0, next_offset: segment }
    }

    /// An offset whose place in the files is not known.
    pub(crate) fn unlocated(next_offset: Offset) -> Self {
        Self { segment: Offset::MIN, position: 0, next_offset }
    }
}

/// The file's content, whose checksum is valid.
pub(crate) struct ResumePoint {
    pub(crate) boundary: Boundary,
    /// The modification time of the `.log` file when the point was written, ms since 1970.
    pub(crate) modified_ms: i64,
    cache_id: Vec<u8>,
    /// The fields that [`Self::resume`] reads.
    state: Vec<u8>,
}

/// The state of a segment's recovery after its leading batches.
pub(crate) struct Prefix {
    pub(crate) last_batch: Header,
    pub(crate) newest: TimeEntry,
    pub(crate) indexes: Indexes,
    pub(crate) aborted: Index<AbortedTxn>,
}

impl ResumePoint {
    /// The file for the end of `segment`, whose last batch is `last`. `producers` are [encoded](Producers::encode).
    pub(crate) fn format(
        files: &PartitionFiles,
        segment: &Segment,
        last: &Header,
        producers: &Writer,
        cache_id: &str,
    ) -> Result<Vec<u8>> {
        let path = segment.path(files);
        let modified_ms = files.disk.modified_ms(&path).context("reading the modification time of", &path)?;
        let newest = segment.newest(files)?;

        // `read` decodes these fields, and leaves the others to `resume`.
        let mut body = Writer::default();
        body.numbers([segment.base_offset.0, last.end().cast_signed(), last.last_offset.0 + 1, modified_ms]);
        body.bytes(cache_id.as_bytes());

        body.numbers(fingerprint(last));
        body.numbers([newest.timestamp, newest.offset.0]);
        let indexes = segment.indexes(files)?;
        indexes.offsets.encode(files, &mut body)?;
        indexes.times.encode(files, &mut body)?;
        segment.aborted().unwrap_or(&Index::new(segment.base_offset)).encode(files, &mut body)?;
        body.0.extend_from_slice(&producers.0);

        // The body carries its length, because the rest of an older, longer content may follow it.
        let mut file = Writer::default();
        file.numbers([VERSION, crc32c(&body.0).into()]);
        file.bytes(&body.0);
        Ok(file.0)
    }

    /// Overwrites the file in place, which costs a fraction of a rename. The rest of a longer content stays.
    pub(crate) fn write(files: &PartitionFiles, content: &[u8]) -> Result<()> {
        let path = files.dir.join(RESUME_POINT);
        files.disk.open(&path, OpenMode::Create).and_then(|file| file.write_at(content, 0)).context("writing", &path)
    }

    /// `None` if the file is missing, unreadable, damaged or of another version.
    pub(crate) fn read(files: &PartitionFiles) -> Option<Self> {
        let content = read_file(&*files.disk, &files.dir.join(RESUME_POINT)).ok()??;
        let mut file = Reader(&content);
        let [version, crc] = file.numbers()?;
        let body = file.bytes()?;
        if version != VERSION || crc != i64::from(crc32c(body)) {
            return None;
        }

        let mut body = Reader(body);
        let [segment, position, next_offset, modified_ms] = body.numbers()?;
        let boundary = Boundary {
            segment: Offset(segment),
            position: position.try_into().ok()?,
            next_offset: Offset(next_offset),
        };
        let cache_id = body.bytes()?.to_vec();
        Some(Self { boundary, modified_ms, cache_id, state: body.0.to_vec() })
    }

    /// Whether another program has written to the segment: its file has changed without growing. A power loss or a copy
    /// can cause that too, but they change the cache id.
    pub(crate) fn is_overwritten(&self, files: &PartitionFiles, segment: &Segment) -> bool {
        segment.size == self.boundary.position
            && files.disk.modified_ms(&segment.path(files)).is_ok_and(|modified_ms| modified_ms > self.modified_ms)
            && files.disk.cache_id(&files.dir).is_some_and(|id| id.as_bytes() == self.cache_id)
    }

    /// The state at the point; `None` unless the files of `segment` match it. Changes no file.
    pub(crate) fn resume(&self, files: &PartitionFiles, segment: &Segment) -> Option<(Prefix, Producers)> {
        let Boundary { segment: base, position, next_offset } = self.boundary;
        if segment.base_offset != base || segment.size < position {
            return None;
        }

        // Another program may have changed the log, so the batch before the point must still be the recorded one.
        let mut state = Reader(&self.state);
        let expected @ [size, ..] = state.numbers::<4>()?;
        let size = size.cast_unsigned();
        let mut window = Window::new(&**segment.file(files).ok()?, size);
        let last_batch = check_batch(&mut window, position.checked_sub(size)?, position).ok()?.ok()?;
        if fingerprint(&last_batch) != expected {
            return None;
        }

        let [timestamp, offset] = state.numbers()?;
        let newest = TimeEntry { timestamp, offset: Offset(offset) };
        let offsets = Index::decode(files, base, &mut state)?;
        let times = Index::decode(files, base, &mut state)?;
        let aborted = Index::<AbortedTxn>::decode(files, base, &mut state)?;

        // A further entry below the point means that the transaction index had lost entries when the point was taken,
        // and has been rebuilt since.
        let is_rebuilt = aborted.next_in_file(files).is_some_and(|next| next.is_valid(base - 1, next_offset));
        if is_rebuilt || !aborted.is_valid(files, base, next_offset).ok()? {
            return None;
        }

        let prefix = Prefix { last_batch, newest, indexes: Indexes { offsets, times }, aborted };
        Some((prefix, Producers::decode(&mut state)?))
    }
}

/// Identifies a batch. Two logs that have the same offset in the same leader epoch also have the same history.
fn fingerprint(batch: &Header) -> [i64; 4] {
    [batch.size.cast_signed(), batch.last_offset.0, LeaderEpoch::to_wire(batch.leader_epoch).into(), batch.crc.into()]
}
