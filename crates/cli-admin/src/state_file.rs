//! The file of `milena apply` and `milena export`. The module of a section parses it, compares it with the cluster, and
//! exports it.

mod acls;
mod configs;
pub(super) mod plan;
mod quotas;
pub(super) mod requests;
mod schemas;
mod topics;
mod yaml;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_cli::connect::Connection;
use milena_cli::failure::Usage;
use milena_cli::input::text;
use milena_cli::output::warn;
use milena_client::Admin;
use milena_client::admin::ResourceType;
use milena_schema::RegistryClient;
use serde_json::{Value, json};

use self::plan::{Kind, Plan};
use self::yaml::{Node, Parsed, Problem};

const SECTIONS: [&str; 8] = ["brokers", "groups", "client_metrics", "topics", "acls", "quotas", "registry", "schemas"];
const CONFIG_SECTIONS: [(&str, ResourceType); 3] = [
    ("brokers", ResourceType::Broker),
    ("groups", ResourceType::Group),
    ("client_metrics", ResourceType::ClientMetrics),
];

/// A schema registry, or the reason why there is none.
type Registry = Result<RegistryClient, Usage>;

/// The clients of a cluster.
pub(super) struct Cluster<'a> {
    pub(super) admin: &'a Admin,
    pub(super) registry: Registry,
}

/// Fails only for a registry that exists and cannot be used.
pub(super) fn find_registry(connection: &Connection, is_needed: bool) -> Result<Registry> {
    match is_needed.then(|| milena_cli::registry::client(connection)) {
        None => Ok(Err(Usage("schemas are not selected".to_owned()))),
        Some(Ok(registry)) => Ok(Ok(registry)),
        Some(Err(error)) => error.downcast().map(Err),
    }
}

/// The sections of a file. One that is absent is left alone, also by `--prune`.
#[derive(Default)]
pub(super) struct StateFile {
    configs: Vec<(ResourceType, configs::Resources)>,
    topics: Option<topics::Topics>,
    acls: Option<acls::Acls>,
    quotas: Option<quotas::Quotas>,
    schemas: schemas::Sections,
}

impl StateFile {
    /// Reads the sections of these kinds. The result is incomplete if there are problems.
    pub(super) fn read(path: &Path, kinds: &[Kind], problems: &mut Vec<Problem>) -> Result<Self> {
        let text = text::read(path).with_context(|| format!("reading {}", text::name(path)))?;
        let directory = path.parent().unwrap_or(path);
        let file = yaml::parse(&text).and_then(|root| Self::parse(&root, directory, kinds, problems));
        Ok(file.map_err(|problem| problems.push(problem)).unwrap_or_default())
    }

    fn parse(root: &Node, directory: &Path, kinds: &[Kind], problems: &mut Vec<Problem>) -> Parsed<Self> {
        // As in Compose files, keys with `x-` hold anchors.
        let sections = Vec::from_iter(root.entries()?.iter().filter(|node| !node.key.starts_with("x-")));
        if sections.is_empty() {
            return Err(root.problem("the file has no sections"));
        }
        problems.extend(sections.iter().filter_map(|node| node.check_key(&SECTIONS).err()));
        let section = |name, kind| root.get(name).filter(|_| kinds.contains(&kind));
        let mut file = Self::default();
        for (name, kind) in CONFIG_SECTIONS {
            file.configs.extend(section(name, Kind::Configs).map(|node| (kind, configs::parse(node, kind, problems))));
        }
        file.topics = section("topics", Kind::Topics).map(|node| topics::parse(node, problems));
        file.acls = section("acls", Kind::Acls).map(|node| acls::parse(node, problems));
        file.quotas = section("quotas", Kind::Quotas).map(|node| quotas::parse(node, problems));
        file.schemas.subjects = section("schemas", Kind::Schemas).map(|node| schemas::parse(node, directory, problems));
        file.schemas.registry = section("registry", Kind::Schemas).map(schemas::parse_registry).transpose()?;
        let has_any = !file.configs.is_empty() || file.topics.is_some() || file.acls.is_some() || file.quotas.is_some();
        if !has_any && !file.has_schemas() && problems.is_empty() {
            return Err(root.problem("--only selects no section of the file"));
        }
        Ok(file)
    }

    pub(super) fn has_schemas(&self) -> bool {
        self.schemas.registry.is_some() || self.schemas.subjects.is_some()
    }

    /// Adds the differences to the plan, in the order of their execution.
    pub(super) async fn compare(&self, cluster: &Cluster<'_>, plan: &mut Plan) -> Result<()> {
        for (kind, resources) in &self.configs {
            configs::compare(cluster.admin, *kind, resources, plan).await.context("reading configs")?;
        }
        if let Some(topics) = &self.topics {
            topics::compare(cluster.admin, topics, plan).await.context("reading topics")?;
        }
        if let Some(quotas) = &self.quotas {
            quotas::compare(cluster.admin, quotas, plan).await.context("reading quotas")?;
        }
        if let Some(acls) = &self.acls {
            acls::compare(cluster.admin, acls, plan).await.context("reading ACLs")?;
        }
        match &cluster.registry {
            Ok(registry) => schemas::compare(registry, &self.schemas, plan).context("reading schemas")?,
            Err(reason) => plan.problems.extend(self.schemas.first_line().map(|line| Problem::at(line, reason))),
        }
        plan.changes.sort_by_key(plan::Change::step);
        Ok(())
    }
}

/// The sections of these kinds that the cluster has.
pub(super) async fn export(cluster: &Cluster<'_>, kinds: &[Kind]) -> Result<Value> {
    let mut file = json!({});
    if kinds.contains(&Kind::Configs) {
        for (name, kind) in CONFIG_SECTIONS {
            match configs::export(cluster.admin, kind).await.context("reading configs")? {
                Some(section) => file[name] = section,
                None => warn(&format!("{name} are not exported: listing them needs Kafka 4.1")),
            }
        }
    }
    if kinds.contains(&Kind::Topics) {
        file["topics"] = topics::export(cluster.admin).await.context("reading topics")?;
    }
    if kinds.contains(&Kind::Acls)
        && let Some(section) = acls::export(cluster.admin).await.context("reading ACLs")?
    {
        file["acls"] = section;
    }
    if kinds.contains(&Kind::Quotas) {
        file["quotas"] = quotas::export(cluster.admin).await.context("reading quotas")?;
    }
    match &cluster.registry {
        Ok(registry) => schemas::export(registry, &mut file).context("reading schemas")?,
        Err(reason) if kinds.contains(&Kind::Schemas) => warn(&format!("schemas are not exported: {reason}")),
        Err(_) => {}
    }
    ensure!(file != json!({}), "nothing to export: ACLs need an authorizer, and schemas a registry");
    Ok(file)
}
