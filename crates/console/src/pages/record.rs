//! One record, and the header of its batch field by field.

use std::ops::ControlFlow;

use askama::Template;
use milena_client::Topic;
use milena_client::admin::OffsetSpec;
use milena_http::Response;
use milena_operations::batches::{Fetched, Reader, StoredRecord, Unreadable, Visibility};
use milena_operations::dead_letters::DeadLetter;
use milena_records::{Batch, EndTransaction, layout};
use milena_schema::Part;

use super::partition::online_partition;
use crate::context::{Context, download, redirect};
use crate::error::{PageError, Result, single};
use crate::figures::Figure;
use crate::params::url;
use crate::records::decoder::bytes_of;
use crate::records::fetch::{MAX_FETCH_BYTES, blocking};
use crate::records::payload::{Detail, Format, Payload, hex};
use crate::records::query::RecordQuery;
use crate::records::scan::Scan;

const MAX_HEADERS: usize = 100;

#[derive(Template)]
#[template(path = "record.html")]
struct RecordPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    partition: i32,
    record: RecordDetails,
}

impl RecordPage<'_> {
    /// The produce form with this record, if it can be copied.
    fn copy_link(&self) -> Option<String> {
        let place = format!("{}:{}", self.partition, self.record.offset);
        let [topic, format, key_format] =
            ["topic", "format", "key_format"].map(|name| (name, self.cx.params.text(name)));
        (self.cx.can_change(self.topic) && self.record.visibility != Visibility::Control)
            .then(|| url("/produce", &[topic, ("copy", &place), format, key_format]))
    }
}

struct RecordDetails {
    offset: i64,
    timestamp: i64,
    visibility: Visibility,
    parts: [(&'static str, Payload); 2],
    headers: Vec<(Payload, Payload)>,
    header_count: usize,
    letter: Option<DeadLetter>,
    /// Empty in message formats 0 and 1.
    fields: Vec<HeaderField>,
}

struct HeaderField {
    name: &'static str,
    at: usize,
    length: usize,
    hex: String,
    value: String,
    meaning: String,
}

impl HeaderField {
    /// The broker's two fields lie outside the checksum, so that it can set them without computing a new one.
    fn class(&self) -> &'static str {
        match self.at {
            0 | layout::LEADER_EPOCH_AT => "by-broker",
            layout::ATTRIBUTES_AT.. => "in-crc",
            _ => "framing",
        }
    }
}

pub(crate) async fn show(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let query = RecordQuery::new(cx)?;
    let at = online_partition(cx, &topic)?;
    let offset = cx.params.required_number("offset")?;
    let fetched = Reader::copying(cx.client(), cx.options.read_memory()).fetch(&at, offset, MAX_FETCH_BYTES).await?;
    if let Some(part) = [Part::Key, Part::Value].into_iter().find(|it| cx.params.is("raw", it.name())) {
        // Unlike the page, a download cannot show a wrong checksum.
        let raw = move |it: &StoredRecord<'_>| {
            let checked = it.batch.map_or(Ok(()), |batch| batch.verify_crc());
            checked.map(|()| (it.offset, bytes_of(&it.record, part).unwrap_or_default().to_vec()))
        };
        let read = blocking(move || first(fetched, offset, raw)).await?;
        let (offset, bytes) = read.map_err(|error| Unreadable::at(offset, error))?;
        return download(&format!("{at}-{offset}.{}", part.name()), "application/octet-stream", bytes.into());
    }
    let record = blocking(move || first(fetched, offset, |stored| details(&query, stored))).await?;
    cx.page(&format!("{at} at {}", record.offset), &RecordPage { cx, topic: &topic, partition: at.partition, record })
}

/// Redirects to the last record below an offset. Compaction may have left a gap between the two.
pub(crate) async fn previous(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let query = RecordQuery::new(cx)?;
    let at = online_partition(cx, &topic)?;
    let offset = cx.params.required_number("offset")?;
    let start = single(cx.admin().list_offsets(vec![(at.clone(), OffsetSpec::Earliest)]).await)?.offset.unwrap_or(0);
    let scan = Scan { cx, query, newest_first: true, limit: 1 };
    let (mut hits, mut spans) = (Vec::new(), vec![(at, start..offset)]);
    while hits.is_empty() && !spans[0].1.is_empty() {
        (hits, spans) = scan.run(spans).await?;
    }
    let hit = hits.first().ok_or_else(|| PageError::not_found("The partition has no earlier record."))?;
    redirect(&cx.link_to("/record", "offset", &hit.offset.to_string()), &[])
}

/// Reads the first record from `offset` on. Compaction may have removed the one at the offset itself.
fn first<T>(mut fetched: Fetched, offset: i64, read: impl Fn(&StoredRecord<'_>) -> T) -> Result<T> {
    let mut found = None;
    fetched.visit_unverified::<PageError>(offset..i64::MAX, &mut |stored| {
        found = Some(read(stored));
        Ok(ControlFlow::Break(()))
    })?;
    found.ok_or_else(|| PageError::not_found(format!("The partition has no record at offset {offset}.")))
}

fn details(query: &RecordQuery, stored: &StoredRecord<'_>) -> RecordDetails {
    let record = &stored.record;
    let payload = |part: Part| match stored.visibility {
        Visibility::Control => Payload::new(bytes_of(record, part), Format::Hex, Detail::Full),
        _ => query.decoder.payload(record, part, Detail::Full),
    };
    let format = query.decoder.format(Part::Value).for_other_parts();
    let headers = record.headers.iter().take(MAX_HEADERS).map(|it| {
        (Payload::new(Some(it.key), Format::Text, Detail::Preview), Payload::new(it.value, format, Detail::Full))
    });
    RecordDetails {
        offset: stored.offset,
        timestamp: stored.timestamp,
        visibility: stored.visibility,
        parts: [Part::Value, Part::Key].map(|part| (part.name(), payload(part))),
        headers: headers.collect(),
        header_count: record.headers.len(),
        letter: DeadLetter::of(record.headers),
        fields: stored.batch.as_ref().map(header_fields).unwrap_or_default(),
    }
}

fn header_fields(batch: &Batch<'_>) -> Vec<HeaderField> {
    let crc = if batch.verify_crc().is_ok() { "valid" } else { "INVALID" };
    let producer =
        |meaning: &str| if batch.has_producer_id() { meaning } else { "not an idempotent producer" }.to_owned();
    let base = if batch.delete_horizon().is_some() { "the delete horizon" } else { "the base of the records' deltas" };
    let fields = [
        ("baseOffset", 0, "offset of the first record".to_owned()),
        (
            "batchLength",
            layout::LENGTH_AT,
            format!("bytes after this field; the batch has {}", batch.size().human_size()),
        ),
        ("partitionLeaderEpoch", layout::LEADER_EPOCH_AT, "epoch of the leader that appended the batch".to_owned()),
        ("magic", layout::MAGIC_AT, "version of the message format".to_owned()),
        ("crc", layout::CRC_AT, format!("CRC-32C of all bytes after this field: {crc}")),
        ("attributes", layout::ATTRIBUTES_AT, attributes(batch)),
        (
            "lastOffsetDelta",
            layout::LAST_OFFSET_DELTA_AT,
            format!("the last offset is {}", batch.last_offset().grouped()),
        ),
        ("baseTimestamp", layout::BASE_TIMESTAMP_AT, format!("{} UTC, {base}", batch.base_timestamp().time())),
        ("maxTimestamp", layout::MAX_TIMESTAMP_AT, format!("{} UTC", batch.max_timestamp().time())),
        ("producerId", layout::PRODUCER_ID_AT, producer("identifies the idempotent producer")),
        ("producerEpoch", layout::PRODUCER_EPOCH_AT, producer("fences older instances of the producer")),
        ("baseSequence", layout::BASE_SEQUENCE_AT, producer("lets the broker drop a retried batch")),
        ("recordsCount", layout::COUNT_AT, format!("the records follow, in {}", batch.body().len().human_size())),
    ];
    let ends: Vec<_> = fields.iter().skip(1).map(|(_, at, _)| *at).chain([layout::BATCH_OVERHEAD]).collect();
    let fields = fields.into_iter().zip(ends).map(|((name, at, meaning), end)| {
        let bytes = &batch.bytes()[at..end];
        // All fields are big-endian, and all but the checksum are signed.
        let sign = -i64::from(bytes[0] >= 0x80 && at != layout::CRC_AT);
        let value = bytes.iter().fold(sign, |value, byte| (value << 8) | i64::from(*byte));
        HeaderField { name, at, length: bytes.len(), hex: hex(bytes), value: value.to_string(), meaning }
    });
    fields.collect()
}

fn attributes(batch: &Batch<'_>) -> String {
    let codec = batch.compression().map_or("unknown", |codec| codec.name());
    let marker = EndTransaction::of(batch).map(|it| if it.committed { ", commit marker" } else { ", abort marker" });
    let flags = [
        batch.is_transactional().then_some(", transactional"),
        batch.is_control().then_some(", control"),
        marker,
        batch.delete_horizon().map(|_| ", delete horizon"),
    ];
    format!("compression {codec}, {:?}{}", batch.timestamp_type(), flags.into_iter().flatten().collect::<String>())
}

#[cfg(test)]
mod tests {
    use milena_records::{BatchBuilder, ControlType};

    use super::*;

    #[test]
    fn the_fields_cover_the_header_and_have_its_values() {
        let mut builder =
            BatchBuilder::new().base_offset(300).leader_epoch(4).producer(7, 2, -1).transactional(true).control(true);
        builder.push_control(1000, ControlType::Commit, &[0; 6]);
        let bytes = builder.build().unwrap();
        let batch = Batch::parse(&bytes).unwrap();
        let fields = header_fields(&batch);
        let joined = |text: fn(&HeaderField) -> &str| fields.iter().map(text).collect::<Vec<_>>().join(" ");
        assert_eq!(joined(|field| &field.hex), hex(&bytes[..61]));
        assert_eq!(joined(|field| &field.value), format!("300 66 4 2 {} 48 0 1000 1000 7 2 -1 1", batch.crc()));
        assert_eq!(fields[5].meaning, "compression none, CreateTime, transactional, control, commit marker");
    }
}
