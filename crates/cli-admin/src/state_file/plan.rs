//! The changes that bring a cluster to the state of a file.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use milena_client::admin::{
    Acl, AclPermission, AclResourceType, ConfigResource, QuotaEntity, ResourceType, ScramMechanism,
};
use milena_config::secrets::{HIDDEN, is_secret, redact};
use milena_operations::lockout::AccessChange;
use milena_schema::Definition;
use serde_json::{Value, json};

use super::source::{Line, Problem};
use crate::quota;

pub(super) const PARTITIONS: &str = "partitions";
pub(super) const REPLICATION_FACTOR: &str = "replication_factor";
/// Stands for all brokers in place of an id.
pub(super) const DEFAULT_BROKER: &str = "default";

/// A part of a cluster's state.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    Topics,
    Configs,
    Acls,
    Quotas,
    Schemas,
    Users,
}

impl Kind {
    pub(crate) const ALL: &str = "topics,configs,acls,quotas,schemas,users";
    /// Users have no passwords in an export, and nodes may log in as them, so `export` and `--prune` need them named.
    pub(crate) const WITHOUT_USERS: &str = "topics,configs,acls,quotas,schemas";
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Create,
    Update,
    Delete,
}

impl Action {
    pub(crate) fn name(self) -> &'static str {
        ["create", "update", "delete"][self as usize]
    }

    pub(crate) fn sign(self) -> char {
        ['+', '~', '-'][self as usize]
    }
}

/// The object of a change.
#[derive(Clone)]
pub(crate) enum Target {
    Topic(String),
    Replicas {
        topic: String,
        factor: usize,
    },
    User(String),
    Configs(ConfigResource),
    Quota(QuotaEntity),
    Acl(Acl),
    /// The whole new config of a subject, of a context, or with an empty name of the registry.
    SchemaConfig(String, Value),
    Schema {
        subject: String,
        version: u32,
        definition: Box<Definition>,
        skips_check: bool,
    },
}

impl Target {
    fn type_and_name(&self) -> (&'static str, String) {
        match self {
            Self::Topic(name) | Self::Replicas { topic: name, .. } => ("topic", name.clone()),
            Self::User(name) => ("user", name.clone()),
            Self::Configs(ConfigResource { kind, name }) => match kind {
                ResourceType::Topic => ("topic", name.clone()),
                ResourceType::Group => ("group", name.clone()),
                ResourceType::ClientMetrics => ("client-metrics", name.clone()),
                _ => ("broker", if name.is_empty() { DEFAULT_BROKER.to_owned() } else { name.clone() }),
            },
            Self::Quota(entity) => ("quota", quota::label(entity)),
            Self::Acl(entry) => ("acl", milena_operations::acls::label(entry)),
            Self::SchemaConfig(name, _) if name.is_empty() => ("registry", "config".to_owned()),
            Self::SchemaConfig(name, _) => ("subject", name.clone()),
            Self::Schema { subject, version, .. } => ("schema", format!("{subject} version {version}")),
        }
    }

    pub(crate) fn label(&self) -> String {
        let (kind, name) = self.type_and_name();
        if matches!(self, Self::Acl(_)) { name } else { format!("{kind} {name}") }
    }
}

/// The settings that something has in the cluster. A sensitive one has the value [`HIDDEN`].
pub(super) type Values = BTreeMap<String, String>;

/// A setting in the file, or the change of one.
#[derive(Clone, Default)]
pub(crate) struct Field {
    pub(super) name: String,
    pub(super) line: Option<Line>,
    pub(super) old: Option<String>,
    pub(super) new: Option<String>,
    pub(super) is_secret: bool,
}

impl Field {
    pub(super) fn new(name: &str, line: Line, value: impl ToString) -> Self {
        Self {
            name: name.to_owned(),
            line: Some(line),
            old: None,
            new: Some(value.to_string()),
            is_secret: is_secret(name),
        }
    }

    /// The old and the new value, without secrets.
    fn shown(&self) -> [Option<String>; 2] {
        let show = |value: &String| if self.is_secret { HIDDEN.to_owned() } else { redact(value).into_owned() };
        [&self.old, &self.new].map(|value| value.as_ref().map(show))
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shown() {
            [Some(old), _] if self.old == self.new => write!(f, "  {}: {old}", self.name),
            [Some(old), Some(new)] => write!(f, "~ {}: {old} -> {new}", self.name),
            [Some(old), None] => write!(f, "- {}: {old}", self.name),
            [None, new] => write!(f, "+ {}: {}", self.name, new.unwrap_or_default()),
        }
    }
}

/// The kinds of requests, in the order of their execution. Topics are deleted only after the other changes have succeeded.
/// ACLs come last, because they can take away the rights that the other steps need, and those of the cluster decide who may
/// change ACLs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    BrokerDefaults,
    Schemas,
    CreateTopics,
    /// The configs of a topic whose lower `min.insync.replicas` keeps it writable while it gets replicas.
    LowerMinIsr,
    /// New partitions get as many replicas as the existing ones.
    Replicas,
    AddPartitions,
    TopicConfigs,
    Configs,
    Quotas,
    DeleteTopics,
    Users,
    CreateDenials,
    CreateAcls,
    DeleteAcls,
    /// The caller's own password, after which it can open no more connections.
    Caller,
    CreateClusterAcls,
    DeleteClusterAcls,
}

#[derive(Clone)]
pub(crate) struct Change {
    pub(crate) action: Action,
    pub(crate) target: Target,
    pub(crate) line: Option<Line>,
    pub(crate) fields: Vec<Field>,
    /// The difference between a schema and its previous version, in the unified format.
    pub(crate) diff: Vec<String>,
    pub(crate) is_done: bool,
    /// Replaces the usual step of its target.
    pub(super) rescheduled: Option<Step>,
}

impl Change {
    pub(super) fn new(action: Action, target: Target, line: Option<Line>) -> Self {
        Self { action, target, line, fields: Vec::new(), diff: Vec::new(), is_done: false, rescheduled: None }
    }

    pub(super) fn step(&self) -> Step {
        if let Some(step) = self.rescheduled {
            return step;
        }
        match (&self.target, self.action) {
            (Target::Topic(_), Action::Create) => Step::CreateTopics,
            (Target::Topic(_), Action::Update) => Step::AddPartitions,
            (Target::Topic(_), Action::Delete) => Step::DeleteTopics,
            (Target::Configs(resource), _) if resource.kind == ResourceType::Topic => Step::TopicConfigs,
            (Target::Configs(resource), _) if resource.name.is_empty() => Step::BrokerDefaults,
            (Target::Configs(_), _) => Step::Configs,
            (Target::Replicas { .. }, _) => Step::Replicas,
            (Target::User(_), _) => Step::Users,
            (Target::Quota(_), _) => Step::Quotas,
            (Target::SchemaConfig(..) | Target::Schema { .. }, _) => Step::Schemas,
            (Target::Acl(acl), action) => match (action, acl.resource_type, acl.permission) {
                (Action::Delete, AclResourceType::CLUSTER, _) => Step::DeleteClusterAcls,
                (Action::Delete, ..) => Step::DeleteAcls,
                (_, AclResourceType::CLUSTER, _) => Step::CreateClusterAcls,
                (.., AclPermission::DENY) => Step::CreateDenials,
                _ => Step::CreateAcls,
            },
        }
    }

    /// The topic to which this adds partitions, and their new count.
    pub(crate) fn growth(&self) -> Option<(&str, i32)> {
        let (Target::Topic(name), Action::Update) = (&self.target, self.action) else { return None };
        Some((name, self.number(PARTITIONS)?))
    }

    /// Whether this makes the topic a compacted one.
    pub(crate) fn compacts(&self, topic: &str) -> bool {
        let is_compaction =
            |field: &Field| field.name == "cleanup.policy" && field.new.iter().any(|list| list.contains("compact"));
        matches!(&self.target, Target::Configs(it) if it.kind == ResourceType::Topic && it.name == topic)
            && self.fields.iter().any(is_compaction)
    }

    /// The new value of a field.
    pub(super) fn number<T: FromStr>(&self, name: &str) -> Option<T> {
        self.fields.iter().find(|field| field.name == name)?.new.as_ref()?.parse().ok()
    }

    /// A server's message may quote a value, so the secrets are removed from `cause`.
    pub(super) fn problem(&self, cause: impl ToString) -> Problem {
        let secrets = self.fields.iter().filter(|field| field.is_secret).filter_map(|field| field.new.as_deref());
        let secrets = secrets.map(str::trim).filter(|secret| !secret.is_empty());
        let cause = secrets.fold(cause.to_string(), |cause, secret| cause.replace(secret, HIDDEN));
        Problem { line: self.line, message: format!("{}: {cause}", self.target.label()) }
    }

    pub(crate) fn to_json(&self) -> Value {
        let (kind, name) = self.target.type_and_name();
        let fields = self.fields.iter().map(|field| {
            let [old, new] = field.shown();
            json!({ "name": field.name, "old": old, "new": new })
        });
        json!({
            "action": self.action.name(),
            "type": kind,
            "name": name,
            "line": self.line.map(|line| line.number),
            "fields": Value::from_iter(fields),
            "diff": self.diff,
            "done": self.is_done,
        })
    }
}

#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) changes: Vec<Change>,
    pub(crate) problems: Vec<Problem>,
    /// The changes that the caller lacks the rights for. They do not fail a dry run.
    pub(crate) denials: Vec<Problem>,
    pub(crate) warnings: Vec<String>,
    /// The number of items that only `--prune` would delete.
    pub(crate) unlisted: u64,
    /// The labels of the items that `--prune` leaves alone.
    pub(crate) spared: Vec<String>,
    /// Lines that follow the changes in the text output.
    pub(crate) notes: Vec<String>,
    pruned: Vec<Kind>,
    pub(super) rewrites_secrets: bool,
    /// The users whose passwords are written even without `rewrites_secrets`.
    pub(super) rewritten_passwords: Vec<String>,
}

impl Plan {
    pub(crate) fn new(pruned: &[Kind], rewrites_secrets: bool, rewritten_passwords: &[String]) -> Self {
        let rewritten_passwords = rewritten_passwords.to_vec();
        Self { pruned: pruned.to_vec(), rewrites_secrets, rewritten_passwords, ..Self::default() }
    }

    /// The changes of users and ACLs.
    pub(crate) fn access_change(&self) -> AccessChange {
        let mut access = AccessChange::default();
        for change in &self.changes {
            match &change.target {
                Target::Acl(acl) if change.action == Action::Delete => access.deleted_acls.push(acl.clone()),
                Target::Acl(acl) => access.created_acls.push(acl.clone()),
                Target::User(user) => {
                    for field in &change.fields {
                        let credential = ScramMechanism::from_name(&field.name).map(|it| (user.clone(), it));
                        match field.new {
                            Some(_) => access.set_credentials.extend(credential),
                            None => access.deleted_credentials.extend(credential),
                        }
                    }
                }
                _ => {}
            }
        }
        access
    }

    /// Whether to delete an item that the file does not list. One that a plain `--prune` would delete is counted.
    pub(super) fn prunes(&mut self, kind: Kind) -> bool {
        let prunes = self.pruned.contains(&kind);
        self.unlisted += u64::from(!prunes && kind != Kind::Users);
        prunes
    }

    /// Records an item that the file does not list, and that is never deleted.
    pub(super) fn spare(&mut self, kind: Kind, label: String) {
        self.spared.extend(self.pruned.contains(&kind).then_some(label));
    }

    /// The settings that differ, and those to prune.
    pub(super) fn diff(&mut self, kind: Kind, mut current: Values, wanted: &[Field]) -> Vec<Field> {
        let compared = wanted.iter().map(|field| Field { old: current.remove(&field.name), ..field.clone() });
        let mut fields = Vec::from_iter(compared.filter(|field| field.old != field.new));
        let pruned = current.into_iter().filter(|_| self.prunes(kind));
        fields.extend(pruned.map(|(name, old)| Field { name, old: Some(old), ..Field::default() }));
        fields
    }

    /// Adds a change of settings, unless there are none.
    pub(super) fn update(&mut self, target: Target, line: Option<Line>, fields: Vec<Field>) {
        if !fields.is_empty() {
            self.changes.push(Change { fields, ..Change::new(Action::Update, target, line) });
        }
    }
}
