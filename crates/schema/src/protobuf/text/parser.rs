//! Parses text into a syntax tree. Names and labels are checked when the tree is linked.

use std::ops::RangeInclusive;

use super::lexer::Lexer;
use crate::Result;
use crate::protobuf::ast::{
    Argument, Block, Constant, Enum, EnumValue, Field, File, Import, ImportKind, Label, MAX_FIELD_NUMBER, Message,
    Method, Options, Ranges, Service, Syntax, Types, is_identifier,
};
use crate::protobuf::{Budget, descend};

const FIELD_NUMBERS: RangeInclusive<i32> = 1..=MAX_FIELD_NUMBER;
const ENUM_NUMBERS: RangeInclusive<i32> = i32::MIN..=i32::MAX;

pub(in crate::protobuf) fn parse(text: &str, budget: &mut Budget) -> Result<File> {
    Parser { lexer: Lexer::new(text), budget, depth: 0, syntax: None }.file()
}

struct Parser<'p> {
    lexer: Lexer<'p>,
    budget: &'p mut Budget,
    depth: usize,
    syntax: Option<Syntax>,
}

impl Parser<'_> {
    fn file(&mut self) -> Result<File> {
        if !self.has_statement("")? {
            return Err(self.lexer.expected("a declaration"));
        }
        self.syntax = self.syntax()?;
        let mut file = File { syntax: self.syntax, ..File::default() };
        while self.has_statement("")? {
            if file.package.is_empty() && self.lexer.eat("package") {
                file.package = self.lexer.word("a package name")?;
                self.lexer.expect(";")?;
            } else if self.lexer.eat("import") {
                file.imports.push(self.import()?);
            } else if self.lexer.eat("service") {
                file.services.push(self.service()?);
            } else if !self.option_statement(&mut file.options)? && !self.declaration(&mut file.types)? {
                return Err(self.lexer.expected("'message', 'enum', 'import', 'option', 'extend' or 'service'"));
            }
        }
        Ok(file)
    }

    /// Whether a statement follows. Otherwise `end` is consumed.
    fn has_statement(&mut self, end: &str) -> Result<bool> {
        while self.lexer.eat(";") {}
        if self.lexer.token == end || self.lexer.token.is_empty() {
            return self.lexer.expect(end).map(|()| false);
        }
        self.budget.add_element().map(|()| true)
    }

    fn syntax(&mut self) -> Result<Option<Syntax>> {
        if !matches!(self.lexer.token, "syntax" | "edition") {
            return Ok(None);
        }
        let keyword = self.lexer.advance();
        self.lexer.expect("=")?;
        let start = self.lexer;
        let syntax = match (keyword, self.lexer.string()?.as_str()) {
            ("syntax", "proto2") => Syntax::Proto2,
            ("syntax", "proto3") => Syntax::Proto3,
            ("edition", "2023" | "2024") => Syntax::Editions,
            ("edition", _) => return Err(start.expected("the edition 2023 or 2024")),
            _ => return Err(start.expected("proto2 or proto3")),
        };
        self.lexer.expect(";").map(|()| Some(syntax))
    }

    fn has_editions(&self) -> bool {
        self.syntax == Some(Syntax::Editions)
    }

    fn import(&mut self) -> Result<Import> {
        let kind = if self.lexer.eat("public") {
            ImportKind::Public
        } else if self.lexer.eat("weak") || self.has_editions() && self.lexer.eat("option") {
            ImportKind::Weak
        } else {
            ImportKind::Plain
        };
        let path = self.lexer.string()?;
        self.lexer.expect(";").map(|()| Import { path, kind })
    }

    /// Parses a message, an enum or an `extend`, if one follows.
    fn declaration(&mut self, types: &mut Types) -> Result<bool> {
        let has_visibility = self.has_editions() && matches!(self.lexer.token, "export" | "local");
        if has_visibility && matches!(self.lexer.second(), "message" | "enum") {
            self.lexer.advance();
        }
        if self.lexer.eat("message") {
            let name = self.lexer.word("a message name")?;
            types.messages.push(self.message(name, false)?);
        } else if self.lexer.eat("enum") {
            types.enums.push(self.enumeration()?);
        } else if self.lexer.eat("extend") {
            let extend = self.block(types, false)?;
            types.extends.push(extend);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn message(&mut self, name: String, is_group: bool) -> Result<Message> {
        let mut message = Message { name, is_group, ..Message::default() };
        self.depth = descend(self.depth)?;
        self.lexer.expect("{")?;
        while self.has_statement("}")? {
            if self.lexer.eat("reserved") {
                message.reserved.push(self.ranges(FIELD_NUMBERS, true)?);
            } else if self.lexer.eat("extensions") {
                message.extensions.push(self.ranges(FIELD_NUMBERS, false)?);
            } else if self.lexer.eat("oneof") {
                message.oneofs.push(self.block(&mut message.types, true)?);
            } else if !self.option_statement(&mut message.options)? && !self.declaration(&mut message.types)? {
                message.fields.push(self.field(&mut message.types)?);
            }
        }
        self.depth -= 1;
        Ok(message)
    }

    fn block(&mut self, types: &mut Types, is_oneof: bool) -> Result<Block> {
        let mut block = Block { name: self.lexer.word("a name")?, ..Block::default() };
        self.lexer.expect("{")?;
        while self.has_statement("}")? {
            if self.at_map() {
                return Err(self.lexer.expected("a field that is not a map"));
            }
            if is_oneof && Label::ALL.iter().any(|label| self.lexer.token == label.keyword()) {
                return Err(self.lexer.expected("a field without a label in a oneof"));
            }
            if !is_oneof || !self.option_statement(&mut block.options)? {
                block.fields.push(self.field(types)?);
            }
        }
        Ok(block)
    }

    fn at_map(&self) -> bool {
        self.lexer.token == "map" && self.lexer.second() == "<"
    }

    /// The body of a group is added to `types`.
    fn field(&mut self, types: &mut Types) -> Result<Field> {
        let mut field = Field::default();
        if self.at_map() {
            self.lexer.advance();
            self.lexer.expect("<")?;
            field.key = Some(self.lexer.word("a key type")?);
            self.lexer.expect(",")?;
            field.type_name = self.lexer.word("a value type")?;
            self.lexer.expect(">")?;
        } else {
            field.label = Label::ALL.into_iter().find(|label| self.lexer.eat(label.keyword()));
            field.type_name = self.lexer.word("a field type")?;
        }
        field.name = self.lexer.word("a field name")?;
        self.lexer.expect("=")?;
        field.number = self.lexer.integer(FIELD_NUMBERS)?.unsigned_abs();
        field.options = self.option_list()?;
        field.order_options();
        field.is_group = field.type_name == "group" && field.key.is_none() && self.lexer.token == "{";
        if field.is_group {
            field.type_name.clone_from(&field.name);
            field.name.make_ascii_lowercase();
            types.messages.push(self.message(field.type_name.clone(), true)?);
        } else {
            self.lexer.expect(";")?;
        }
        Ok(field)
    }

    fn ranges(&mut self, valid: RangeInclusive<i32>, is_reserved: bool) -> Result<Ranges> {
        let mut ranges = Ranges::default();
        let max = *valid.end();
        loop {
            if is_reserved && self.lexer.at_string() {
                ranges.names.push(self.lexer.string()?);
            } else if self.has_editions() && is_identifier(self.lexer.token) {
                ranges.names.push(self.lexer.word("a name")?);
            } else {
                let first = self.lexer.integer(valid.clone())?;
                let mut last = first;
                if self.lexer.eat("to") {
                    last = if self.lexer.eat("max") { max } else { self.lexer.integer(first..=max)? };
                }
                ranges.numbers.push((first, last));
            }
            if !self.lexer.eat(",") {
                break;
            }
            self.budget.add_element()?;
        }
        if !is_reserved {
            ranges.options = self.option_list()?;
        }
        self.lexer.expect(";").map(|()| ranges)
    }

    fn enumeration(&mut self) -> Result<Enum> {
        let mut enumeration = Enum { name: self.lexer.word("an enum name")?, ..Enum::default() };
        self.lexer.expect("{")?;
        while self.has_statement("}")? {
            let is_value = self.lexer.second() == "=";
            if !is_value && self.lexer.eat("reserved") {
                enumeration.reserved.push(self.ranges(ENUM_NUMBERS, true)?);
            } else if is_value || !self.option_statement(&mut enumeration.options)? {
                let name = self.lexer.word("an enum value")?;
                self.lexer.expect("=")?;
                let number = self.lexer.integer(ENUM_NUMBERS)?;
                enumeration.values.push(EnumValue { name, number, options: self.option_list()? });
                self.lexer.expect(";")?;
            }
        }
        Ok(enumeration)
    }

    fn service(&mut self) -> Result<Service> {
        let mut service = Service { name: self.lexer.word("a service name")?, ..Service::default() };
        self.lexer.expect("{")?;
        while self.has_statement("}")? {
            if !self.option_statement(&mut service.options)? {
                service.methods.push(self.method()?);
            }
        }
        Ok(service)
    }

    fn method(&mut self) -> Result<Method> {
        self.lexer.expect("rpc")?;
        let name = self.lexer.word("a method name")?;
        let request = self.argument()?;
        self.lexer.expect("returns")?;
        let mut method = Method { name, request, response: self.argument()?, options: Vec::new() };
        if !self.lexer.eat("{") {
            return self.lexer.expect(";").map(|()| method);
        }
        while self.has_statement("}")? {
            if !self.option_statement(&mut method.options)? {
                return Err(self.lexer.expected("'option'"));
            }
        }
        Ok(method)
    }

    fn argument(&mut self) -> Result<Argument> {
        self.lexer.expect("(")?;
        let is_stream = self.lexer.second() != ")" && self.lexer.eat("stream");
        let type_name = self.lexer.word("a message type")?;
        self.lexer.expect(")").map(|()| Argument { is_stream, type_name })
    }

    /// Parses an `option` statement, if one follows.
    fn option_statement(&mut self, options: &mut Options) -> Result<bool> {
        if !self.lexer.eat("option") {
            return Ok(false);
        }
        options.push(self.option()?);
        self.lexer.expect(";").map(|()| true)
    }

    fn option_list(&mut self) -> Result<Options> {
        let mut options = Vec::new();
        if self.lexer.eat("[") {
            while !self.lexer.eat("]") {
                options.push(self.option()?);
                self.list_separator()?;
            }
        }
        Ok(options)
    }

    fn list_separator(&mut self) -> Result<()> {
        if self.lexer.token == "]" || self.lexer.eat(",") { Ok(()) } else { Err(self.lexer.expected("',' or ']'")) }
    }

    fn option(&mut self) -> Result<(String, Constant)> {
        let mut name = String::new();
        while name.is_empty() || name.ends_with('.') || self.lexer.token.starts_with('.') {
            if self.lexer.eat("(") {
                name.extend(["(", &self.lexer.word("an option name")?, ")"]);
                self.lexer.expect(")")?;
            } else if self.lexer.token.ends_with('.') {
                name.push_str(self.lexer.advance());
            } else {
                name.push_str(&self.lexer.word("an option name")?);
            }
        }
        self.budget.add_name(&name)?;
        self.lexer.expect("=")?;
        Ok((name, self.constant(self.depth)?))
    }

    /// A value in Protobuf's text format.
    fn constant(&mut self, depth: usize) -> Result<Constant> {
        self.budget.add_element()?;
        if self.lexer.at_string() {
            return self.lexer.bytes().map(Constant::Bytes);
        }
        if self.lexer.eat("[") {
            let mut items = Vec::new();
            while !self.lexer.eat("]") {
                items.push(self.constant(descend(depth)?)?);
                self.list_separator()?;
            }
            return Ok(Constant::List(items));
        }
        let Some((_, end)) = [("{", "}"), ("<", ">")].into_iter().find(|(start, _)| self.lexer.eat(start)) else {
            return self.lexer.word("a value").map(Constant::Word);
        };
        let mut members = Vec::new();
        while !self.lexer.eat(end) {
            let name = self.member_name()?;
            self.lexer.eat(":");
            members.push((name, self.constant(descend(depth)?)?));
            if !self.lexer.eat(",") {
                self.lexer.eat(";");
            }
        }
        Ok(Constant::Message(members))
    }

    /// A field name, or in brackets an extension or the type URL of an `Any`.
    fn member_name(&mut self) -> Result<String> {
        if !self.lexer.eat("[") {
            return self.lexer.word("a field name");
        }
        let mut name = self.lexer.word("an extension name")?;
        if self.lexer.eat("/") {
            name.extend(["/", &self.lexer.word("a message type")?]);
        }
        self.lexer.expect("]").map(|()| format!("[{name}]"))
    }
}
