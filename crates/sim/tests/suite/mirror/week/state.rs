//! The application's state beside its records: the configs of its groups, and the acknowledgements of a share group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigResource, ConfigSource, ResourceType};
use milena_client::{AcknowledgeType, AcknowledgementMode};
use milena_sim::ClientFactory;
use tokio::time::Instant;

use super::application::{JOBS, LEDGER};
use super::checks::Findings;
use super::model::Id;
use super::{Harm, Role, Week};
use crate::workload::client;

/// The share group that reads [`JOBS`].
const WORKERS: &str = "workers";
/// It has configs, and never a member.
const PLANNED: &str = "planned";
const GROUPS: [&str; 3] = [WORKERS, PLANNED, LEDGER];
/// None of them affects the workers. `None` removes the key.
const CONFIG_CHANGES: &[(&str, &[Option<&str>])] = &[
    ("streams.num.standby.replicas", &[Some("1"), Some("2"), None]),
    ("share.renew.acknowledge.enable", &[Some("false"), None]),
];
/// Longer than the lock of a record, so that each unfinished one must have come.
const MAX_WORK_TIME: Duration = Duration::from_secs(45);
/// A change reaches all brokers within this time.
const PROPAGATION: Duration = Duration::from_millis(100);

/// By group and key.
type GroupConfigs = BTreeMap<(String, String), String>;

#[derive(Default, Clone)]
pub(super) struct Jobs {
    /// The records that a worker has accepted, in either cluster.
    done: BTreeSet<Id>,
    /// Each record is released at most once, so that none reaches the delivery limit.
    released: BTreeSet<Id>,
}

impl Week<'_> {
    pub(super) fn start_groups(&mut self) {
        for group in [WORKERS, PLANNED] {
            self.set_group_config(Role::Active, group, "share.auto.offset.reset", Some("earliest"));
        }
        self.run_worker(Role::Active);
    }

    /// Some of the team's work. A drill has most to leave behind.
    pub(super) fn use_groups(&mut self, role: Role) {
        let percent = if role == Role::Standby { 80 } else { 20 };
        if self.absent.is_none() && self.chance(percent + 15) {
            let (key, values) = self.sim.pick(CONFIG_CHANGES);
            let group = self.sim.pick(&GROUPS);
            let value = self.sim.pick(values);
            self.set_group_config(role, group, key, value);
        }
        if self.chance(percent) {
            self.run_worker(role);
        }
    }

    fn set_group_config(&mut self, role: Role, group: &str, key: &str, value: Option<&str>) {
        let site = self.cluster(role).site;
        self.sim.record(format_args!("set {key}={value:?} for group {group} on {}", site.domain));
        let change = value.map_or(ConfigChange::Delete(key.into()), |it| ConfigChange::Set(key.into(), it.into()));
        let changes = vec![(resource(group), vec![change])];
        site.admin(self.sim, async |admin| admin.alter_configs(changes, false).await).unwrap().remove(0).1.unwrap();
        self.sim.run_for(PROPAGATION);

        let configs = &mut self.cluster(role).group_configs;
        let name = (group.to_owned(), key.to_owned());
        configs.remove(&name);
        configs.extend(value.map(|value| (name, value.to_owned())));
    }

    /// Both clusters must have the configs that the team has given the active one.
    pub(super) fn compare_group_configs(&mut self) -> Findings {
        let mut findings = Findings::new();
        for (role, harm) in [(Role::Active, Harm::UndoneConfig), (Role::Standby, Harm::StaleConfig)] {
            let served = self.read_group_configs(role);
            if served != self.active.group_configs {
                let expected = &self.active.group_configs;
                findings.push((
                    harm,
                    format!("the {role:?} cluster has the group configs {served:?}, and not {expected:?}"),
                ));
            }
        }
        findings
    }

    /// A failover may lose the latest changes, but no value that is older than the last evening.
    pub(super) fn adopt_group_configs(&mut self) {
        self.standby.group_configs = self.read_group_configs(Role::Standby);
        let start = (WORKERS.to_owned(), "share.auto.offset.reset".to_owned());
        if !self.standby.group_configs.contains_key(&start) {
            self.report(Harm::StaleConfig, "the promoted cluster lacks the workers' configs");
        }
    }

    fn read_group_configs(&mut self, role: Role) -> GroupConfigs {
        let site = self.cluster(role).site;
        let resources = GROUPS.map(resource).into();
        let mut configs = GroupConfigs::new();
        for (group, entries) in
            site.admin(self.sim, async |admin| admin.describe_configs(resources, false).await).unwrap()
        {
            let own = entries.unwrap().into_iter().filter(|entry| entry.source == ConfigSource::Group);
            configs.extend(own.map(|entry| ((group.name.clone(), entry.name), entry.value.unwrap())));
        }
        configs
    }

    /// A worker must get every job that none has accepted. It may release the first, so that the group's start offset
    /// stays behind its acknowledgements.
    pub(super) fn run_worker(&mut self, role: Role) {
        // The time that it takes would let the offsets of the other groups expire.
        if self.absent.is_some() || self.has_short_offsets_retention {
            return;
        }
        let mut awaited = BTreeSet::from_iter(self.cluster(role).topics[JOBS].live().map(|(id, _)| id));
        awaited.retain(|id| !self.jobs.done.contains(id));
        let releases = self.chance(70);

        let site = self.cluster(role).site;
        let jobs = self.jobs.clone();
        self.sim.record(format_args!("a worker on {} awaits {awaited:?}; it releases one: {releases}", site.domain));
        let (jobs, skipped) =
            site.block_on(self.sim, async move |clients| work(&clients, jobs, awaited, releases).await);
        self.jobs = jobs;

        if !skipped.is_empty() {
            self.report(Harm::SkippedJob, &format!("on {}, no worker gets the records {skipped:?}", site.domain));
            self.jobs.done.extend(skipped);
        }
    }
}

fn resource(group: &str) -> ConfigResource {
    ConfigResource { kind: ResourceType::Group, name: group.to_owned() }
}

/// Also returns the `awaited` records that have not come.
async fn work(
    clients: &ClientFactory,
    mut jobs: Jobs,
    mut awaited: BTreeSet<Id>,
    mut releases: bool,
) -> (Jobs, BTreeSet<Id>) {
    let builder = client(clients).share_consumer().group_id(WORKERS);
    let mut consumer = builder.acknowledgement_mode(AcknowledgementMode::Explicit).build().unwrap();
    consumer.subscribe([JOBS]).unwrap();

    let deadline = Instant::now() + MAX_WORK_TIME;
    while !awaited.is_empty() && Instant::now() < deadline {
        let Some(records) = consumer.poll(Duration::from_millis(500)).await.unwrap() else { continue };
        for record in &records {
            let header = record.headers.iter().next().and_then(|header| header.value).unwrap();
            let id = Id::from_be_bytes(header.try_into().unwrap());
            awaited.remove(&id);

            if std::mem::take(&mut releases) && jobs.released.insert(id) {
                consumer.acknowledge(&records, record.offset, AcknowledgeType::Release).unwrap();
            } else {
                consumer.acknowledge(&records, record.offset, AcknowledgeType::Accept).unwrap();
                jobs.done.insert(id);
            }
        }
    }

    consumer.close(MAX_WORK_TIME).await.unwrap();
    (jobs, awaited)
}
