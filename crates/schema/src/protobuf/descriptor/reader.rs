//! Reads a descriptor into a syntax tree.

use std::collections::HashMap;

use indexmap::IndexMap;

use super::{
    NAME, ReservedFields, TYPE_GROUP, TypeFields, enum_value, enumeration, field, file, message, method, oneof, option,
    range, service,
};
use crate::protobuf::ast::{
    Argument, Block, Constant, Enum, EnumValue, Field, File, Import, ImportKind, Label, MAX_FIELD_NUMBER, Message,
    Method, Options, Ranges, Service, Syntax, Types, is_identifier,
};
use crate::protobuf::model::Model;
use crate::protobuf::options::{self, Target};
use crate::protobuf::scalar::Scalar;
use crate::protobuf::wire::{self, Raw, WireType};
use crate::protobuf::{Budget, descend, invalid, text};
use crate::{Result, SchemaError};

/// Without the file's `model`, only the options that affect records are read.
pub(in crate::protobuf) fn read(bytes: &[u8], model: Option<&Model>, budget: &mut Budget) -> Result<File> {
    let mut reader = Reader { model, budget, syntax: Syntax::Proto2, depth: 0 };
    Node::parse(bytes).and_then(|node| reader.file(&node)).map_err(|error| match error {
        SchemaError::Record(cause) => invalid(format!("it is neither .proto text nor a descriptor in base64: {cause}")),
        other => other,
    })
}

/// The fields of one message of the descriptor.
struct Node<'b>(Vec<(u32, Raw<'b>)>);

impl<'b> Node<'b> {
    fn parse(mut bytes: &'b [u8]) -> Result<Self> {
        let mut fields = Vec::new();
        while !bytes.is_empty() {
            fields.push(wire::read_field(&mut bytes)?);
        }
        Ok(Self(fields))
    }

    fn all(&self, number: u32) -> impl Iterator<Item = Raw<'b>> {
        self.0.iter().filter(move |(found, _)| *found == number).map(|&(_, raw)| raw)
    }

    fn bytes(&self, number: u32) -> Option<&'b [u8]> {
        self.all(number).last().map(|raw| raw.bytes)
    }

    fn integer(&self, number: u32) -> Option<i32> {
        self.all(number).last().map(|raw| raw.bits as i32)
    }

    fn flag(&self, number: u32) -> bool {
        self.integer(number).is_some_and(|value| value != 0)
    }

    /// A name, which may be qualified. It is printed without quotes, so it must contain nothing else.
    fn name(&self, number: u32) -> Result<String> {
        let name = String::from_utf8_lossy(self.bytes(number).unwrap_or_default());
        if !name.strip_prefix('.').unwrap_or(&name).split('.').all(is_identifier) {
            return Err(invalid(format!("the descriptor has the invalid name {name:?}")));
        }
        Ok(name.into_owned())
    }

    fn range(&self, end_offset: i32) -> (i32, i32) {
        let last = self.integer(range::END).unwrap_or(0).saturating_sub(end_offset);
        (self.integer(range::START).unwrap_or(0), last)
    }
}

struct Reader<'r> {
    model: Option<&'r Model>,
    budget: &'r mut Budget,
    syntax: Syntax,
    depth: usize,
}

impl Reader<'_> {
    fn children<'b>(&mut self, node: &Node<'b>, number: u32) -> Result<Vec<Node<'b>>> {
        node.all(number).map(|raw| self.budget.add_element().and_then(|()| Node::parse(raw.bytes))).collect()
    }

    fn strings(&mut self, node: &Node<'_>, number: u32) -> Result<Vec<String>> {
        let string = |raw: Raw<'_>| String::from_utf8(raw.bytes.to_vec()).map_err(SchemaError::record);
        node.all(number).map(|raw| self.budget.add_element().and_then(|()| string(raw))).collect()
    }

    fn options(&mut self, node: &Node<'_>, number: u32, target: Target) -> Result<Options> {
        let Some(bytes) = node.bytes(number) else { return Ok(Vec::new()) };
        let (name, number) = match (self.model, target) {
            (Some(model), _) => return options::decode(model, target, bytes, self.depth, self.budget),
            (None, Target::Message) => ("map_entry", option::MAP_ENTRY),
            (None, Target::Field) => ("packed", option::PACKED),
            (None, _) => return Ok(Vec::new()),
        };
        let value = Node::parse(bytes)?.integer(number);
        Ok(Vec::from_iter(value.map(|value| (name.to_owned(), Constant::Word((value != 0).to_string())))))
    }

    fn file(&mut self, node: &Node<'_>) -> Result<File> {
        // A short word can be the base64 of fields that a descriptor does not have.
        let has = |number| node.bytes(number).is_some_and(|bytes| !bytes.is_empty());
        if ![NAME, file::SYNTAX, file::TYPES.messages, file::TYPES.enums].into_iter().any(has) {
            return Err(SchemaError::record("it declares nothing"));
        }
        self.syntax = match node.bytes(file::SYNTAX).unwrap_or_default() {
            b"" | b"proto2" => Syntax::Proto2,
            b"proto3" => Syntax::Proto3,
            _ => return Err(invalid("a descriptor must be proto2 or proto3; editions are not supported")),
        };
        Ok(File {
            syntax: Some(self.syntax),
            package: if has(file::PACKAGE) { node.name(file::PACKAGE)? } else { String::new() },
            imports: self.imports(node)?,
            options: self.options(node, file::OPTIONS, Target::File)?,
            types: self.types(node, &file::TYPES, Vec::new())?,
            services: self.children(node, file::SERVICE)?.iter().map(|it| self.service(it)).collect::<Result<_>>()?,
        })
    }

    fn imports(&mut self, node: &Node<'_>) -> Result<Vec<Import>> {
        let paths = self.strings(node, file::DEPENDENCY)?;
        let mut imports: Vec<_> = paths.into_iter().map(|path| Import { path, kind: ImportKind::Plain }).collect();
        for (number, kind) in [(file::PUBLIC_DEPENDENCY, ImportKind::Public), (file::WEAK_DEPENDENCY, ImportKind::Weak)]
        {
            let mut mark = |index: u64| {
                let marked = imports.get_mut(index as usize).map(|import| import.kind = kind);
                marked.ok_or_else(|| invalid(format!("the descriptor has no import {index}")))
            };
            for mut raw in node.all(number) {
                if raw.wire_type == WireType::Varint {
                    mark(raw.bits)?;
                }
                while !raw.bytes.is_empty() {
                    mark(wire::read_varint(&mut raw.bytes)?)?;
                }
            }
        }
        Ok(imports)
    }

    /// `fields` are those of the same scope, whose groups get their bodies here.
    fn types(&mut self, node: &Node<'_>, numbers: &TypeFields, fields: Vec<&Field>) -> Result<Types> {
        let mut types = Types::default();
        for child in self.children(node, numbers.messages)? {
            types.messages.push(self.message(&child)?);
        }
        for child in self.children(node, numbers.enums)? {
            types.enums.push(self.enumeration(&child)?);
        }
        let mut extends = IndexMap::<String, Vec<Field>>::new();
        for child in self.children(node, numbers.extensions)? {
            extends.entry(child.name(field::EXTENDEE)?).or_default().push(self.field(&child)?);
        }
        let mut bodies: HashMap<_, _> = types.messages.iter_mut().map(|it| (&it.name, &mut it.is_group)).collect();
        for group in extends.values().flatten().chain(fields).filter(|field| field.is_group) {
            let is_group = bodies.remove(&group.type_name);
            *is_group.ok_or_else(|| invalid(format!("the group {} has no body of its own", group.name)))? = true;
        }
        types.extends = extends.into_iter().map(|(name, fields)| Block { name, options: Vec::new(), fields }).collect();
        Ok(types)
    }

    fn message(&mut self, node: &Node<'_>) -> Result<Message> {
        self.depth = descend(self.depth)?;
        let mut message = self.members(node)?;
        message.types = self.types(node, &message::TYPES, message.all_fields().map(|(field, _)| field).collect())?;
        self.depth -= 1;
        Ok(message)
    }

    /// A message without its nested types.
    fn members(&mut self, node: &Node<'_>) -> Result<Message> {
        let mut message = Message {
            name: node.name(NAME)?,
            reserved: self.reserved(node, &message::RESERVED)?,
            options: self.options(node, message::OPTIONS, Target::Message)?,
            ..Message::default()
        };
        for child in self.children(node, message::ONEOF)? {
            let options = self.options(&child, oneof::OPTIONS, Target::Oneof)?;
            message.oneofs.push(Block { name: child.name(NAME)?, options, fields: Vec::new() });
        }
        for child in self.children(node, message::FIELD)? {
            let field = self.field(&child)?;
            // A compiler puts each `optional` field of proto3 into a oneof of its own.
            let index = child.integer(field::ONEOF_INDEX).filter(|_| !child.flag(field::PROTO3_OPTIONAL));
            match index.map(|index| message.oneofs.get_mut(index as usize)) {
                None => message.fields.push(field),
                Some(Some(oneof)) => oneof.fields.push(Field { label: None, ..field }),
                Some(None) => return Err(invalid(format!("the oneof of the field {} does not exist", field.name))),
            }
        }
        message.oneofs.retain(|oneof| !oneof.fields.is_empty());
        for child in self.children(node, message::EXTENSION_RANGE)? {
            let options = self.options(&child, range::OPTIONS, Target::ExtensionRange)?;
            message.extensions.push(Ranges { numbers: vec![child.range(1)], names: Vec::new(), options });
        }
        Ok(message)
    }

    fn field(&mut self, node: &Node<'_>) -> Result<Field> {
        let name = node.name(NAME)?;
        let number = node.integer(field::NUMBER).filter(|number| (1..=MAX_FIELD_NUMBER).contains(number));
        let number = number.ok_or_else(|| invalid(format!("the field {name} has an invalid number")))?.unsigned_abs();
        let scalar = node.integer(field::TYPE).and_then(Scalar::from_number);
        let is_group = node.integer(field::TYPE) == Some(TYPE_GROUP);
        let type_name = match scalar {
            Some(scalar) => scalar.keyword().to_owned(),
            None if is_group => node.name(field::TYPE_NAME)?.rsplit('.').next().unwrap_or_default().to_owned(),
            None => node.name(field::TYPE_NAME)?,
        };
        let label = Label::ALL.into_iter().find(|&label| node.integer(field::LABEL) == Some(label as i32));
        let label = label.unwrap_or(Label::Optional);
        let is_written = label != Label::Optional || self.syntax == Syntax::Proto2 || node.flag(field::PROTO3_OPTIONAL);
        let mut options = self.options(node, field::OPTIONS, Target::Field)?;
        if let Some(text) = node.bytes(field::DEFAULT) {
            let value =
                default(scalar, text).ok_or_else(|| invalid(format!("the field {name} has an invalid default")))?;
            options.push(("default".to_owned(), value));
        }
        options
            .extend(node.bytes(field::JSON_NAME).map(|name| ("json_name".to_owned(), Constant::Bytes(name.to_vec()))));
        Ok(Field { label: is_written.then_some(label), is_group, key: None, type_name, name, number, options })
    }

    fn reserved(&mut self, node: &Node<'_>, numbers: &ReservedFields) -> Result<Vec<Ranges>> {
        let ranges = self.children(node, numbers.ranges)?.iter().map(|it| it.range(numbers.end_offset)).collect();
        Ok(Ranges::separate(ranges, self.strings(node, numbers.names)?))
    }

    fn enumeration(&mut self, node: &Node<'_>) -> Result<Enum> {
        let mut values = Vec::new();
        for child in self.children(node, enumeration::VALUE)? {
            values.push(EnumValue {
                name: child.name(NAME)?,
                number: child.integer(enum_value::NUMBER).unwrap_or(0),
                options: self.options(&child, enum_value::OPTIONS, Target::EnumValue)?,
            });
        }
        Ok(Enum {
            name: node.name(NAME)?,
            reserved: self.reserved(node, &enumeration::RESERVED)?,
            options: self.options(node, enumeration::OPTIONS, Target::Enum)?,
            values,
        })
    }

    fn service(&mut self, node: &Node<'_>) -> Result<Service> {
        let mut methods = Vec::new();
        for child in self.children(node, service::METHOD)? {
            let argument =
                |name, flag| child.name(name).map(|type_name| Argument { is_stream: child.flag(flag), type_name });
            methods.push(Method {
                name: child.name(NAME)?,
                request: argument(method::INPUT, method::CLIENT_STREAMING)?,
                response: argument(method::OUTPUT, method::SERVER_STREAMING)?,
                options: self.options(&child, method::OPTIONS, Target::Method)?,
            });
        }
        Ok(Service { name: node.name(NAME)?, options: self.options(node, service::OPTIONS, Target::Service)?, methods })
    }
}

fn default(scalar: Option<Scalar>, text: &[u8]) -> Option<Constant> {
    match scalar {
        Some(Scalar::String) => Some(Constant::Bytes(text.to_vec())),
        Some(Scalar::Bytes) => text::unescape(text).map(Constant::Bytes),
        _ => {
            let word = str::from_utf8(text).ok()?;
            (is_identifier(word) || word.parse::<f64>().is_ok()).then(|| Constant::Word(word.to_owned()))
        }
    }
}
