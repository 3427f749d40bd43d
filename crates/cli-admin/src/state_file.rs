//! The file of `milena apply` and `milena export`. The module of a section parses it, compares it with the cluster, and
//! exports it.

mod acls;
mod configs;
mod copies;
mod files;
pub(super) mod plan;
mod policies;
mod quotas;
mod replicas;
pub(super) mod requests;
mod schemas;
pub(super) mod source;
pub(super) mod spare;
mod topics;
mod users;
mod yaml;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use milena_cli::connect::Connection;
use milena_cli::failure::Usage;
use milena_cli::output::warn;
use milena_client::Admin;
use milena_client::admin::ResourceType;
use milena_schema::RegistryClient;
use serde_json::{Value, json};

use self::copies::Copies;
use self::plan::{Kind, Plan};
use self::source::Problem;
use self::spare::Spared;
use self::yaml::{Node, Parsed, each};

const SECTIONS: [&str; 10] =
    ["brokers", "groups", "client_metrics", "topics", "acls", "quotas", "registry", "schemas", "users", "spare"];
const LIST_SECTIONS: [&str; 2] = ["acls", "quotas"];
const CONFIG_SECTIONS: [(&str, ResourceType); 3] = [
    ("brokers", ResourceType::Broker),
    ("groups", ResourceType::Group),
    ("client_metrics", ResourceType::ClientMetrics),
];

/// A schema registry, or the reason why there is none.
type Registry = Result<RegistryClient, Usage>;

/// The clients of a cluster.
pub(super) struct Cluster<'a> {
    admin: &'a Admin,
    registry: Registry,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(admin: &'a Admin, registry: Registry) -> Self {
        Self { admin, registry }
    }
}

/// Fails only for a registry that exists and cannot be used.
pub(super) fn find_registry(connection: &Connection, is_needed: bool) -> Result<Registry> {
    match is_needed.then(|| milena_cli::registry::client(connection)) {
        None => Ok(Err(Usage("schemas are not selected".to_owned()))),
        Some(Ok(registry)) => Ok(Ok(registry)),
        Some(Err(error)) => error.downcast().map(Err),
    }
}

/// The sections of all files. One that is absent is left alone, also by `--prune`.
#[derive(Default)]
pub(super) struct StateFile {
    configs: Vec<(ResourceType, configs::Resources)>,
    topics: Option<topics::Topics>,
    acls: Option<acls::Acls>,
    quotas: Option<quotas::Quotas>,
    schemas: schemas::Sections,
    users: Option<users::Users>,
    spared: Spared,
    /// The entries of folders that were not read.
    pub skipped: Vec<PathBuf>,
}

impl StateFile {
    /// Reads the sections of these kinds. The result is incomplete if there are problems.
    pub(super) fn read(
        paths: &[PathBuf],
        kinds: &[Kind],
        spare: &spare::Arguments,
        problems: &mut Vec<Problem>,
    ) -> Result<Self> {
        let files::Contents { documents, skipped } = files::read(paths)?;
        let mut roots = Vec::new();
        for document in documents {
            match document.and_then(|root| check_sections(root, problems)) {
                Ok(root) => roots.push(root),
                Err(problem) => problems.push(problem),
            }
        }
        let spared = Spared::new(spare, &sections(&roots, "spare"), problems)?;
        Ok(Self { spared, skipped, ..Self::parse(&roots, kinds, problems) })
    }

    fn parse(roots: &[Node], kinds: &[Kind], problems: &mut Vec<Problem>) -> Self {
        let mut has_any = false;
        let mut section = |name, kind, problems: &mut Vec<Problem>| {
            let parts = kinds.contains(&kind).then(|| sections(roots, name))?;
            has_any |= !parts.is_empty();
            yaml::join(&parts, LIST_SECTIONS.contains(&name), problems)
        };
        let mut file = Self::default();
        for (name, kind) in CONFIG_SECTIONS {
            let node = section(name, Kind::Configs, problems);
            file.configs.extend(node.map(|node| (kind, configs::parse(&node, kind, problems))));
        }
        file.topics = section("topics", Kind::Topics, problems).map(|node| topics::parse(&node, problems));
        file.acls = section("acls", Kind::Acls, problems).map(|node| acls::parse(&node, problems));
        file.quotas = section("quotas", Kind::Quotas, problems).map(|node| quotas::parse(&node, problems));
        file.users = section("users", Kind::Users, problems).map(|node| users::parse(&node, problems));
        file.schemas.subjects = section("schemas", Kind::Schemas, problems).map(|node| schemas::parse(&node, problems));
        file.schemas.registry = section("registry", Kind::Schemas, problems)
            .and_then(|node| schemas::parse_registry(&node).map_err(|problem| problems.push(problem)).ok());
        if !has_any && problems.is_empty() {
            let message = "nothing to apply: --only selects no section, or there is only `spare`".to_owned();
            problems.push(Problem { line: roots.first().map(|root| root.line), message });
        }
        file
    }

    pub(super) fn has_schemas(&self) -> bool {
        self.schemas.registry.is_some() || self.schemas.subjects.is_some()
    }

    pub(super) fn has_password(&self, user: &str) -> bool {
        self.users.as_ref().and_then(|users| users.get(user)).is_some_and(users::User::has_password)
    }

    /// Adds the differences to the plan, in the order of their execution.
    pub(super) async fn compare(&self, cluster: &Cluster<'_>, plan: &mut Plan) -> Result<()> {
        let copies = if self.topics.is_some() || self.acls.is_some() || self.schemas.subjects.is_some() {
            Copies::read(cluster.admin).await.context("reading topics")?
        } else {
            Copies::default()
        };
        let spared = self.spared.with_copies(&copies.topics);

        for (kind, resources) in &self.configs {
            configs::compare(cluster.admin, *kind, resources, plan).await.context("reading configs")?;
        }
        if let Some(topics) = &self.topics {
            topics::compare(cluster.admin, topics, &spared, &copies, plan).await.context("reading topics")?;
        }
        if let Some(quotas) = &self.quotas {
            quotas::compare(cluster.admin, quotas, plan).await.context("reading quotas")?;
        }
        if let Some(users) = &self.users {
            users::compare(cluster.admin, users, &spared, plan).await.context("reading users")?;
        }
        if let Some(acls) = &self.acls {
            acls::compare(cluster.admin, acls, plan).await.context("reading ACLs")?;
            copies.warn_of_pruned_acls(plan);
        }
        match &cluster.registry {
            Ok(registry) => schemas::compare(registry, &self.schemas, &spared, plan).context("reading schemas")?,
            Err(reason) => plan.problems.extend(self.schemas.first_line().map(|line| Problem::at(line, reason))),
        }
        plan.changes.sort_by_key(plan::Change::step);
        Ok(())
    }
}

fn check_sections(root: Node, problems: &mut Vec<Problem>) -> Parsed<Node> {
    // As in Compose files, keys with `x-` hold anchors.
    let is_section = |node: &Node| !node.key.starts_with("x-");
    if !root.entries()?.iter().any(is_section) {
        return Err(root.problem("the file has no sections"));
    }
    each::<_, ()>(root.entries(), problems, |node| if is_section(node) { node.check_key(&SECTIONS) } else { Ok(()) });
    Ok(root)
}

fn sections<'a>(roots: &'a [Node], name: &str) -> Vec<&'a Node> {
    roots.iter().filter_map(|root| root.get(name)).collect()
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
    if kinds.contains(&Kind::Users) {
        file["users"] = users::export(cluster.admin).await.context("reading users")?;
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
