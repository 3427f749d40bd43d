//! What belongs to the cluster's mirrors, and therefore not to the file.

use std::collections::BTreeSet;

use anyhow::Result;
use milena_client::Admin;
use milena_operations::mirror::{Report, State, read_only};

use super::configs::DESCRIBED_AT_ONCE;
use super::plan::{Action, Plan, Target};

#[derive(Default)]
pub(super) struct Copies {
    /// The copied and the frozen topics. Either may have the only copy of some records.
    pub(super) topics: BTreeSet<String>,
    /// `None` if the user may not describe the cluster.
    report: Option<Report>,
}

impl Copies {
    pub(super) async fn read(admin: &Admin) -> Result<Self> {
        if let Ok(report) = Report::read_metadata(admin).await {
            let read_only = report.topics.values().filter(|topic| topic.state != State::Promoted);
            let topics = read_only.map(|topic| topic.name.clone()).collect::<BTreeSet<_>>();
            return Ok(Self { topics, report: Some(report) });
        }

        // The configs of a topic also show its state.
        let names = Vec::from_iter(admin.list_topics().await?.into_iter().map(|topic| topic.name));
        let mut topics = BTreeSet::new();
        for names in names.chunks(DESCRIBED_AT_ONCE) {
            topics.extend(read_only(admin, names).await?.into_keys());
        }
        Ok(Self { topics, report: None })
    }

    /// Whether a mirror may have set this config.
    pub(super) fn has_config(&self, topic: &str, key: &str) -> bool {
        if !self.topics.contains(topic) {
            return false;
        }
        let Some(report) = &self.report else { return true };
        let origin = report.topics.get(topic).and_then(|topic| topic.origin.as_ref());
        let mirror = origin.and_then(|origin| report.mirrors.get(&origin.mirror));
        mirror.is_some_and(|mirror| mirror.settings.config_owner(topic, key).is_some())
    }

    /// No response tells a copied ACL from a local one, and sparing both would keep the rights that the file revokes.
    pub(super) fn warn_of_pruned_acls(&self, plan: &mut Plan) {
        if !plan.changes.iter().any(|it| it.action == Action::Delete && matches!(it.target, Target::Acl(_))) {
            return;
        }
        for (name, mirror) in self.report.iter().flat_map(|report| &report.mirrors) {
            if mirror.settings.copies_acls && !mirror.settings.is_promoted {
                plan.warnings.push(format!(
                    "mirror {name} copies ACLs, and those that are pruned are missing until it reads the source again; \
                     list them in the file, or leave acls out of --prune"
                ));
            }
        }
    }
}
