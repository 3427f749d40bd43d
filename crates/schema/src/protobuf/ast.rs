//! The syntax tree of one `.proto` file.

pub(super) const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

#[derive(Clone, Default)]
pub(super) struct File {
    pub(super) syntax: Option<Syntax>,
    pub(super) package: String,
    pub(super) imports: Vec<Import>,
    pub(super) options: Options,
    pub(super) types: Types,
    pub(super) services: Vec<Service>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Syntax {
    Proto2,
    Proto3,
    Editions,
}

#[derive(Clone)]
pub(super) struct Import {
    pub(super) path: String,
    pub(super) kind: ImportKind,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum ImportKind {
    Plain,
    Public,
    Weak,
}

/// The declarations that both a file and a message can contain.
#[derive(Clone, Default)]
pub(super) struct Types {
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    /// Each has the name of the message that it extends.
    pub(super) extends: Vec<Block>,
}

impl Types {
    /// Whether each message has the same indexes in `other`.
    pub(super) fn has_order_of(&self, other: &Self) -> bool {
        self.messages
            .iter()
            .zip(&other.messages)
            .all(|(own, other)| own.name == other.name && own.types.has_order_of(&other.types))
    }
}

#[derive(Clone, Default)]
pub(super) struct Message {
    pub(super) name: String,
    /// Whether this is the body of a group field in the same scope.
    pub(super) is_group: bool,
    pub(super) reserved: Vec<Ranges>,
    pub(super) options: Options,
    pub(super) fields: Vec<Field>,
    pub(super) oneofs: Vec<Block>,
    pub(super) extensions: Vec<Ranges>,
    pub(super) types: Types,
}

impl Message {
    /// Every field, with the index of its oneof.
    pub(super) fn all_fields(&self) -> impl Iterator<Item = (&Field, Option<usize>)> {
        let oneofs = self.oneofs.iter().enumerate();
        let members = oneofs.flat_map(|(index, oneof)| oneof.fields.iter().map(move |field| (field, Some(index))));
        self.fields.iter().map(|field| (field, None)).chain(members)
    }
}

/// A `oneof` or an `extend`.
#[derive(Clone, Default)]
pub(super) struct Block {
    pub(super) name: String,
    pub(super) options: Options,
    pub(super) fields: Vec<Field>,
}

#[derive(Clone, Default)]
pub(super) struct Field {
    pub(super) label: Option<Label>,
    pub(super) is_group: bool,
    /// The key type of a map, whose values have `type_name`.
    pub(super) key: Option<String>,
    pub(super) type_name: String,
    pub(super) name: String,
    pub(super) number: u32,
    /// Includes `default` and `json_name`.
    pub(super) options: Options,
}

impl Field {
    /// The stored text has `default` and `json_name` after the other options.
    pub(super) fn order_options(&mut self) {
        self.options.sort_by_key(|(name, _)| (name == "json_name", name == "default"));
    }
}

/// Numbered as in a descriptor.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Label {
    Optional = 1,
    Required = 2,
    Repeated = 3,
}

impl Label {
    pub(super) const ALL: [Self; 3] = [Self::Optional, Self::Required, Self::Repeated];

    pub(super) fn keyword(self) -> &'static str {
        match self {
            Self::Optional => "optional",
            Self::Required => "required",
            Self::Repeated => "repeated",
        }
    }
}

/// A `reserved` or `extensions` statement.
#[derive(Clone, Default)]
pub(super) struct Ranges {
    /// The first and the last number of each range.
    pub(super) numbers: Vec<(i32, i32)>,
    pub(super) names: Vec<String>,
    pub(super) options: Options,
}

impl Ranges {
    /// One statement for each range and name.
    pub(super) fn separate(numbers: Vec<(i32, i32)>, names: Vec<String>) -> Vec<Self> {
        let numbers = numbers.into_iter().map(|range| Self { numbers: vec![range], ..Self::default() });
        numbers.chain(names.into_iter().map(|name| Self { names: vec![name], ..Self::default() })).collect()
    }
}

#[derive(Clone, Default)]
pub(super) struct Enum {
    pub(super) name: String,
    pub(super) reserved: Vec<Ranges>,
    pub(super) options: Options,
    pub(super) values: Vec<EnumValue>,
}

#[derive(Clone)]
pub(super) struct EnumValue {
    pub(super) name: String,
    pub(super) number: i32,
    pub(super) options: Options,
}

#[derive(Clone, Default)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) options: Options,
    pub(super) methods: Vec<Method>,
}

#[derive(Clone)]
pub(super) struct Method {
    pub(super) name: String,
    pub(super) request: Argument,
    pub(super) response: Argument,
    pub(super) options: Options,
}

#[derive(Clone)]
pub(super) struct Argument {
    pub(super) is_stream: bool,
    pub(super) type_name: String,
}

/// Names such as `packed` or `(a.b).c`, with their values. Inside a value, an extension is named `[a.b]`.
pub(super) type Options = Vec<(String, Constant)>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Constant {
    /// An identifier or a number, as written.
    Word(String),
    Bytes(Vec<u8>),
    List(Vec<Constant>),
    Message(Options),
}

impl Constant {
    pub(super) fn as_str(&self) -> Option<&str> {
        match self {
            Self::Word(word) => Some(word),
            Self::Bytes(bytes) => str::from_utf8(bytes).ok(),
            Self::List(_) | Self::Message(_) => None,
        }
    }
}

pub(super) fn option<'o>(options: &'o Options, name: &str) -> Option<&'o Constant> {
    options.iter().rfind(|(key, _)| key == name).map(|(_, value)| value)
}

pub(super) fn text_option<'o>(options: &'o Options, name: &str) -> Option<&'o str> {
    option(options, name)?.as_str()
}

pub(super) fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// The default JSON name of a field.
pub(super) fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut result = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        result.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        result.extend(letters);
    }
    result
}
