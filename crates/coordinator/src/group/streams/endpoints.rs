//! The endpoints for interactive queries: each member's host and port, with the input partitions of its tasks.
//!
//! Whenever the tasks of one member change, all members get all endpoints again. So each member's entry is encoded
//! once, and a response only concatenates the entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::Writer;

use super::member::{Member, by_role};
use super::{Layout, Topology};

/// The tagged fields of a struct that has none.
pub(super) const NO_TAGS: u8 = 0;

/// The members that have an endpoint, each with its entry once a response has needed it.
#[derive(Debug, Default)]
pub(super) struct Endpoints(BTreeMap<Arc<str>, Option<Vec<u8>>>);

/// The inputs of the entries.
pub(super) struct Sources<'s> {
    pub(super) members: &'s BTreeMap<Arc<str>, Arc<Member>>,
    pub(super) topology: &'s Topology,
    pub(super) layout: &'s Layout,
}

impl Endpoints {
    /// Discards the entry of a member that has changed or is gone.
    pub(super) fn reset(&mut self, id: &str, member: Option<&Member>) {
        if member.is_some_and(|member| member.metadata.endpoint.is_some()) {
            self.0.insert(id.into(), None);
        } else {
            self.0.remove(id);
        }
    }

    /// Discards all entries, because the partition counts may have changed.
    pub(super) fn reset_all(&mut self) {
        for entry in self.0.values_mut() {
            *entry = None;
        }
    }

    /// Encodes the field PartitionsByUserEndpoint. The sender comes last, in place of the member `known_id`.
    pub(super) fn encode(&mut self, known_id: &str, sender: &Member, sources: &Sources<'_>) -> Vec<u8> {
        let own = sources.entry(sender);
        let count = self.0.len() - usize::from(self.0.contains_key(known_id)) + usize::from(!own.is_empty());
        let mut writer = Writer::new();
        write_len(count, &mut writer);

        let mut table = writer.into_bytes();
        for (id, entry) in self.0.iter_mut().filter(|(id, _)| ***id != *known_id) {
            table.extend_from_slice(entry.get_or_insert_with(|| sources.entry(&sources.members[id])));
        }
        table.extend_from_slice(&own);
        table
    }
}

impl Sources<'_> {
    /// A member's EndpointToPartitions, which is the same in all versions. Empty if it has no endpoint.
    fn entry(&self, member: &Member) -> Vec<u8> {
        let Some((host, port)) = &member.metadata.endpoint else { return Vec::new() };
        let mut writer = Writer::new();
        write_text(host, &mut writer);
        writer.u16(*port);
        writer.uvarint(NO_TAGS.into());

        let [active, mut standby, warmup] = by_role(&member.assigned, |id, tasks| self.partitions(id, &tasks));
        standby.extend(warmup);
        for subtopologies in [active, standby] {
            write_len(subtopologies.iter().map(Vec::len).sum(), &mut writer);
            for (topic, partitions) in subtopologies.into_iter().flatten() {
                write_text(topic, &mut writer);
                write_len(partitions.len(), &mut writer);
                for partition in partitions {
                    writer.i32(partition);
                }
                writer.uvarint(NO_TAGS.into());
            }
        }

        writer.uvarint(NO_TAGS.into());
        writer.into_bytes()
    }

    /// The input partitions of some tasks of a subtopology, by topic.
    fn partitions(&self, subtopology: &str, tasks: &[i32]) -> Vec<(&str, Vec<i32>)> {
        let topics = self.topology.inputs.get(subtopology).into_iter().flatten().map(|topic| {
            // A subtopology has as many tasks as its largest input, so a smaller input lacks some partitions.
            let count = self.layout.partitions.get(topic).copied().unwrap_or(0);
            (&**topic, tasks.iter().copied().take_while(|task| *task < count).collect::<Vec<_>>())
        });
        topics.filter(|(_, partitions)| !partitions.is_empty()).collect()
    }
}

/// Writes the length of a compact array.
fn write_len(len: usize, writer: &mut Writer) {
    writer.uvarint(u32::try_from(len + 1).expect("the members and the tasks are limited"));
}

/// Writes a compact string of any length. A host that grew too long when it was decoded also fails its member's record,
/// so no response has it.
fn write_text(text: &str, writer: &mut Writer) {
    writer.bytes(true, text.as_bytes()).expect("a decoded string has less than 2 GiB");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_encoded_once_until_it_is_reset() {
        let mut member = Member::default();
        member.metadata.endpoint = Some(("host".to_owned(), 80));
        let members = BTreeMap::from([("a".into(), Arc::new(member.clone()))]);
        let topology = Topology::from_record(&milena_protocol::messages::StreamsGroupTopologyValue::default());
        let sources = Sources { members: &members, topology: &topology, layout: &Layout::default() };
        let mut endpoints = Endpoints::default();
        endpoints.reset("a", Some(&member));
        let table = endpoints.encode("b", &member, &sources);

        // The second response can't have read the member.
        assert_eq!(endpoints.encode("b", &member, &Sources { members: &BTreeMap::new(), ..sources }), table);
    }
}
