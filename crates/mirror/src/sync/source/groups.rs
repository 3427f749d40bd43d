//! The offsets of the source's groups.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use milena_client::{Error, Target, check};
use milena_config::mirror::NameFilter;
use milena_metadata::OFFSETS_TOPIC;
use milena_protocol::messages::{FindCoordinatorRequest, ListGroupsRequest};
use milena_protocol::{ApiKey, ErrorCode};
use tokio::time::timeout;

use super::cluster::Members;
use super::{Cluster, Ends, Source, TIMEOUT};
use crate::context::SourceError;
use crate::sync::offsets::{self, FIRST_BATCHED_VERSION, Group, LAST_FETCH_VERSION, Offsets, Position, positions};
use crate::sync::view::{ByTopic, View};

/// Limit on the groups that one broker is asked for at a time, in one request or in pipelined ones.
const MAX_GROUPS: usize = 100;
/// The first version of OffsetFetch that returns all offsets of a group.
const FIRST_FETCH_VERSION: i16 = 2;
/// The last version of FindCoordinator with one key.
const LAST_SINGLE_LOOKUP_VERSION: i16 = 3;

type Fetched = BTreeMap<Group, Result<Offsets, Error>>;

#[derive(Default)]
pub(in crate::sync) struct GroupReading {
    pub groups: Fetched,
    /// Why groups may be missing.
    pub gap: Option<String>,
    /// Whether the source has lost its state, so that a missing group was not deleted.
    pub is_emptied: bool,
    brokers: BTreeSet<i32>,
    listed: Vec<String>,
}

impl GroupReading {
    /// A group costs about as much as ten offsets.
    pub(in crate::sync) fn items(&self) -> usize {
        self.groups.values().flatten().map(|offsets| 10 + positions(offsets).count()).sum()
    }

    /// The groups that the source has. One that was asked for by name counts only with offsets.
    pub(in crate::sync) fn ids(&self) -> BTreeSet<String> {
        let with_offsets = self.groups.iter().filter(|(_, offsets)| offsets.as_ref().is_ok_and(|it| !it.is_empty()));
        with_offsets.map(|(group, _)| &group.id).chain(&self.listed).cloned().collect()
    }

    /// Keeps the offsets of the copied topics, and checks the listing against later metadata.
    pub(in crate::sync) fn narrow(&mut self, cluster: &Cluster, view: &View) {
        for offsets in self.groups.values_mut().flatten() {
            offsets.retain(|name, _| view.get(name).is_some_and(|topic| topic.state.is_mirrored()));
        }
        self.groups.retain(|_, offsets| !offsets.as_ref().is_ok_and(Offsets::is_empty));
        if cluster.brokers != self.brokers {
            // A coordinator may have been deposed, or be the only one to know that a leader was.
            self.groups.clear();
        }
        let mut coordinators = cluster.topics.get(OFFSETS_TOPIC).into_iter().flat_map(|topic| &topic.leaders);
        if cluster.brokers != self.brokers || coordinators.any(|(leader, _)| !self.brokers.contains(leader)) {
            self.gap.get_or_insert_with(|| "some groups of the source may have no coordinator".to_owned());
        }
    }

    /// Takes the end offsets from before and after the reading.
    pub(in crate::sync) fn advance_drained(&mut self, before: &ByTopic<Ends>, after: &ByTopic<Ends>) {
        let shared = self.groups.iter_mut().filter(|(group, _)| group.is_share);
        for (name, partitions) in shared.flat_map(|(_, offsets)| offsets).flatten() {
            for (index, position) in partitions {
                let end = |ends: &ByTopic<Ends>| Some(ends.get(name)?.get(*index as usize)?.ok()?.offset);
                position.advance_if_drained(end(before), end(after));
            }
        }
    }

    fn unlisted(&self, filter: &NameFilter, known: &BTreeSet<Group>) -> Vec<Group> {
        let mut groups = known.clone();
        for id in filter.included.iter().filter(|pattern| !pattern.contains('*')) {
            let share_group = Group { id: id.clone(), is_share: true };
            if !known.contains(&share_group) && !self.groups.contains_key(&share_group) {
                groups.insert(Group { is_share: false, ..share_group });
            }
        }
        groups.into_iter().filter(|group| filter.matches(&group.id) && !self.groups.contains_key(group)).collect()
    }

    fn add(&mut self, fetched: Fetched) {
        for (group, offsets) in fetched {
            // One of two coordinators is deposed, and its old offsets would look like a reset.
            self.groups.entry(group).and_modify(|it| *it = Err(ErrorCode::NOT_COORDINATOR.into())).or_insert(offsets);
        }
    }
}

impl Source<'_> {
    /// A listing silently omits a group that is denied or has no coordinator, and some services list only
    /// those with members. So the `known` groups, and those that the filter names in full, are asked for by name.
    pub(in crate::sync) async fn groups(
        &self,
        filter: &NameFilter,
        known: &BTreeSet<Group>,
    ) -> Result<GroupReading, SourceError> {
        let Members { responding: brokers, silent } = self.members().await?;
        let gap = silent.first().map(|id| format!("the source's broker {id} does not respond"));
        let listed = join_all(brokers.iter().map(async |id| (*id, self.groups_at(*id, filter).await))).await;
        let mut reading = GroupReading { brokers, gap, ..Default::default() };
        for (id, fetched) in listed {
            match fetched {
                Ok(fetched) => reading.add(fetched),
                Err(error) => {
                    reading.gap = Some(format!("the groups of the source's broker {id} are unknown: {error}"))
                }
            }
        }
        reading.listed = reading.groups.keys().map(|group| group.id.clone()).collect();

        let unlisted = reading.unlisted(filter, known);
        for groups in unlisted.chunks(MAX_GROUPS) {
            if reading.gap.is_some() {
                break;
            }
            let fetches = groups.iter().map(|group| self.fetch_unlisted(group));
            for (group, fetched) in groups.iter().zip(join_all(fetches).await) {
                match fetched {
                    Ok(fetched) => reading.add(fetched),
                    Err(error) => {
                        if error.is_retriable() {
                            reading.gap = Some(format!("a coordinator of the source is unavailable: {error}"));
                        }
                        reading.groups.insert(group.clone(), Err(error));
                    }
                }
            }
        }
        let is_deleted = |error: &Error| error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND);
        reading.groups.retain(|_, offsets| !offsets.as_ref().is_err_and(is_deleted));
        Ok(reading)
    }

    async fn groups_at(&self, broker: i32, filter: &NameFilter) -> Result<Fetched, Error> {
        let target = Target::Broker(broker);
        let request = ListGroupsRequest::default();
        let listed = self.call(target, &request).read(|response| {
            check(response.error_code, None)?;
            let selected = response.groups.iter().filter(|it| filter.matches(&it.group_id));
            let groups = selected
                .map(|it| Group { id: it.group_id.to_string(), is_share: it.group_type.eq_ignore_ascii_case("share") });
            Ok(groups.collect::<Vec<_>>())
        });
        let mut fetched = Fetched::new();
        let is_batched = |a: &Group, b: &Group, version| version >= FIRST_BATCHED_VERSION && !a.is_share && !b.is_share;
        for groups in listed.await?.chunks(MAX_GROUPS) {
            let version = self.fetch_version(target).await?;
            let batches = groups.chunk_by(|a, b| is_batched(a, b, version));
            for batch in join_all(batches.map(|batch| self.fetch(target, batch, version))).await {
                fetched.extend(batch?);
            }
        }
        Ok(fetched)
    }

    async fn fetch_version(&self, target: Target<'_>) -> Result<i16, Error> {
        let connection = timeout(TIMEOUT, self.client.connection(target)).await;
        let connection = connection.map_err(|_| ErrorCode::REQUEST_TIMED_OUT)??;
        connection.versions().highest(ApiKey::OFFSET_FETCH, &(FIRST_FETCH_VERSION..=LAST_FETCH_VERSION))
    }

    /// Asks a group's coordinator, which is looked up anew: the cached one may be gone.
    async fn fetch_unlisted(&self, group: &Group) -> Result<Fetched, Error> {
        let request = FindCoordinatorRequest { key: group.id.as_str().into(), ..Default::default() };
        let call = self.call(self.any(), &request).versions(..=LAST_SINGLE_LOOKUP_VERSION);
        let target = Target::Broker(call.read(|it| check(it.error_code, None).map(|()| it.node_id)).await?);
        self.fetch(target, std::slice::from_ref(group), self.fetch_version(target).await?).await
    }

    /// An offset that a transaction is about to replace has both its last value and UNSTABLE_OFFSET_COMMIT. A busy job
    /// would otherwise hide its offsets most of the time.
    async fn fetch(&self, target: Target<'_>, groups: &[Group], version: i16) -> Result<Fetched, Error> {
        if let [group @ Group { is_share: true, .. }] = groups {
            let request = offsets::share_request(&group.id);
            let offsets = self.call(target, &request).read(|response| Ok(offsets::share_offsets(&response))).await?;
            return Ok([(group.clone(), offsets.map_err(Error::from))].into());
        }
        let read = async |groups: &[Group], require_stable| {
            let request = offsets::fetch_request(groups, require_stable, version);
            let call = self.call(target, &request).versions(version..=version).read(|response| {
                let offsets = groups.iter().map(|it| offsets::fetched(&response, version, &it.id).map_err(Error::from));
                Ok(groups.iter().cloned().zip(offsets).collect::<BTreeMap<_, _>>())
            });
            call.await
        };
        let mut fetched = read(groups, true).await?;
        let is_unstable = |offsets: &Offsets| positions(offsets).any(Position::is_unstable);
        let unstable: Vec<_> =
            groups.iter().filter(|it| fetched[*it].as_ref().is_ok_and(is_unstable)).cloned().collect();
        if !unstable.is_empty() {
            for (group, mut latest) in read(&unstable, false).await? {
                if let (Ok(latest), Ok(stable)) = (&mut latest, &fetched[&group]) {
                    mark_unstable(latest, stable);
                }
                fetched.insert(group, latest);
            }
        }
        Ok(fetched)
    }
}

fn mark_unstable(latest: &mut Offsets, stable: &Offsets) {
    for (name, partitions) in stable {
        let latest = latest.entry(name.clone()).or_default();
        for (index, position) in partitions.iter().filter(|(_, it)| it.is_unstable()) {
            latest.entry(*index).or_insert_with(|| position.clone()).error = position.error;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_known_groups_and_those_named_in_full_are_asked_for_unless_they_are_listed() {
        let group = |id: &str| Group { id: id.to_owned(), is_share: id.ends_with("queue") };
        let patterns = |text: &str| text.split(' ').map(str::to_owned).collect();
        let filter = NameFilter { included: patterns("named listed queue excluded old*"), excluded: patterns("ex*") };
        let mut reading = GroupReading::default();
        reading.add(["listed", "queue"].map(|id| (group(id), Ok(Offsets::new()))).into());

        let known = ["old", "old-queue", "unselected"].map(group).into();
        assert_eq!(reading.unlisted(&filter, &known), ["named", "old", "old-queue"].map(group));
    }
}
