//! Checks a source, and creates a mirror of it.

mod acls;
mod left_behind;
mod rights;

use std::collections::{BTreeMap, BTreeSet};

use milena_client::Admin;
use milena_client::admin::TopicListing;
use milena_config::Overrides;
use milena_config::mirror::TopicMirror;
use milena_protocol::messages::describe_log_dirs_request::MirrorQuery;
use milena_protocol::messages::incremental_alter_configs_request::MirrorChange;

use super::change::{of_settings, send};
use super::configs::{self, NewCopy, Proposal};
use super::logs::{self, CLEANUP_POLICY, DELETE_RETENTION};
use super::patterns::{self, AT_SOURCE, PatternMatch, TOPICS};
use super::report::ask_brokers;
use super::{Mirror, MirrorError, MirrorReport, Report, Settings, Wait, key};
use crate::abbreviate;

/// A first copy may well take longer than this.
const SHORT_DELETE_RETENTION_MS: i64 = 3_600_000;

/// The effects of a new mirror. It holds secrets, so it has no `Debug`.
#[derive(Clone, Default)]
pub struct Plan {
    /// The mirror, with the source's cluster id.
    pub mirror: Mirror,
    /// Whether an earlier run has created it with the same settings.
    pub exists: bool,
    /// The selected topics of the source, by name.
    pub topics: Vec<TopicPlan>,
    /// The selected groups that the login can see.
    pub groups: Vec<String>,
    /// The patterns of the topics, and then those of the groups.
    pub patterns: Vec<PatternMatch>,
    /// The number of ACLs to copy.
    pub acls: usize,
    /// Effects that the user may not expect.
    pub warnings: Vec<String>,
    /// One more, which names the ACLs that only this cluster has. A resync lets the operator decide on them instead.
    pub local_acls: Option<String>,
    /// The kinds of state that are not copied, and that the source does not list for this login.
    pub unlisted: Vec<&'static str>,
    /// Why the plan cannot be executed, with the remedies.
    pub obstacles: Vec<String>,
    settings: Settings,
}

/// A selected topic.
#[derive(Debug, Clone)]
pub struct TopicPlan {
    /// As the source has it.
    pub topic: TopicListing,
    /// Why it is not copied.
    pub skipped: Option<&'static str>,
    /// Its policy in this cluster. `None` if the source hides it.
    pub cleanup_policy: Option<String>,
    /// The configs that are set on it at the source, and are not copied.
    pub configs_left_out: Overrides,
}

impl Plan {
    /// The names of the topics that are copied.
    pub fn copied(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().filter(|it| it.skipped.is_none()).map(|it| it.topic.name.as_str())
    }

    /// The mirror as a report will have it, without the client's settings.
    pub(super) fn report(&self) -> MirrorReport {
        let keys = self.settings.iter().filter(|(name, _)| !name.starts_with(key::CLIENT));
        let keys = keys.filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect::<BTreeMap<_, _>>();
        let settings = Mirror { client: Overrides::default(), ..self.mirror.clone() };
        MirrorReport { settings, keys, ..MirrorReport::default() }
    }

    fn change(&self) -> MirrorChange<'_> {
        MirrorChange { is_new: !self.exists, ..of_settings(&self.mirror.name, &self.settings) }
    }

    fn is_same(&self, existing: &MirrorReport) -> bool {
        let without_client = |mirror: &Mirror| Mirror {
            client: Overrides::default(),
            copied_groups: BTreeMap::new(),
            is_source_emptied: false,
            ..mirror.clone()
        };
        without_client(&existing.settings) == without_client(&self.mirror)
    }

    /// Why the brokers are not copying yet.
    fn pending(&self, report: &Report) -> Vec<String> {
        let mirror = report.mirrors.get(&self.mirror.name).cloned().unwrap_or_default();
        if !mirror.source_problems.is_empty() {
            return mirror.problems().collect();
        }
        let problems = self.copied().filter_map(|name| {
            let cause = match report.topics.get(name) {
                None => {
                    mirror.notices().iter().find(|it| it.resource == name).map_or("not created yet", |it| &it.detail)
                }
                Some(topic) => topic.partitions.iter().find_map(|partition| match partition.leader {
                    None => Some("no leader has reported yet"),
                    Some(_) => partition.problem.as_deref().filter(|_| partition.source_end.is_none()),
                })?,
            };
            Some(format!("topic {name}: {cause}"))
        });
        problems.chain(mirror.sync.is_none().then(|| "no broker has reported yet".to_owned())).collect()
    }
}

/// The source's address, if the brokers' own files give the client settings of a mirror with this name.
///
/// # Errors
/// Only some brokers have such a file.
pub async fn configured_address(target: &Admin, name: &str) -> Result<Option<String>, MirrorError> {
    let asked = ask_brokers(target, MirrorQuery { name: name.into(), ..Default::default() }, |reports, _| {
        Vec::from_iter(reports.iter().map(|(broker, report)| {
            let status = report.mirrors.iter().find(|it| it.name == name && !it.configured_address.is_empty());
            (*broker, status.map(|it| it.configured_address.to_string()))
        }))
    });
    let addresses = asked.await?;
    let lacking = abbreviate(addresses.iter().filter(|(_, address)| address.is_none()).map(|(broker, _)| broker));
    match addresses.iter().find_map(|(_, address)| address.clone()) {
        None if addresses.is_empty() => Err(MirrorError::Unsupported),
        Some(_) if !lacking.is_empty() => {
            let key = Mirror::key(name, key::CLIENT_CONFIG);
            Err(MirrorError::refused(format!("{key} must name a usable file on all brokers, also on {lacking}")))
        }
        address => Ok(address),
    }
}

/// Reads both clusters, and has the controller validate the settings. With `needs_authorizer`, a target without one is an
/// obstacle.
pub async fn plan(
    target: &Admin,
    source: &Admin,
    name: &str,
    mut settings: Settings,
    needs_authorizer: bool,
) -> Result<Plan, MirrorError> {
    let report = Report::read(target).await?;
    report.check_support()?;
    let own_id = target.describe_cluster().await?.id;
    let cluster = source.describe_cluster().await.map_err(MirrorError::Source)?;
    if cluster.id == own_id {
        let remedy = "give the other cluster's address; two clusters must not share an id";
        return Err(MirrorError::refused(format!("the source has the id of this cluster, {own_id}; {remedy}")));
    }
    settings.retain(|_, value| value.is_some());
    settings.insert(key::CLUSTER_ID.to_owned(), Some(cluster.id.clone()));
    let mut plan = Plan { exists: report.mirrors.contains_key(name), settings, ..Plan::default() };
    name.clone_into(&mut plan.mirror.name);
    for (key, value) in &plan.settings {
        plan.mirror.set(key, value.as_deref().unwrap_or_default());
    }
    if report.mirrors.get(name).is_some_and(|existing| !plan.is_same(existing)) {
        return Err(MirrorError::refused(format!("mirror {name} exists with other settings; `alter` or `delete` it")));
    }
    send(target, plan.change(), true).await?;
    let mut own_topics = target.list_topics().await?.into_iter().map(|topic| topic.name).collect::<BTreeSet<_>>();
    for topic in report.mirrors.get(name).into_iter().flat_map(|existing| report.topics_of(existing)) {
        if topic.state.is_mirrored() {
            own_topics.remove(&topic.name);
        }
    }

    let copies = Box::pin(add_topics(source, &mut plan, &own_id, &own_topics)).await.map_err(MirrorError::Source)?;
    plan.warnings.extend(configs::warnings(&plan.mirror, &copies));
    let proposal = Proposal { mirror: &plan.mirror, settings: &plan.settings, is_new: !plan.exists };
    let values = copies.iter().map(|copy| (&*copy.name, &copy.configs.values)).collect();
    let blocked = Box::pin(proposal.obstacles(target, values)).await?;
    plan.obstacles.extend(blocked);

    Box::pin(rights::check(source, &cluster, &mut plan)).await.map_err(MirrorError::Source)?;
    plan.warnings.extend(plan.patterns.iter().filter_map(|it| it.warning.clone()));
    Box::pin(acls::check(target, source, &mut plan, &own_topics, needs_authorizer)).await?;
    Box::pin(left_behind::check(target, source, &mut plan)).await;
    Ok(plan)
}

/// Returns the configs of the topics that are copied.
async fn add_topics(
    source: &Admin,
    plan: &mut Plan,
    own_id: &str,
    own_topics: &BTreeSet<String>,
) -> Result<Vec<NewCopy>, milena_client::Error> {
    let mut topics = patterns::source_topics(source).await?;
    let mut names = Vec::from_iter(topics.iter().map(|topic| topic.name.clone()));
    plan.patterns.extend(TOPICS.matches(&plan.mirror.topics, &names, AT_SOURCE));

    topics.retain(|topic| plan.mirror.selects_topic(&topic.name));
    names.retain(|name| plan.mirror.selects_topic(name));
    let states = logs::configs(source, &names).await?;
    let mut described = configs::describe(source, &names).await?;

    if plan.mirror.has_own_retention && !plan.mirror.topic_configs.contains_key("retention.ms") {
        let warning =
            "this cluster's default retention will delete older records; choose one with --set retention.ms=…";
        plan.warnings.push(warning.to_owned());
    }
    let at_risk = abbreviate(states.iter().filter(|(_, configs)| drops_tombstones_soon(configs)).map(|(name, _)| name));
    if !at_risk.is_empty() {
        plan.warnings.push(format!(
            "a compacted topic halts if its copy is behind for {DELETE_RETENTION}, which is below 1 h in {at_risk}"
        ));
    }

    let mut copies = Vec::new();
    for topic in topics {
        let state = states.get(&topic.name).and_then(TopicMirror::of);
        let skipped = match state.filter(|it| it.state.is_mirrored()).and_then(|it| it.origin) {
            Some(origin) if origin.cluster_id == own_id => Some("the source copies it from here"),
            _ => own_topics.contains(&topic.name).then_some("it exists here, and needs `rejoin`"),
        };

        let copy = NewCopy::new(&plan.mirror, topic.name.clone(), described.remove(&topic.name).unwrap_or_default());
        let cleanup_policy = copy.configs.values.get(CLEANUP_POLICY).filter(|_| copy.configs.hidden.is_none()).cloned();
        plan.topics.push(TopicPlan { topic, skipped, cleanup_policy, configs_left_out: copy.left_out.clone() });
        if skipped.is_none() {
            copies.push(copy);
        }
    }
    Ok(copies)
}

/// A negative retention is another vendor's way to keep them for good.
fn drops_tombstones_soon(configs: &Overrides) -> bool {
    let retention_ms = configs.get(DELETE_RETENTION).and_then(|text| text.parse::<i64>().ok());
    logs::is_compacted(configs) && retention_ms.is_some_and(|ms| (0..SHORT_DELETE_RETENTION_MS).contains(&ms))
}

/// Creates the mirror, and waits until its topics exist and the brokers have reached the source.
pub async fn execute(target: &Admin, plan: &Plan, wait: &mut Wait) -> Result<(), MirrorError> {
    MirrorError::check(&plan.obstacles)?;
    wait.outcome = "the mirror may exist; run the command again";
    if let Err(error) = send(target, plan.change(), false).await {
        // After a lost response, the retry finds the mirror.
        let report = Report::read(target).await.unwrap_or_default();
        if plan.exists || !report.mirrors.get(&plan.mirror.name).is_some_and(|existing| plan.is_same(existing)) {
            return Err(error);
        }
    }
    wait.restart();
    wait.outcome = "the mirror exists, and the brokers keep trying";
    wait.until(target, |report, _| Ok(plan.pending(report))).await.map(drop)
}
