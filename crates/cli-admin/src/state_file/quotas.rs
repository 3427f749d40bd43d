//! The section `quotas`.

use std::collections::BTreeMap;

use anyhow::Result;
use milena_client::Admin;
use milena_client::admin::QuotaEntity;
use milena_operations::quotas::{self, QUOTA_KEYS};
use milena_operations::units::config_value;
use serde_json::{Value, json};

use super::plan::{Field, Kind, Plan, Target, Values};
use super::source::{Line, Problem};
use super::yaml::{Node, Parsed, each, scalar};

/// Each entity type, the key of its name, and the key of its default.
const PARTS: [(&str, &str, &str); 3] =
    [("user", "user", "default_user"), ("client-id", "client_id", "default_client_id"), ("ip", "ip", "default_ip")];

/// The line and the quotas of each entity.
pub(super) type Quotas = BTreeMap<QuotaEntity, (Line, Vec<Field>)>;

pub(super) fn parse(section: &Node, problems: &mut Vec<Problem>) -> Quotas {
    let known = Vec::from_iter(PARTS.iter().flat_map(|&(_, name, default)| [name, default]).chain(QUOTA_KEYS));
    let mut lines = BTreeMap::new();
    each(section.items(), problems, |node| {
        node.check_keys(&known)?;
        let entity = parse_entity(node)?;
        if let Some(first) = lines.insert(entity.clone(), node.line) {
            return Err(node.problem(format!("duplicate entity, first on line {first}")));
        }
        let fields = QUOTA_KEYS.iter().filter_map(|key| node.get(key)).map(parse_quota).collect::<Parsed<Vec<_>>>()?;
        Ok((entity, (node.line, fields)))
    })
}

fn parse_entity(node: &Node) -> Parsed<QuotaEntity> {
    let [user, client_id, ip] = PARTS.map(|(_, key, default)| -> Parsed<_> {
        let name = node.get(key).map(|name| name.check_length(name.text()?)).transpose()?;
        Ok((name, node.flag(default)?))
    });
    let entity = quotas::entity([user?, client_id?, ip?]).map_err(|index| {
        let (_, key, default) = PARTS[index];
        node.get(key).unwrap_or(node).problem(format!("conflicts with {default}"))
    })?;
    if entity.is_empty() {
        return Err(node.problem("expected user, client_id, ip, or a default such as `default_user: true`"));
    }
    Ok(entity)
}

fn parse_quota(node: &Node) -> Parsed<Field> {
    let text = config_value(&node.key, node.text()?).map_err(|error| Problem::at(node.line, error))?;
    let value = text.parse::<f64>().ok().filter(|value| value.is_finite());
    Ok(Field::new(&node.key, node.line, value.ok_or_else(|| node.problem("expected a number"))?))
}

async fn read(admin: &Admin) -> Result<BTreeMap<QuotaEntity, Values>> {
    let all = admin.describe_client_quotas(&QuotaEntity::new()).await?;
    let text = |(key, value): (String, f64)| (key, value.to_string());
    Ok(all
        .into_iter()
        .map(|(entity, quotas)| (entity, quotas.into_iter().map(text).collect::<BTreeMap<_, _>>()))
        .collect())
}

pub(super) async fn compare(admin: &Admin, wanted: &Quotas, plan: &mut Plan) -> Result<()> {
    let mut existing = read(admin).await?;
    for (entity, (line, quotas)) in wanted {
        let fields = plan.diff(Kind::Quotas, existing.remove(entity).unwrap_or_default(), quotas);
        plan.update(Target::Quota(entity.clone()), Some(*line), fields);
    }
    for (entity, current) in existing {
        let fields = plan.diff(Kind::Quotas, current, &[]);
        plan.update(Target::Quota(entity), None, fields);
    }
    Ok(())
}

pub(super) async fn export(admin: &Admin) -> Result<Value> {
    let item = |(entity, quotas): (QuotaEntity, Values)| {
        let parts = PARTS.iter().filter_map(|&(kind, key, default)| {
            Some(entity.get(kind)?.as_ref().map_or((default, json!(true)), |name| (key, json!(name))))
        });
        Value::from_iter(parts.chain(quotas.iter().map(|(key, value)| (key.as_str(), scalar(value)))))
    };
    Ok(read(admin).await?.into_iter().map(item).collect())
}
