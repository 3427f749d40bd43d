//! A sample record with an empty value for each field.

use super::Avro;
use super::logical::Logical;
use super::model::{Kind, TypeId};
use crate::json_value::{Json, Object};
use crate::sample::Budget;

/// A longer fixed type has no sample.
const MAX_FIXED_BYTES: usize = 1024;

impl Avro {
    pub(crate) fn sample(&self) -> Option<Json> {
        self.sample_of(self.schema.root, &mut Vec::new(), &mut Budget::default())
    }

    /// `None` for a record that is among the `enclosing` ones, and beyond the budget.
    fn sample_of(&self, id: TypeId, enclosing: &mut Vec<TypeId>, budget: &mut Budget) -> Option<Json> {
        if enclosing.contains(&id) || !budget.take(enclosing.len()) {
            return None;
        }
        match self.logical_types[id.0] {
            Some(Logical::Decimal { .. } | Logical::BigDecimal) => return Some("0".into()),
            Some(Logical::Uuid) => return Some("00000000-0000-0000-0000-000000000000".into()),
            Some(temporal) => return Some(temporal.format_integer(0)?.as_str().into()),
            None => {}
        }

        Some(match &self.schema[id].kind {
            Kind::Null => Json::Null,
            Kind::Boolean => Json::Bool(false),
            Kind::Int | Kind::Long | Kind::Float | Kind::Double => Json::Number("0".to_owned()),
            Kind::Bytes | Kind::String => "".into(),
            Kind::Fixed(size) => (*size <= MAX_FIXED_BYTES).then(|| Json::String("0".repeat(*size)))?,
            Kind::Enum { symbols, .. } => Json::String(budget.copy(symbols.first()?)?),
            Kind::Array(item) => Json::Array(Vec::from_iter(self.sample_of(*item, enclosing, budget))),
            Kind::Map(_) => Json::Object(Object::new()),
            Kind::Union(branches) => {
                let first = branches.iter().find(|branch| !self.is_null(**branch));
                let value = first.and_then(|branch| self.sample_of(*branch, enclosing, budget));
                value.or_else(|| branches.iter().any(|branch| self.is_null(*branch)).then_some(Json::Null))?
            }
            Kind::Record(fields) => {
                enclosing.push(id);
                let values = fields.iter().filter_map(|(name, field)| {
                    Some((budget.copy(name)?, self.sample_of(field.type_id, enclosing, budget)?))
                });
                let values = values.collect();
                enclosing.pop();
                Json::Object(values)
            }
        })
    }
}
