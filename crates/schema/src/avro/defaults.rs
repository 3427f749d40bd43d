//! Checks that the default of each field fits its type. As in Java, any string fits an enum or a fixed type.

use std::collections::HashMap;

use super::model::{Kind, Schema, TypeId};
use crate::json_value::Json;
use crate::limits::{MAX_NESTING, MAX_VALUES};
use crate::{Result, SchemaError};

/// A long array of a wide union takes the product of their sizes.
const MAX_STEPS: usize = 3 * MAX_VALUES;

impl Schema {
    pub(super) fn check_defaults(&self) -> Result<()> {
        let mut checker = Checker { schema: self, records: HashMap::new(), steps: 0 };
        for record in self.types.iter().filter(|record| !record.is_imported) {
            let Kind::Record(fields) = &record.kind else { continue };
            for (name, field) in fields {
                let Some(default) = &field.default else { continue };
                if checker.fits(default, field.type_id, 0) {
                    continue;
                }
                let cause = match checker.steps > MAX_STEPS {
                    true => "the defaults are too complex to check".to_owned(),
                    false => format!("the default {default} is not a valid {}", self[field.type_id].full_name()),
                };
                return Err(SchemaError::Schema(format!("record {}: field {name}: {cause}", record.full_name())));
            }
        }
        Ok(())
    }
}

struct Checker<'s> {
    schema: &'s Schema,
    /// The results for records, which unions and the defaults of missing fields reach on many paths.
    records: HashMap<(*const Json, TypeId), bool>,
    steps: usize,
}

impl Checker<'_> {
    /// The limit on `depth` rejects a default that contains itself.
    fn fits(&mut self, value: &Json, id: TypeId, depth: usize) -> bool {
        self.steps += 1 + value.as_number().map_or(0, |digits| digits.len() / 64);
        if self.steps > MAX_STEPS || depth > MAX_NESTING {
            return false;
        }
        let schema = self.schema;
        match (&schema[id].kind, value) {
            (Kind::Null, Json::Null)
            | (Kind::Boolean, Json::Bool(_))
            | (Kind::Float | Kind::Double, Json::Number(_))
            | (Kind::String | Kind::Bytes | Kind::Enum { .. } | Kind::Fixed(_), Json::String(_)) => true,
            (Kind::Float | Kind::Double, Json::String(text)) => {
                depth == 0 && ["NaN", "Infinity", "-Infinity"].contains(&text.as_str())
            }
            (Kind::Int, _) => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
            (Kind::Long, _) => value.as_i64().is_some(),
            (Kind::Array(id), Json::Array(items)) => items.iter().all(|item| self.fits(item, *id, depth + 1)),
            (Kind::Map(id), Json::Object(entries)) => entries.values().all(|item| self.fits(item, *id, depth + 1)),
            (Kind::Union(branches), _) => branches.iter().any(|id| self.fits(value, *id, depth + 1)),
            (Kind::Record(fields), Json::Object(given)) => {
                let key = (std::ptr::from_ref(value), id);
                let fits = self.records.get(&key).copied().unwrap_or_else(|| {
                    fields.iter().all(|(name, field)| {
                        self.steps += 1 + name.len() / 64;
                        match (given.get(name), &field.default) {
                            // This default is checked with its own field.
                            (None, Some(Json::String(_))) => self.steps <= MAX_STEPS,
                            (Some(value), _) | (None, Some(value)) => self.fits(value, field.type_id, depth + 1),
                            (None, None) => false,
                        }
                    })
                });
                self.records.insert(key, fits);
                fits
            }
            _ => false,
        }
    }
}
