//! Reads Avro's binary encoding, and writes JSON text.

use serde_json::Value;

use super::logical::{Logical, MAX_DIGITS};
use super::model::{Kind, TypeId};
use super::{Avro, read_bytes, read_long};
use crate::limits::MAX_NESTING;
use crate::{LogicalTypes, Result, SchemaError};

/// Maximum number of values, beside four for each byte. Nulls and empty records take no bytes.
const MAX_EMPTY_VALUES: usize = 100_000;

impl Avro {
    /// `is_framed` is whether the record has a schema id.
    pub(crate) fn decode(
        &self,
        bytes: &[u8],
        max_bytes: usize,
        is_framed: bool,
        logical_types: LogicalTypes,
    ) -> Result<String> {
        let json = self.read(bytes, max_bytes, is_framed, Some(logical_types))?;
        Ok(String::from_utf8(json).expect("JSON is UTF-8"))
    }

    /// Checks the payload of a record with a schema id, without allocating.
    pub(crate) fn check(&self, bytes: &[u8]) -> Result<()> {
        self.read(bytes, usize::MAX, true, None).map(drop)
    }

    fn read(&self, bytes: &[u8], max_bytes: usize, is_framed: bool, style: Option<LogicalTypes>) -> Result<Vec<u8>> {
        let values_left = MAX_EMPTY_VALUES + 4 * bytes.len();
        let mut reader =
            Reader { avro: self, rest: bytes, style, json: Vec::new(), max_bytes, values_left, field: None };
        if is_framed && self.is_bytes() {
            return reader.write_bytes(bytes, self.schema.root).map(|()| reader.json);
        }
        reader.value(self.schema.root, 0)?;
        match reader.rest.len() {
            0 => Ok(reader.json),
            count => Err(SchemaError::Record(format!("{count} bytes follow the value"))),
        }
    }
}

struct Reader<'a> {
    avro: &'a Avro,
    rest: &'a [u8],
    /// `None` if no JSON is written.
    style: Option<LogicalTypes>,
    json: Vec<u8>,
    max_bytes: usize,
    values_left: usize,
    /// The innermost field, for errors.
    field: Option<&'a str>,
}

impl<'a> Reader<'a> {
    fn error(&self, cause: &str) -> SchemaError {
        SchemaError::Record(self.field.map_or_else(|| cause.to_owned(), |field| format!("field {field}: {cause}")))
    }

    fn truncated(&self) -> SchemaError {
        self.error("the record ends too early")
    }

    fn long(&mut self) -> Result<i64> {
        read_long(&mut self.rest).ok_or_else(|| self.error("a number is missing or too long"))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.rest.split_off(..N).and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| self.truncated())
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        read_bytes(&mut self.rest).ok_or_else(|| self.error("a length exceeds the size of the record"))
    }

    /// Reads the index of a branch or a symbol.
    fn index(&mut self, count: usize, name: &str) -> Result<usize> {
        let index = self.long()?;
        let valid = usize::try_from(index).ok().filter(|index| *index < count);
        valid.ok_or_else(|| self.error(&format!("the schema has no {name} {index}")))
    }

    fn value(&mut self, id: TypeId, depth: usize) -> Result<()> {
        self.spend(depth)?;
        let avro = self.avro;
        match &avro.schema[id].kind {
            Kind::Null => self.write("null"),
            Kind::Boolean => match self.array()? {
                [0] => self.write("false"),
                [1] => self.write("true"),
                _ => return Err(self.error("a boolean is neither 0 nor 1")),
            },
            Kind::Int | Kind::Long => self.integer(id)?,
            Kind::Float => {
                let number = f32::from_le_bytes(self.array()?);
                if self.style.is_some() {
                    // Widening the number itself would turn 0.1 into 0.10000000149011612.
                    self.write_float(number.to_string().parse().expect("a printed float can be parsed"));
                }
            }
            Kind::Double => self.array().map(|bytes| self.write_float(f64::from_le_bytes(bytes)))?,
            Kind::String => self.string()?,
            Kind::Bytes => self.bytes().and_then(|bytes| self.write_bytes(bytes, id))?,
            Kind::Fixed(size) => {
                let bytes = self.rest.split_off(..*size).ok_or_else(|| self.truncated())?;
                self.write_bytes(bytes, id)?;
            }
            Kind::Enum { symbols, .. } => {
                let index = self.index(symbols.len(), "enum symbol")?;
                self.write_string(&symbols[index]);
            }
            Kind::Array(items) => self.blocks(*items, false, depth + 1)?,
            Kind::Map(values) => self.blocks(*values, true, depth + 1)?,
            Kind::Union(branches) => self.union(branches, depth)?,
            Kind::Record(fields) => {
                let outer = self.field;
                self.write("{");
                for (index, (name, field)) in fields.iter().enumerate() {
                    self.write(if index == 0 { "" } else { "," });
                    self.write_string(name);
                    self.write(":");
                    self.field = Some(name);
                    self.value(field.type_id, depth + 1)?;
                }
                self.write("}");
                self.field = outer;
            }
        }
        Ok(())
    }

    /// Counts a value against the limits.
    fn spend(&mut self, depth: usize) -> Result<()> {
        if depth > MAX_NESTING {
            return Err(self.error(&format!("nested deeper than {MAX_NESTING} levels")));
        }
        if self.json.len() > self.max_bytes {
            return Err(self.error(&format!("larger than {} MiB when decoded", self.max_bytes >> 20)));
        }
        let left = self.values_left.checked_sub(1);
        self.values_left = left.ok_or_else(|| self.error("too many values for the size of the record"))?;
        Ok(())
    }

    fn integer(&mut self, id: TypeId) -> Result<()> {
        let number = self.long()?;
        if matches!(self.avro.schema[id].kind, Kind::Int) && i32::try_from(number).is_err() {
            return Err(self.error("an int has more than 32 bits"));
        }
        match self.readable(id).and_then(|logical| logical.format_integer(number)) {
            Some(text) => self.write_string(&text),
            None => self.write_value(&number.into()),
        }
        Ok(())
    }

    fn string(&mut self) -> Result<()> {
        let text = str::from_utf8(self.bytes()?).map_err(|_| self.error("a string is not UTF-8"))?;
        self.write_string(text);
        Ok(())
    }

    fn blocks(&mut self, items: TypeId, is_map: bool, depth: usize) -> Result<()> {
        let mut separator = "";
        self.write(if is_map { "{" } else { "[" });
        while let count @ (..=-1 | 1..) = self.long()? {
            if count < 0 {
                // The size of the block in bytes.
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                self.write(std::mem::replace(&mut separator, ","));
                if is_map {
                    self.string()?;
                    self.write(":");
                }
                self.value(items, depth)?;
            }
        }
        self.write(if is_map { "}" } else { "]" });
        Ok(())
    }

    fn union(&mut self, branches: &[TypeId], depth: usize) -> Result<()> {
        let branch = branches[self.index(branches.len(), "union branch")?];
        if self.avro.is_null(branch) || !self.avro.is_tagged(branches) {
            return self.value(branch, depth);
        }
        self.write("{");
        self.write_string(self.avro.tag(branch));
        self.write(":");
        self.value(branch, depth + 1)?;
        self.write("}");
        Ok(())
    }

    fn readable(&self, id: TypeId) -> Option<Logical> {
        self.avro.logical_types[id.0].filter(|_| self.style == Some(LogicalTypes::Readable))
    }

    fn write_bytes(&mut self, bytes: &[u8], id: TypeId) -> Result<()> {
        let text = match self.avro.logical_types[id.0] {
            _ if self.style.is_none() => return Ok(()),
            Some(decimal @ Logical::Decimal { .. }) => decimal
                .format_bytes(bytes)
                .ok_or_else(|| self.error(&format!("a decimal has more than {MAX_DIGITS} digits")))?,
            _ => {
                let readable = self.readable(id).and_then(|logical| logical.format_bytes(bytes));
                readable.unwrap_or_else(|| bytes.iter().copied().map(char::from).collect())
            }
        };
        self.write_string(&text);
        Ok(())
    }

    fn write_float(&mut self, number: f64) {
        match number {
            f64::INFINITY => self.write_string("Infinity"),
            f64::NEG_INFINITY => self.write_string("-Infinity"),
            _ if number.is_nan() => self.write_string("NaN"),
            _ => self.write_value(&number.into()),
        }
    }

    fn write_value(&mut self, value: &Value) {
        if self.style.is_some() {
            serde_json::to_writer(&mut self.json, value).expect("a Vec grows as needed");
        }
    }

    fn write_string(&mut self, text: &str) {
        if self.style.is_some() {
            serde_json::to_writer(&mut self.json, text).expect("a Vec grows as needed");
        }
    }

    fn write(&mut self, json: &str) {
        if self.style.is_some() {
            self.json.extend_from_slice(json.as_bytes());
        }
    }
}
