//! Generates pairs of similar schemas. Most are valid.

use fastrand::Rng;
use milena_schema::Format;

const VALUES: &str = r"null true 1 -0 1.50 1e10 -1E-5 0.001 12345678.9 4294967296 9223372036854775807 'A' 'NaN' [] [1]
    {} {'z':[{'y':1,'x':2.0}],'a':1} '\u001f\u007f\/\b\n\\\u00e9😀'";
const BRANCH_VALUES: &str = "null null 1 1.50 4294967296 'A' 'NaN' [] [1]";

pub(crate) fn pair(format: Format, seed: u64) -> [String; 2] {
    [None, Some(Rng::with_seed(!seed))].map(|noise| {
        let mut generator = Generator { rng: Rng::with_seed(seed), noise, names: Vec::new() };
        let text = match format {
            Format::Avro => generator.avro_named("record", "", 3),
            Format::Json => format!("{{'$defs':{{'d':{}}},{}}}", generator.json(2), generator.json_keywords(3)),
            Format::Protobuf => generator.protobuf(),
        };
        text.replace('\'', "\"")
    })
}

struct Generator {
    rng: Rng,
    /// Changes a few of the choices.
    noise: Option<Rng>,
    /// The namespaces and names of the Avro types so far.
    names: Vec<(&'static str, String)>,
}

impl Generator {
    fn below(&mut self, count: usize) -> usize {
        let choice = self.rng.usize(..count);
        self.noise.as_mut().and_then(|noise| (noise.u8(..16) == 0).then(|| noise.usize(..count))).unwrap_or(choice)
    }

    fn pick(&mut self, words: &'static str) -> &'static str {
        let words: Vec<_> = words.split_whitespace().collect();
        words[self.below(words.len())]
    }

    /// Each item has its own random numbers, so that a changed choice does not shift the later ones.
    fn list(&mut self, max: usize, item: &dyn Fn(&mut Self, usize) -> String) -> Vec<String> {
        let count = 1 + self.below(max);
        let mut seeds = self.rng.fork();
        let resumed = self.rng.fork();
        let mut items = Vec::new();
        for index in 0..count {
            self.rng = seeds.fork();
            items.push(item(self, index));
        }
        self.rng = resumed;
        items
    }

    /// An attribute, once in `rarity` times.
    fn maybe(&mut self, rarity: usize, key: &str, values: &'static str) -> String {
        let value = self.pick(values);
        if self.below(rarity) == 0 { format!("'{key}': {value}, ") } else { String::new() }
    }

    fn avro_attributes(&mut self) -> String {
        [self.maybe(6, "z", VALUES), self.maybe(6, "doc", "'text' '' null"), self.maybe(6, "a", VALUES)].concat()
    }

    /// A type, and values for its default. Different `branch`es of a union get different unnamed types.
    fn avro(&mut self, namespace: &'static str, depth: usize, branch: Option<usize>) -> (String, &'static str) {
        let attributes = self.avro_attributes();
        let kind = self.pick(match branch {
            _ if depth == 0 => "int long float double string bytes boolean null name",
            Some(0) => "null null int record array",
            Some(1) => "long string record enum name",
            Some(_) => "double bytes record fixed map",
            None => "int long float double string bytes record enum fixed array map union union union name",
        });
        let defaults = match kind {
            "int" | "long" => "0 -7 2147483647",
            "float" | "double" => "1 0.10 1e10 'NaN' '-Infinity' '2.5'",
            "string" | "bytes" | "enum" | "fixed" => "'A' 'ab'",
            "array" => "[]",
            "map" => "{}",
            // Java throws if it tries an object as the default of a record that it has not finished parsing.
            "union" | "name" => BRANCH_VALUES,
            _ => VALUES,
        };
        let text = match kind {
            "record" | "enum" | "fixed" => self.avro_named(kind, namespace, depth - 1),
            "array" => format!("{{{attributes}'items':{},'type':'array'}}", self.avro(namespace, depth - 1, None).0),
            "map" => format!("{{{attributes}'type':'map','values':{}}}", self.avro(namespace, depth - 1, None).0),
            "union" => format!("[{}]", self.list(3, &|it, index| it.avro(namespace, depth, Some(index)).0).join(",")),
            "name" => {
                let index = self.below(self.names.len());
                let may_be_short = self.below(2) == 0;
                let (own, name) = &self.names[index];
                match *own {
                    // From within a namespace, Java 1.12 does not find an enclosing record that has none.
                    "" if !namespace.is_empty() => "'boolean'".to_owned(),
                    own if own.is_empty() || (may_be_short && own == namespace) => format!("'{name}'"),
                    own => format!("'{own}.{name}'"),
                }
            }
            _ if self.below(2) == 0 => format!("'{kind}'"),
            _ => {
                let types = "'date' 'uuid' 'decimal','precision':4,'scale':1 'decimal','precision':5,'scale':2";
                format!("{{{attributes}{}'type':'{kind}'}}", self.maybe(2, "logicalType", types))
            }
        };
        (text, defaults)
    }

    fn avro_named(&mut self, kind: &str, outer: &'static str, depth: usize) -> String {
        let number = self.rng.u16(..);
        let name = format!("{}{number}", self.pick("N N N É_"));
        let (namespace, naming) = match self.below(5) {
            0 => ("p", format!("'namespace':'p','name':'{name}'")),
            1 => ("p.q", format!("'namespace':'ignored','name':'p.q.{name}'")),
            2 => ("", format!("'namespace':'','name':'{name}'")),
            _ => (outer, format!("'name':'{name}'")),
        };
        self.names.push((namespace, name));
        let aliases = self.maybe(2, "aliases", "[] ['N#'] ['p.É_#','p.N#','N#']").replace('#', &number.to_string());
        let attributes = self.avro_attributes();
        let body = match kind {
            "fixed" => format!("'size':{}", self.below(3)),
            "enum" => self.maybe(3, "default", "'A'") + "'symbols':" + self.pick("['A'] ['B','A'] ['A','B','C']"),
            _ => format!("'fields':[{}]", self.list(4, &|it, index| it.avro_field(index, namespace, depth)).join(",")),
        };
        format!("{{{aliases}{attributes}{body},{naming},'type':'{kind}'}}")
    }

    fn avro_field(&mut self, index: usize, namespace: &'static str, depth: usize) -> String {
        let (name, aliases) = [("f", "['z','g#'] ['g0']"), ("g", "['f#'] []")][self.below(2)];
        let aliases = self.maybe(3, "aliases", aliases).replace('#', &index.to_string());
        let attributes = self.avro_attributes() + &self.maybe(6, "order", "'ascending' 'DESCENDING' 'ignore'");
        let (field_type, defaults) = self.avro(namespace, depth, None);
        let default = self.maybe(if [VALUES, BRANCH_VALUES].contains(&defaults) { 20 } else { 2 }, "default", defaults);
        format!("{{{attributes}{aliases}{default}'type':{field_type},'name':'{name}{index}'}}")
    }

    fn json(&mut self, depth: usize) -> String {
        if depth == 0 || self.below(4) == 0 {
            return self.pick("true false {} {'type':'integer'} {'$ref':'#'} {'$ref':'#/$defs/d'}").to_owned();
        }
        format!("{{{}}}", self.json_keywords(depth - 1))
    }

    fn json_keywords(&mut self, depth: usize) -> String {
        let keyword = |it: &mut Self, _| {
            let (keywords, value) = match it.below(9) {
                0 | 1 => ("type", it.pick("'object' 'array' 'number' 'string' ['null','integer']").to_owned()),
                2 => ("maximum exclusiveMinimum multipleOf", it.pick("0.10 3 1e2").to_owned()),
                3 => ("minLength maxItems minProperties", it.below(3).to_string()),
                4 => ("const default", it.pick(VALUES).to_owned()),
                5 => ("required enum", it.pick("['p0'] ['p1','p0']").to_owned()),
                6 => ("items additionalItems additionalProperties not if then", it.json(depth)),
                7 => ("oneOf anyOf allOf items", format!("[{}]", it.list(3, &|it, _| it.json(depth)).join(","))),
                _ => {
                    let entries = it.list(3, &|it, index| format!("'p{index}':{}", it.json(depth)));
                    ("properties properties patternProperties dependencies", format!("{{{}}}", entries.join(",")))
                }
            };
            format!("'{}': {value}", it.pick(keywords))
        };
        self.list(3, &keyword).join(",")
    }

    fn protobuf(&mut self) -> String {
        let syntax = self.pick("proto2 proto3");
        let messages = self.list(3, &|it, index| it.message(index, 2)).concat();
        format!(
            "syntax = '{syntax}'; package p; import 'google/protobuf/empty.proto'; option java_package = 'a\\n';
             enum E {{ A = 0; B = -1; }} {messages} service S {{ rpc Call(M0) returns (stream M0); }}"
        )
    }

    fn message(&mut self, index: usize, depth: usize) -> String {
        let member = |it: &mut Self, index: usize| {
            let number = 10 * it.below(3) + index + 1;
            let kind = it.pick("int32 sint64 string bytes double E M0 .p.M0 google.protobuf.Empty");
            let field =
                format!("f{index} = {number}{}", it.pick("; ; [deprecated=true]; [json_name='j',(a).b={c:1}];"));
            match it.below(7) {
                0 => format!("oneof o{index} {{ {kind} {field} }}"),
                1 => format!("map<string, {kind}> {field}"),
                2 => format!("reserved {number}, {number}00 to {number}09; /* unused */"),
                3 if depth > 0 => it.message(index, depth - 1),
                _ => format!("{} {kind} {field}", it.pick("optional repeated")),
            }
        };
        format!("message M{index} {{ {} }}", self.list(5, &member).join(" "))
    }
}
