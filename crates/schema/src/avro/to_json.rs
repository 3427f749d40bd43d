//! Converts a decoded Avro value to JSON.

use apache_avro::schema::NamesRef;
use apache_avro::types::Value as Datum;
use apache_avro::{Decimal, Schema};
use bigdecimal::BigDecimal;
use bigdecimal::num_bigint::BigInt;
use serde_json::{Map, Value};

use super::{MAX_DIGITS, definition, is_tagged, type_name};
use crate::{Result, SchemaError};

pub(super) fn convert(datum: Datum, schema: &Schema, names: &NamesRef<'_>) -> Result<Value> {
    let entry = |(name, datum): (String, Datum), schema: &Schema| Ok((name, convert(datum, schema, names)?));
    Ok(match (datum, definition(schema, names)) {
        (Datum::Null, _) => Value::Null,
        (Datum::Boolean(value), _) => value.into(),
        (Datum::Int(number), _) => number.into(),
        (Datum::Long(number), _) => number.into(),
        // Widening the number itself would turn 0.1 into 0.10000000149011612.
        (Datum::Float(number), _) => float(number.to_string().parse().expect("a printed float can be parsed")),
        (Datum::Double(number), _) => float(number),
        (Datum::String(text) | Datum::Enum(_, text), _) => text.into(),
        (Datum::Bytes(bytes) | Datum::Fixed(_, bytes), _) => Value::String(bytes.into_iter().map(char::from).collect()),
        (Datum::Decimal(unscaled), Schema::Decimal(schema)) => decimal(unscaled, schema.scale)?,
        (Datum::Array(items), Schema::Array(array)) => {
            Value::Array(items.into_iter().map(|item| convert(item, &array.items, names)).collect::<Result<_>>()?)
        }
        (Datum::Map(entries), Schema::Map(map)) => {
            let mut object: Map<_, _> = entries.into_iter().map(|it| entry(it, &map.types)).collect::<Result<_>>()?;
            object.sort_keys();
            object.into()
        }
        (Datum::Record(fields), Schema::Record(record)) => {
            let fields = fields.into_iter().zip(&record.fields).map(|(it, field)| entry(it, &field.schema));
            Value::Object(fields.collect::<Result<_>>()?)
        }
        (Datum::Union(index, datum), Schema::Union(union)) => {
            let branch = &union.variants()[index as usize];
            match convert(*datum, branch, names)? {
                value if value.is_null() || !is_tagged(union) => value,
                value => Value::from_iter([(type_name(branch), value)]),
            }
        }
        (_, schema) => return Err(SchemaError::Schema(format!("the type {} is not supported", type_name(schema)))),
    })
}

fn float(number: f64) -> Value {
    if number.is_finite() { number.into() } else { number.to_string().replace("inf", "Infinity").into() }
}

fn decimal(unscaled: Decimal, scale: usize) -> Result<Value> {
    let unscaled = BigInt::from(unscaled);
    if unscaled.bits() > 4 * MAX_DIGITS as u64 || scale > MAX_DIGITS {
        return Err(SchemaError::Record(format!("a decimal has more than {MAX_DIGITS} digits")));
    }
    Ok(BigDecimal::new(unscaled, scale as i64).to_plain_string().into())
}
