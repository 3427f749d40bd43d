//! Avro records as JSON. This follows Avro's JSON encoding, except that an optional value is not wrapped in its type's name,
//! and a decimal is its number in a string.

mod from_json;
mod to_json;

use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{NamesRef, ResolvedSchema, UnionSchema};
use apache_avro::writer::datum::GenericDatumWriter;
use serde_json::{Value, json};

use crate::source::Source;
use crate::{MAX_DECODED_BYTES, MAX_DEPTH, Result, SchemaError};

/// The attribute that holds a field's default. The parser would reject an invalid `default`, which registries accept.
const DEFAULT: &str = "milena.default";
/// Maximum digits and scale of a decimal, whose conversion takes quadratic time.
const MAX_DIGITS: usize = 1000;

/// A record with a field for each reference and a last one for the schema, so that all share their named types.
pub(crate) struct Avro(Schema);

impl Avro {
    pub(crate) fn compile(source: &Source) -> Result<Self> {
        // The library keeps its limits for the whole process.
        apache_avro::util::max_allocation_bytes(MAX_DECODED_BYTES);
        apache_avro::util::max_decode_recursion_depth(MAX_DEPTH);
        let mut fields = Vec::new();
        for text in source.references.iter().map(|(_, text)| text).chain([&source.text]) {
            let mut schema = serde_json::from_str(text).map_err(SchemaError::schema)?;
            simplify(&mut schema);
            fields.push(json!({ "name": format!("f{}", fields.len()), "type": schema }));
        }
        let all = json!({ "type": "record", "name": "_SchemaWithReferences", "fields": fields });
        let avro = Self(Schema::parse_str(&all.to_string()).map_err(SchemaError::schema)?);
        avro.resolve()?;
        Ok(avro)
    }

    fn resolve(&self) -> Result<(&Schema, ResolvedSchema<'_>)> {
        let Schema::Record(all) = &self.0 else { unreachable!("it was parsed from a record") };
        let field = all.fields.last().expect("the schema is the last field");
        Ok((&field.schema, ResolvedSchema::new(&self.0).map_err(SchemaError::schema)?))
    }

    pub(crate) fn decode(&self, mut bytes: &[u8]) -> Result<Value> {
        let (schema, resolved) = self.resolve()?;
        let names = resolved.get_names().clone();
        let reader = GenericDatumReader::builder(schema).resolved_writer_schemata(resolved).build();
        let datum = reader.and_then(|reader| reader.read_value(&mut bytes)).map_err(SchemaError::record)?;
        if !bytes.is_empty() {
            return Err(SchemaError::Record(format!("{} bytes follow the value", bytes.len())));
        }
        to_json::convert(datum, schema, &names)
    }

    pub(crate) fn encode(&self, value: &Value, record: &mut Vec<u8>) -> Result<()> {
        let (schema, resolved) = self.resolve()?;
        let datum = from_json::convert(value, schema, resolved.get_names())?;
        let writer = GenericDatumWriter::builder(schema).resolved_schemata(resolved).validate(false).build();
        writer.and_then(|writer| writer.write_value_ref(record, &datum)).map(drop).map_err(SchemaError::record)
    }
}

/// Moves defaults to [`DEFAULT`], and replaces logical types other than decimals with their underlying types.
fn simplify(schema: &mut Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(simplify),
        Value::Object(attributes) => {
            attributes.retain(|name, value| name != "logicalType" || *value == "decimal");
            if let Some(default) = attributes.remove("default") {
                attributes.insert(DEFAULT.to_owned(), default);
            }
            for name in ["type", "fields", "items", "values"] {
                attributes.get_mut(name).into_iter().for_each(simplify);
            }
        }
        _ => {}
    }
}

fn definition<'s>(schema: &'s Schema, names: &NamesRef<'s>) -> &'s Schema {
    match schema {
        Schema::Ref { name } => names.get(name).copied().unwrap_or(schema),
        _ => schema,
    }
}

/// Whether a value of the union needs the name of its type to be unambiguous.
fn is_tagged(union: &UnionSchema) -> bool {
    union.variants().len() - usize::from(union.is_nullable()) > 1
}

fn type_name(schema: &Schema) -> String {
    schema.name().map_or_else(|| schema.to_string().to_lowercase(), |name| name.fullname(None))
}
