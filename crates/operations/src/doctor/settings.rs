//! Settings and ACLs that a cluster has accepted, but that have no effect. A user who may not read them gets no finding.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use milena_client::Admin;
use milena_client::admin::{AclFilter, ConfigEntry, ConfigSource};
use milena_config::Overrides;
use milena_config::broker::DynamicConfig;
use milena_config::hidden::{self, HiddenSetting};
use milena_types::min_isr::ORIGIN_KEY;

use super::{Findings, Level};
use crate::{acls, min_isr, recovery, throttle};

const MAX_ACLS_SHOWN: usize = 50;

pub(super) async fn check_acls(admin: &Admin, findings: &mut Findings) {
    let all = admin.describe_acls(&AclFilter::default()).await.unwrap_or_default();
    let mut warnings = all.iter().filter_map(acls::warning);
    for warning in warnings.by_ref().take(MAX_ACLS_SHOWN) {
        findings.add(Level::Warning, "ACLs", warning, "Add the intended ACL, and then delete this one.");
    }
    for note in all.iter().filter_map(acls::wildcard_note).collect::<BTreeSet<_>>().into_iter().take(MAX_ACLS_SHOWN) {
        findings.add(Level::Note, "ACLs", note, "A resource can have a prefixed ACL instead; a principal cannot.");
    }
    let rest = warnings.count();
    if rest > 0 {
        findings.add(
            Level::Warning,
            "ACLs",
            format!("{rest} more may never match"),
            "`milena acl list` shows all ACLs.",
        );
    }
}

pub(super) async fn check_hidden(admin: &Admin, brokers: &[i32], findings: &mut Findings) {
    let requests = Vec::from_iter(brokers.iter().map(|&id| admin.describe_configs(vec![throttle::broker(id)], true)));
    let (described, origin) = tokio::join!(join_all(requests), min_isr::origin(admin));
    let origin = origin.unwrap_or_default();

    let mut affected = BTreeMap::<_, Vec<i32>>::new();
    for (&id, described) in brokers.iter().zip(described) {
        let Some((_, Ok(entries))) = described.unwrap_or_default().pop() else { continue };
        for setting in hidden_settings(entries, origin.clone()) {
            affected.entry((setting.to_string(), setting.remedy(id))).or_default().push(id);
        }
    }
    for ((message, remedy), ids) in affected {
        findings.add(Level::Warning, "settings", format!("{}: {message}", recovery::brokers(&ids)), remedy);
    }
}

fn hidden_settings(entries: Vec<ConfigEntry>, min_isr_origin: Option<String>) -> Vec<HiddenSetting> {
    let mut statics = Overrides::new();
    let mut dynamic = DynamicConfig::default();
    dynamic.default.extend(min_isr_origin.map(|origin| (ORIGIN_KEY.to_owned(), origin)));
    for synonym in entries.into_iter().flat_map(|entry| entry.synonyms) {
        let layer = match synonym.source {
            ConfigSource::StaticBroker => &mut statics,
            ConfigSource::DynamicDefaultBroker => &mut dynamic.default,
            ConfigSource::DynamicBroker => &mut dynamic.broker,
            _ => continue,
        };
        // A broker returns no sensitive value, so two of them count as different.
        layer.insert(synonym.name, synonym.value.unwrap_or_else(|| synonym.source.name().to_owned()));
    }
    hidden::find(&statics, &dynamic)
}
