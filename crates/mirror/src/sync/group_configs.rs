//! Copies the configs of the selected groups. [`CopiedGroup`] decides which values follow the source.
//!
//! A failure only gives a notice. Logins that were set up for offsets alone may not read the configs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_client::Error;
use milena_config::mirror::{CopiedGroup, GroupUpdate, Mirror};
use milena_config::{Overrides, group};
use milena_metadata::{ConfigResource, ConfigResourceType};
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, MirrorChange, MirrorSetting,
};
use tokio::time::Instant;

use super::emptied;
use super::local::Target;
use super::notices::{Kind, Notices};
use super::source::{MAX_DESCRIBED, Source};

/// The source logs each denied request, so it is not repeated in every round.
const DENIED_RETRY: Duration = Duration::from_secs(20);
/// Limit on the groups of one change. Each may have 50 records.
const MAX_CHANGED: usize = 100;
/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// Compares the new groups and some of the others in each round.
#[derive(Default)]
pub(super) struct Copier {
    /// The selected groups that the source has listed last.
    pub listed: BTreeSet<String>,
    /// The groups that have been compared, each with its notices.
    compared: BTreeMap<String, Vec<(Kind, String)>>,
    /// Those left in this turn.
    due: Vec<String>,
    /// The groups that the source has denied, with the time of the next attempt.
    denied: BTreeMap<String, Instant>,
    /// The same for its list of the groups with configs.
    next_listing: Option<Instant>,
}

impl Copier {
    pub(super) async fn copy(&mut self, source: &Source<'_>, target: &Target<'_>, notices: &Notices) {
        let mirror = target.stored_mirror();
        let outcome = if mirror.is_promoted || mirror.is_source_emptied {
            self.compared.clear();
            Ok(())
        } else {
            self.compare(&mirror, source, target).await
        };

        notices.clear(&[Kind::GroupConfigFailed, Kind::GroupConfigHidden, Kind::GroupConfigKept]);
        if let Err(error) = outcome {
            notices.add(Kind::GroupConfigFailed, "", format_args!("the source does not describe them: {error}"));
        }
        for (id, found) in &self.compared {
            for (kind, detail) in found {
                notices.add(*kind, id, detail);
            }
        }
    }

    async fn compare(&mut self, mirror: &Mirror, source: &Source<'_>, target: &Target<'_>) -> Result<(), Error> {
        if !source.has_group_configs().await? {
            return Ok(());
        }
        let candidates = self.candidates(mirror, source, target).await?;

        for ids in self.next_groups(mirror, &candidates).chunks(MAX_DESCRIBED) {
            let mut updates = Vec::new();
            for (id, described) in source.group_configs(ids).await? {
                let found = match described {
                    Ok(values) => {
                        let (update, found) = self.update(mirror, target, &id, values);
                        if !update.configs.is_empty() || !update.settings.is_empty() {
                            updates.push((id.clone(), update));
                        }
                        found
                    }
                    Err(error) => Vec::from_iter(self.failure(mirror, &id, &error)),
                };
                self.compared.insert(id, found);
            }

            for (id, cause) in store(source, target, &updates).await {
                self.compared.entry(id).or_default().push((Kind::GroupConfigFailed, cause));
            }
        }
        Ok(())
    }

    /// The selected groups that may have configs in either cluster.
    async fn candidates(
        &mut self,
        mirror: &Mirror,
        source: &Source<'_>,
        target: &Target<'_>,
    ) -> Result<BTreeSet<String>, Error> {
        let mut configured = None;
        if self.next_listing.is_none_or(|next| next <= Instant::now()) {
            match source.configured_groups().await {
                Ok(ids) => configured = Some(ids),
                Err(error) if error.is_retriable() => return Err(error),
                Err(_) => self.next_listing = Some(Instant::now() + DENIED_RETRY),
            }
        }

        let named = mirror.groups.included.iter().filter(|pattern| !pattern.contains('*'));
        let mut ids = configured.unwrap_or_else(|| self.listed.iter().chain(named).cloned().collect::<BTreeSet<_>>());
        ids.extend(mirror.copied_groups.keys().cloned());

        // A group that only this cluster has configured may need a notice.
        let configs = target.context.host.metadata.image().configs().clone();
        let local = configs.iter().map(|(resource, _)| resource).filter(|it| it.kind == ConfigResourceType::GROUP);
        ids.extend(local.map(|it| &it.name).filter(|id| self.listed.contains(*id)).cloned());

        ids.retain(|id| mirror.selects_group_configs(id));
        Ok(ids)
    }

    /// New and rejoined groups do not wait for their turn, so that their configs are here before their offsets.
    fn next_groups(&mut self, mirror: &Mirror, candidates: &BTreeSet<String>) -> Vec<String> {
        self.compared.retain(|id, _| candidates.contains(id));
        self.denied.retain(|_, next| *next > Instant::now());
        if self.due.is_empty() {
            self.due = candidates.iter().cloned().collect();
        }
        let turn =
            self.due.split_off(self.due.len().saturating_sub(MAX_DESCRIBED)).into_iter().collect::<BTreeSet<_>>();

        let has_rejoined = |id: &String| mirror.copied_groups.get(id).is_some_and(|it| it.has_rejoined);
        let is_next = |id: &&String| turn.contains(*id) || !self.compared.contains_key(*id) || has_rejoined(id);
        candidates.iter().filter(is_next).filter(|id| !self.denied.contains_key(*id)).cloned().collect()
    }

    /// The changes for a group with these `values` at the source, and its notices.
    fn update(
        &self,
        mirror: &Mirror,
        target: &Target<'_>,
        id: &str,
        mut values: Overrides,
    ) -> (GroupUpdate, Vec<(Kind, String)>) {
        let metadata = &target.context.host.metadata;
        let mut local = metadata
            .image()
            .configs()
            .get(&ConfigResource::group(id))
            .map(|it| Overrides::clone(it))
            .unwrap_or_default();
        let mut copied: CopiedGroup = mirror.copied_groups.get(id).cloned().unwrap_or_default();

        // A value that this cluster rejects must not hold up the others. Its config stays as it is.
        let mut found = Vec::new();
        values.retain(|name, value| {
            let Err(error) = group::validate(&metadata.config(), &[(name.clone(), value.clone())].into()) else {
                return true;
            };
            found.push((Kind::GroupConfigFailed, format!("this cluster rejects {name}={value}: {error}")));
            local.remove(name);
            copied.values.remove(name);
            false
        });

        let update = copied.update(id, &values, &local, self.listed.contains(id));
        for name in &update.kept {
            let [here, there] = [&local, &values].map(|it| it.get(name).map_or("unset", String::as_str));
            let detail = format!("{name} is {here} here and {there} at the source; it follows again once they agree");
            found.push((Kind::GroupConfigKept, detail));
        }
        (update, found)
    }

    /// The notice for a group that the source does not describe.
    fn failure(&mut self, mirror: &Mirror, id: &str, error: &Error) -> Option<(Kind, String)> {
        match error.code() {
            // Kafka 3.7 to 3.9 and other vendors have the consumer protocol, but no such resource.
            Some(ErrorCode::INVALID_REQUEST | ErrorCode::UNSUPPORTED_VERSION) => {
                self.denied.insert(id.to_owned(), Instant::now() + DENIED_RETRY);
                None
            }
            Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
                self.denied.insert(id.to_owned(), Instant::now() + DENIED_RETRY);
                // A rejoin also marks the groups that only this cluster has.
                let is_own =
                    !self.listed.contains(id) && mirror.copied_groups.get(id).is_some_and(|it| it.values.is_empty());
                let detail = "its configs are not copied; allow the login DescribeConfigs on the group";
                (!is_own).then(|| (Kind::GroupConfigHidden, detail.to_owned()))
            }
            _ => Some((Kind::GroupConfigFailed, format!("the source does not describe its configs: {error}"))),
        }
    }
}

/// Returns the groups whose updates have failed, with the causes.
async fn store(source: &Source<'_>, target: &Target<'_>, updates: &[(String, GroupUpdate)]) -> Vec<(String, String)> {
    let fail = |updates: &[(String, GroupUpdate)], cause: String| {
        Vec::from_iter(updates.iter().map(|(id, _)| (id.clone(), cause.clone())))
    };
    if updates.iter().any(|(_, update)| update.configs.values().any(Option::is_none)) {
        match emptied::check(source, target).await {
            Ok((_, false)) => {}
            Ok((_, true)) => return Vec::new(),
            Err(error) => return fail(updates, error.to_string()),
        }
    }

    let mut failed = Vec::new();
    let mut batches = Vec::from_iter(updates.chunks(MAX_CHANGED));
    while let Some(batch) = batches.pop() {
        let settings = batch.iter().flat_map(|(_, update)| &update.settings);
        let settings =
            settings.map(|(name, value)| MirrorSetting { name: name.into(), value: value.as_ref().map(Into::into) });
        let name = target.context.name.as_str().into();
        let change = MirrorChange { name, settings: settings.collect(), ..Default::default() };

        match target.context.host.change_with_groups(change, batch.iter().map(resource).collect()).await {
            Ok(()) => {}
            // The controller's bounds may differ from this broker's.
            Err(error) if error.code == ErrorCode::INVALID_CONFIG && batch.len() > 1 => {
                batches.extend(batch.chunks(batch.len().div_ceil(2)));
            }
            Err(error) => failed.extend(fail(batch, format!("the controller does not store its configs: {error}"))),
        }
    }
    failed
}

fn resource((id, update): &(String, GroupUpdate)) -> AlterConfigsResource<'_> {
    let configs = update.configs.iter().map(|(name, value)| AlterableConfig {
        name: name.into(),
        config_operation: if value.is_some() { SET } else { DELETE },
        value: value.as_ref().map(Into::into),
    });
    AlterConfigsResource {
        resource_type: ConfigResourceType::GROUP.0,
        resource_name: id.into(),
        configs: configs.collect(),
    }
}
