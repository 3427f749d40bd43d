//! The members of a share group: ShareGroupHeartbeat 1 and ShareFetch 1.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::admin::{self, Admin};
use crate::conn::Conn;
use crate::messages::{self, Coordinated, Resource, Topic, api};
use crate::reactor::Role;
use crate::wire::{Put, Reader, Uuid};
use crate::world::{ReaderKind, World};

const ACCEPT: u8 = 1;
/// The default of `max.poll.records`.
const MAX_RECORDS: i32 = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A member's state in its group. It sends heartbeats only to join and to leave, so a run must end within the session timeout.
pub(crate) struct ShareMember {
    group: String,
    id: String,
    coordinator: SocketAddr,
    epoch: i32,
    /// Its assignment.
    pub partitions: Vec<u32>,
}

/// Creates a group that starts at the earliest offsets, and waits until its members have divided all partitions.
pub(crate) fn join(admin: &mut Admin, group: &str, topic: &Topic, count: u32) -> Result<Vec<ShareMember>> {
    admin.alter_config(Resource::Group(group), "share.auto.offset.reset", Some("earliest"))?;
    let coordinator = admin.find_coordinator(Coordinated::Group(group))?;
    // A member id has the form of a UUID.
    let member = |index| ShareMember {
        group: group.to_owned(),
        id: format!("{index:021}A"),
        coordinator,
        epoch: 0,
        partitions: Vec::new(),
    };
    let mut members: Vec<_> = (0..count).map(member).collect();
    admin::retry(POLL_INTERVAL, || {
        members.iter_mut().try_for_each(|member| member.heartbeat(admin, topic))?;
        let assigned: BTreeSet<_> = members.iter().flat_map(|member| &member.partitions).collect();
        let is_stable = members.iter().all(|member| member.epoch == members[0].epoch && !member.partitions.is_empty());
        ensure!(is_stable && assigned.len() == topic.partitions as usize, "the share group has no stable assignment");
        Ok(())
    })?;
    Ok(members)
}

impl ShareMember {
    /// Leaves the group.
    pub(crate) fn leave(mut self, admin: &mut Admin, topic: &Topic) -> Result<()> {
        self.epoch = -1;
        self.heartbeat(admin, topic)
    }

    fn heartbeat(&mut self, admin: &mut Admin, topic: &Topic) -> Result<()> {
        let request = messages::frame(api::SHARE_GROUP_HEARTBEAT, 1, |out| {
            out.compact_str(&self.group);
            out.compact_str(&self.id);
            out.i32(self.epoch);
            out.compact_null(); // rack
            out.compact_len(1);
            out.compact_str(&topic.name);
            out.no_tags();
        });
        let reply = admin.call_at(self.coordinator, request)?;
        let mut reader = admin.open(&reply)?;
        reader.i32()?; // throttle, ms
        check_error(&mut reader, "ShareGroupHeartbeat")?;
        reader.compact_str()?; // member id
        self.epoch = reader.i32()?;
        reader.i32()?; // heartbeat interval, ms
        let has_assignment = reader.i8()? >= 0;
        if has_assignment && reader.compact_len()? == Some(1) {
            reader.uuid()?;
            let count = reader.compact_len()?.unwrap_or(0);
            self.partitions = (0..count).map(|_| Ok(u32::try_from(reader.i32()?)?)).collect::<Result<_>>()?;
        }
        Ok(())
    }

    /// The member's session with the leader of these partitions.
    pub(crate) fn session(&self, topic: &Topic, partitions: Vec<u32>) -> ShareSession {
        let acquired = partitions.into_iter().map(|partition| (partition as i32, Vec::new())).collect();
        ShareSession {
            group: self.group.clone(),
            member: self.id.clone(),
            topic: topic.id,
            acquired,
            epoch: 0,
            in_flight: None,
        }
    }
}

/// Reads an error code and its message.
fn check_error(reader: &mut Reader<'_>, what: &str) -> Result<()> {
    let (code, message) = (reader.i16()?, reader.compact_str()?);
    ensure!(code == 0, "{what}: error code {code} {message}");
    Ok(())
}

/// Fetches in a closed loop. Each request accepts the records of the one before, with one acknowledge type per record.
pub(crate) struct ShareSession {
    group: String,
    member: String,
    topic: Uuid,
    /// By partition: the offsets that the next request accepts.
    acquired: BTreeMap<i32, Vec<RangeInclusive<i64>>>,
    /// Also the correlation id.
    epoch: i32,
    /// The number of records that the request in flight accepts.
    in_flight: Option<usize>,
}

impl ShareSession {
    /// Appends the body of the next request, and returns the number of records that it accepts.
    fn put_request(&mut self, out: &mut Vec<u8>) -> usize {
        out.compact_str(&self.group);
        out.compact_str(&self.member);
        out.i32(self.epoch);
        out.i32(500); // longest wait, ms
        out.i32(1); // minimum bytes
        out.i32(50 << 20); // maximum bytes
        out.i32(MAX_RECORDS);
        out.i32(MAX_RECORDS); // batch size
        out.compact_len(1);
        out.raw(&self.topic);
        out.compact_len(self.acquired.len());
        let mut accepted = 0;
        for (partition, ranges) in &mut self.acquired {
            out.i32(*partition);
            out.compact_len(ranges.len());
            for range in ranges.drain(..) {
                out.i64(*range.start());
                out.i64(*range.end());
                let count = range.count();
                out.compact_len(count);
                out.resize(out.len() + count, ACCEPT);
                out.no_tags();
                accepted += count;
            }
            out.no_tags();
        }
        out.no_tags();
        out.compact_len(0); // forgotten topics
        out.no_tags();
        accepted
    }

    /// Reads one partition of a response, and returns the size of its batches.
    fn read_partition(&mut self, reader: &mut Reader<'_>) -> Result<u64> {
        let ranges = self.acquired.get_mut(&reader.i32()?).context("a partition that was not requested")?;
        check_error(reader, "ShareFetch of a partition")?;
        check_error(reader, "an acknowledgement")?;
        reader.i64()?; // leader id and epoch
        reader.skip_tags()?;
        let batches = reader.compact_bytes()?;
        for _ in 0..reader.compact_len()?.unwrap_or(0) {
            let (range, delivery) = (reader.i64()?..=reader.i64()?, reader.i16()?);
            ensure!(
                delivery == 1 && !batches.is_empty(),
                "delivery {delivery} of {range:?} in {} bytes",
                batches.len()
            );
            ranges.push(range);
            reader.skip_tags()?;
        }
        reader.skip_tags()?;
        Ok(batches.len() as u64)
    }
}

impl Role for ShareSession {
    fn pump(&mut self, _now: u64, conn: &mut Conn, _world: &mut World) -> Result<Option<u64>> {
        if self.in_flight.is_none() {
            let mut frame = messages::frame(api::SHARE_FETCH, 1, |out| self.in_flight = Some(self.put_request(out)));
            messages::set_correlation(&mut frame, self.epoch);
            conn.send(&frame)?;
        }
        Ok(None)
    }

    fn reply(&mut self, _now: u64, reply: &[u8], world: &mut World) -> Result<()> {
        let accepted = self.in_flight.take().context("a response without a request")?;
        let mut reader = messages::open_reply(reply, self.epoch)?;
        self.epoch += 1;
        reader.i32()?; // throttle, ms
        check_error(&mut reader, "ShareFetch")?;
        reader.i32()?; // lock timeout, ms
        let mut bytes = 0;
        for _ in 0..reader.compact_len()?.unwrap_or(0) {
            reader.uuid()?;
            for _ in 0..reader.compact_len()?.unwrap_or(0) {
                bytes += self.read_partition(&mut reader)?;
            }
            reader.skip_tags()?;
        }
        world.cold_left = world.cold_left.checked_sub(accepted).context("more records than the topic has")?;
        if world.recording {
            let counters = &mut world.stats.readers[ReaderKind::Cold as usize];
            counters.requests += 1;
            counters.empty += u64::from(bytes == 0);
            counters.records += accepted as u64;
            counters.bytes += bytes;
        }
        Ok(())
    }

    fn in_flight(&self) -> usize {
        usize::from(self.in_flight.is_some())
    }
}
