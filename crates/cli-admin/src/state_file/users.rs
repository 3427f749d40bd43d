//! The section `users`: SCRAM credentials. A change has a field for each mechanism, and one for the password.

use std::collections::BTreeMap;

use anyhow::Result;
use milena_client::admin::ScramMechanism;
use milena_client::{Admin, Error};
use milena_config::secrets::HIDDEN;
use milena_operations::abbreviate;
use serde_json::{Value, json};

use super::plan::{Action, Change, Field, Kind, Plan, Step, Target, Values};
use super::source::{Line, Problem};
use super::spare::Spared;
use super::yaml::{Node, Parsed, each};
use crate::user::{MAX_PASSWORD_BYTES, mechanism, read_password};

const PASSWORD: &str = "password";
/// Follows the number in the value of a mechanism's field.
const UNIT: &str = " iterations";

pub(super) type Users = BTreeMap<String, User>;

pub(super) struct User {
    line: Line,
    /// One that cannot be read is a problem only if it is needed, so that `--check` runs without the secrets.
    password: Option<Parsed<String>>,
    /// By default, those that the user has, or else all.
    mechanisms: Option<Vec<ScramMechanism>>,
    iterations: Option<i32>,
}

impl User {
    pub(super) fn has_password(&self) -> bool {
        self.password.is_some()
    }
}

pub(super) fn parse(section: &Node, problems: &mut Vec<Problem>) -> Users {
    each(section.entries(), problems, |node| {
        if node.key.is_empty() || node.key.starts_with("User:") {
            return Err(node.problem("expected the name that the user logs in with, without `User:`"));
        }
        if !node.is_null() {
            node.check_keys(&[PASSWORD, "mechanisms", "iterations"])?;
        }
        let user = User {
            line: node.line,
            password: node.get(PASSWORD).map(parse_password).transpose()?,
            mechanisms: node.get("mechanisms").map(parse_mechanisms).transpose()?,
            iterations: node.get("iterations").map(parse_iterations).transpose()?,
        };
        Ok((node.key.to_string(), user))
    })
}

fn parse_password(node: &Node) -> Parsed<Parsed<String>> {
    node.line.charge(0)?;
    match node.entries() {
        Ok([source]) if &*source.key == "env" => Ok(password_in_variable(source)),
        Ok([source]) if &*source.key == "file" => Ok(password_in_file(source)),
        _ => Err(node.problem("expected {env: NAME} or {file: PATH}, which keep the secret out of this file")),
    }
}

/// A variable from a Kubernetes Secret often keeps the final newline of its file.
fn password_in_variable(name: &Node) -> Parsed<String> {
    match name.variable()?.trim_end_matches(['\r', '\n']) {
        "" => Err(name.problem("the variable has only a line break")),
        password => Ok(password.to_owned()),
    }
}

fn password_in_file(name: &Node) -> Parsed<String> {
    let path = name.line.resolve(name.text()?);
    // A device has no size, and is read up to the limit.
    let size = path.metadata().map_or(0, |it| if it.is_file() { it.len() as usize } else { MAX_PASSWORD_BYTES });
    name.line.charge(size)?;
    read_password(&path).map_err(|error| name.problem(format!("{error:#}")))
}

fn parse_mechanisms(node: &Node) -> Parsed<Vec<ScramMechanism>> {
    let parse = |item: &Node| mechanism(item.text()?).map_err(|cause| item.problem(cause));
    let listed = node.one_or_many().iter().map(parse).collect::<Parsed<Vec<_>>>()?;
    if listed.is_empty() { Err(node.problem("the list is empty")) } else { Ok(listed) }
}

fn parse_iterations(node: &Node) -> Parsed<i32> {
    let count = node.positive().ok().filter(|count| ScramMechanism::ITERATIONS.contains(count));
    count.ok_or_else(|| node.problem("expected a number from 4096 to 16384"))
}

async fn read(admin: &Admin) -> Result<BTreeMap<String, Values>> {
    let mut users = BTreeMap::<_, Values>::new();
    for it in admin.list_scram_credentials().await? {
        users.entry(it.user).or_default().insert(it.mechanism.name().to_owned(), format!("{}{UNIT}", it.iterations));
    }
    Ok(users)
}

pub(super) async fn compare(admin: &Admin, wanted: &Users, spared: &Spared, plan: &mut Plan) -> Result<()> {
    let caller = admin.client().password_login().map(|(user, _)| user);
    let mut existing = read(admin).await?;
    let mut unchecked = Vec::new();
    for (name, user) in wanted {
        let is_caller = caller == Some(name.as_str());
        let is_written = compare_user(name, user, is_caller, existing.remove(name).unwrap_or_default(), plan);
        unchecked.extend((!is_written && user.has_password()).then_some(name));
    }
    if !unchecked.is_empty() && plan.rewritten_passwords.is_empty() {
        let names = abbreviate(unchecked);
        plan.warnings
            .push(format!("the existing passwords of {names} cannot be compared; --rewrite-password USER writes one"));
    }
    let mut unlisted = Vec::new();
    for (name, current) in existing {
        if spared.has_user(&name) || caller == Some(name.as_str()) {
            plan.spare(Kind::Users, format!("user {name}"));
            continue;
        }
        unlisted.push(name.clone());
        if plan.prunes(Kind::Users) {
            let fields = plan.diff(Kind::Users, current, &[]);
            plan.changes.push(Change { fields, ..Change::new(Action::Delete, Target::User(name), None) });
        }
    }
    if !unlisted.is_empty() {
        let names = abbreviate(unlisted);
        if plan.prunes(Kind::Users) {
            plan.warnings.push(format!("check that no node or administrator logs in as a deleted user: {names}"));
        } else {
            plan.notes.push(format!("only --prune=users deletes the unlisted users: {names}"));
        }
    }
    Ok(())
}

/// Returns whether the password is written. It is written for all mechanisms together, so that they agree.
fn compare_user(name: &str, user: &User, is_caller: bool, mut current: Values, plan: &mut Plan) -> bool {
    let action = if current.is_empty() { Action::Create } else { Action::Update };
    let mut fields = Vec::new();
    for mechanism in ScramMechanism::ALL {
        let by_default = action == Action::Create || current.contains_key(mechanism.name());
        if user.mechanisms.as_ref().map_or(by_default, |listed| listed.contains(&mechanism)) {
            let old = current.remove(mechanism.name());
            let new = old
                .clone()
                .filter(|_| user.iterations.is_none())
                .unwrap_or_else(|| format!("{}{UNIT}", user.iterations.unwrap_or(*ScramMechanism::ITERATIONS.start())));
            fields.push(Field { old, ..Field::new(mechanism.name(), user.line, new) });
        }
    }
    let differs = fields.iter().any(|field| field.old != field.new);
    let is_rewritten = plan.rewrites_secrets || plan.rewritten_passwords.iter().any(|it| it == name);
    match &user.password {
        Some(Err(problem)) if differs || is_rewritten => plan.problems.push(problem.clone()),
        Some(Ok(password)) if differs || is_rewritten => {
            let old = (action == Action::Update).then(|| HIDDEN.to_owned());
            fields.push(Field { old, is_secret: true, ..Field::new(PASSWORD, user.line, password) });
        }
        None if differs => {
            plan.problems.push(Problem::at(user.line, format!("user {name}: a new credential needs `password`")));
        }
        _ => fields.clear(),
    }
    let is_written = !fields.is_empty();
    let unlisted = abbreviate(current.keys());
    let pruned = if is_caller { Vec::new() } else { plan.diff(Kind::Users, current, &[]) };
    if is_written && pruned.is_empty() && !unlisted.is_empty() {
        plan.warnings.push(format!("the {unlisted} credential of user {name} stays valid with its old password"));
    }
    fields.extend(pruned);
    if !fields.is_empty() {
        let rescheduled = is_caller.then_some(Step::Caller);
        plan.changes.push(Change {
            fields,
            rescheduled,
            ..Change::new(action, Target::User(name.to_owned()), Some(user.line))
        });
    }
    is_written
}

/// A request can change only one credential of a user.
pub(super) async fn write(admin: &Admin, name: &str, fields: &[Field]) -> Result<(), Error> {
    let password = fields.iter().find(|field| field.name == PASSWORD).and_then(|field| field.new.as_deref());

    // Deletions go last, because a user without any credential loses its connections and tokens.
    let (set, deleted): (Vec<_>, Vec<_>) = fields.iter().partition(|field| field.new.is_some());
    for field in set.into_iter().chain(deleted) {
        let Some(mechanism) = ScramMechanism::from_name(&field.name) else { continue };
        match field.new.as_ref().map(|value| value.trim_end_matches(UNIT).parse().expect("the plan has a number")) {
            Some(count) => admin.set_scram_credential(name, mechanism, password.unwrap_or_default(), count).await?,
            None => admin.delete_scram_credential(name, mechanism).await?,
        }
    }
    Ok(())
}

pub(super) async fn export(admin: &Admin) -> Result<Value> {
    let user = |(name, values): (String, Values)| (name, json!({ "mechanisms": Vec::from_iter(values.keys()) }));
    Ok(read(admin).await?.into_iter().map(user).collect())
}
