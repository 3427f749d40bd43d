//! Converts JSON to an Avro value. Unknown fields, and integers and decimals that do not fit, are errors.

use apache_avro::schema::{DecimalSchema, NamesRef, RecordSchema, UnionSchema};
use apache_avro::types::Value as Datum;
use apache_avro::{Decimal, Schema};
use bigdecimal::BigDecimal;
use serde_json::{Map, Value};

use super::{DEFAULT, MAX_DIGITS, definition, is_tagged, type_name};
use crate::{MAX_DECODED_BYTES, MAX_DEPTH, Result, SchemaError};

/// Bounds the work for one record, which nested unions and defaults can make exponential.
const MAX_STEPS: usize = MAX_DECODED_BYTES / size_of::<Datum>();

struct Converter<'s> {
    names: &'s NamesRef<'s>,
    /// The field names, keys and indexes that lead to the current value.
    path: Vec<String>,
    steps: usize,
    /// Whether the current value is a default from the schema, which writes a decimal as its bytes.
    in_default: bool,
}

pub(super) fn convert(value: &Value, schema: &Schema, names: &NamesRef<'_>) -> Result<Datum> {
    Converter { names, path: Vec::new(), steps: 0, in_default: false }.value(value, schema)
}

impl Converter<'_> {
    fn error(&self, cause: &str) -> SchemaError {
        SchemaError::Record(format!("at '/{}': {cause}", self.path.join("/")))
    }

    fn child(&mut self, name: &str, value: &Value, schema: &Schema) -> Result<Datum> {
        self.path.push(name.to_owned());
        let datum = self.value(value, schema);
        self.path.pop();
        datum
    }

    fn value(&mut self, value: &Value, schema: &Schema) -> Result<Datum> {
        self.steps += 1;
        if self.steps > MAX_STEPS || self.path.len() > MAX_DEPTH {
            return Err(SchemaError::record("the value is too large or too deeply nested"));
        }
        match (definition(schema, self.names), value) {
            (Schema::Union(union), _) => self.union(value, union),
            (Schema::Record(record), Value::Object(fields)) => self.record(fields, record),
            (Schema::Array(array), Value::Array(items)) => {
                let items = items.iter().enumerate().map(|(at, item)| self.child(&at.to_string(), item, &array.items));
                items.collect::<Result<_>>().map(Datum::Array)
            }
            (Schema::Map(map), Value::Object(entries)) => {
                let entries = entries.iter().map(|(key, it)| Ok((key.clone(), self.child(key, it, &map.types)?)));
                entries.collect::<Result<_>>().map(Datum::Map)
            }
            (schema, _) => {
                self.scalar(value, schema).ok_or_else(|| self.error(&format!("expected {}", expected(schema))))
            }
        }
    }

    fn record(&mut self, given: &Map<String, Value>, record: &RecordSchema) -> Result<Datum> {
        let is_field = |name: &String| record.lookup.get(name).is_some_and(|&at| record.fields[at].name == *name);
        if let Some(name) = given.keys().find(|name| !is_field(name)) {
            return Err(self.error(&format!("{} has no field {name}", record.name.name())));
        }
        let (mut fields, in_default) = (Vec::new(), self.in_default);
        for field in &record.fields {
            let default = field.custom_attributes.get(DEFAULT).or(field.is_nullable().then_some(&Value::Null));
            let Some(value) = given.get(&field.name).or(default) else {
                return Err(self.error(&format!("the field {} is missing", field.name)));
            };
            self.in_default |= !given.contains_key(&field.name);
            let datum = self.child(&field.name, value, &field.schema);
            self.in_default = in_default;
            fields.push((field.name.clone(), datum?));
        }
        Ok(Datum::Record(fields))
    }

    /// Takes the branch that the value names, as in `{"string": "a"}`, or the first that fits.
    fn union(&mut self, value: &Value, union: &UnionSchema) -> Result<Datum> {
        let branches = (0..).zip(union.variants());
        let wrapper = value.as_object().filter(|object| object.len() == 1);
        let named = branches.clone().find_map(|branch| Some((branch, wrapper?.get(&type_name(branch.1))?)));
        let plain = branches.filter(|(_, schema)| matches!(schema, Schema::Null) == value.is_null());
        // The form that decoding gives comes first, so that a record survives a round trip.
        let (first, last) = if is_tagged(union) { (named, None) } else { (None, named) };
        let mut cause = None;
        for ((index, schema), value) in first.into_iter().chain(plain.map(|branch| (branch, value))).chain(last) {
            match self.value(value, schema) {
                Ok(datum) => return Ok(Datum::Union(index, Box::new(datum))),
                Err(error) => cause = cause.or(Some(error)),
            }
        }
        Err(cause.filter(|_| named.is_some() || !is_tagged(union)).unwrap_or_else(|| {
            let types: Vec<_> = union.variants().iter().map(type_name).collect();
            self.error(&format!("expected {}", types.join(" or ")))
        }))
    }

    fn scalar(&self, value: &Value, schema: &Schema) -> Option<Datum> {
        let bytes = || value.as_str()?.chars().map(|c| u8::try_from(c).ok()).collect::<Option<Vec<u8>>>();
        let float = || match value.as_str() {
            Some(text @ ("NaN" | "Infinity" | "-Infinity")) => text.parse().ok(),
            _ => value.as_f64(),
        };
        Some(match schema {
            Schema::Null if value.is_null() => Datum::Null,
            Schema::Boolean => Datum::Boolean(value.as_bool()?),
            Schema::Int => Datum::Int(value.as_i64()?.try_into().ok()?),
            Schema::Long => Datum::Long(value.as_i64()?),
            Schema::Float => Datum::Float(float().filter(|&it| (it as f32).is_finite() || value.is_string())? as f32),
            Schema::Double => Datum::Double(float()?),
            Schema::String => Datum::String(value.as_str()?.to_owned()),
            Schema::Bytes => Datum::Bytes(bytes()?),
            Schema::Fixed(fixed) => Datum::Fixed(fixed.size, bytes().filter(|bytes| bytes.len() == fixed.size)?),
            Schema::Enum(schema) => {
                let (index, symbol) = (0..).zip(&schema.symbols).find(|(_, symbol)| value == *symbol)?;
                Datum::Enum(index, symbol.clone())
            }
            Schema::Decimal(schema) => {
                let unscaled = if self.in_default { bytes() } else { unscaled(value, schema) };
                Datum::Decimal(Decimal::new(unscaled?).ok()?)
            }
            _ => return None,
        })
    }
}

/// The bytes of a decimal, unless digits would be lost.
fn unscaled(value: &Value, schema: &DecimalSchema) -> Option<Vec<u8>> {
    let text = value.as_str().map(str::to_owned).or_else(|| Some(value.as_number()?.to_string()))?;
    let number: BigDecimal = Some(text).filter(|text| text.len().max(schema.scale) <= MAX_DIGITS)?.parse().ok()?;
    let may_be_rounded = value.is_f64() && number.digits() > f64::DIGITS.into();
    if may_be_rounded || number.fractional_digit_count().unsigned_abs() > MAX_DIGITS as u64 {
        return None;
    }
    let scaled = number.with_scale(schema.scale as i64);
    let fits = scaled == number && scaled.digits() <= schema.precision.get() as u64;
    fits.then(|| scaled.into_bigint_and_exponent().0.to_signed_bytes_be())
}

fn expected(schema: &Schema) -> String {
    match schema {
        Schema::Enum(schema) => format!("one of {}", schema.symbols.join(", ")),
        Schema::Fixed(fixed) => format!("{} bytes", fixed.size),
        Schema::Decimal(it) => format!("a decimal string with precision {} and scale {}", it.precision, it.scale),
        other => type_name(other),
    }
}
