//! `sasl.kerberos.principal.to.local.rules`: from a principal to a user name.

use regex_lite::{Captures, Regex};

use super::Name;
use crate::properties::{Properties, SecurityError};
use crate::tls::mapping::{expand, letter_case};

pub(super) const SETTING: &str = "sasl.kerberos.principal.to.local.rules";
const SEPARATORS: [char; 2] = ['/', '@'];

pub(super) struct Rules(Vec<Rule>);

enum Rule {
    /// With the default realm.
    Default(Option<String>),
    Rewrite(Box<Rewrite>),
}

struct Rewrite {
    components: usize,
    /// The text before the first `$n`.
    prefix: String,
    /// Each `n` with the text after it. 0 is the realm.
    references: Vec<(usize, String)>,
    filter: Option<Regex>,
    pattern: Option<Regex>,
    replacement: String,
    /// 0 replaces all matches.
    limit: usize,
    case: fn(&str) -> String,
}

impl Rules {
    pub(super) fn new(properties: &Properties, default_realm: Option<&str>) -> Result<Self, SecurityError> {
        const EXPECTED: &str = "expected DEFAULT or RULE:[n:format](pattern)s/pattern/replacement/[g][/L|/U]";
        let texts = if properties.raw(SETTING).is_some() { properties.list(SETTING) } else { vec!["DEFAULT"] };
        let parse = |text| match Rewrite::parse(text) {
            Some(rewrite) => Ok(Rule::Rewrite(rewrite.into())),
            None if text == "DEFAULT" => Ok(Rule::Default(default_realm.map(str::to_owned))),
            None => Err(properties.error(SETTING, format!("{EXPECTED} at {text:?}"))),
        };
        texts.into_iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// The result of the first rule that applies. As in Kafka, it must have neither `/` nor `@`.
    pub(super) fn apply(&self, name: &Name) -> Option<String> {
        let parts: Vec<_> = [&name.realm].into_iter().chain(&name.components).map(String::as_str).collect();
        // A separator within a component could pass for another realm.
        if !matches!(name.components.len(), 1 | 2) || parts.iter().any(|part| part.contains(SEPARATORS)) {
            return None;
        }
        let user = self.0.iter().find_map(|rule| match rule {
            Rule::Default(realm) => (realm.as_ref() == Some(&name.realm)).then(|| parts[1].to_owned()),
            Rule::Rewrite(rewrite) => rewrite.apply(&parts),
        });
        user.filter(|user| !user.is_empty() && !user.contains(SEPARATORS))
    }
}

impl Rewrite {
    fn parse(text: &str) -> Option<Self> {
        let syntax = r"^RULE:\[(\d+):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU]?)$";
        let rule = Regex::new(syntax).expect("the pattern is valid").captures(text)?;
        let group = |index| rule.get(index).map(|it| it.as_str());
        let (components, mut format) = (rule[1].parse().ok()?, rule[2].split('$'));
        let reference = |text: &str| {
            let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
            Some((digits.parse::<usize>().ok().filter(|index| *index <= components)?, rest.to_owned()))
        };
        Some(Self {
            components,
            prefix: format.next()?.to_owned(),
            references: format.map(reference).collect::<Option<_>>()?,
            filter: group(3).map(|filter| Regex::new(&format!(r"\A(?:{filter})\z"))).transpose().ok()?,
            pattern: group(4).map(Regex::new).transpose().ok()?,
            replacement: group(5).unwrap_or_default().to_owned(),
            limit: group(6).is_none().into(),
            case: letter_case(&rule[7]),
        })
    }

    /// Takes the realm and the components.
    fn apply(&self, parts: &[&str]) -> Option<String> {
        if parts.len() - 1 != self.components {
            return None;
        }
        let text = self.references.iter().fold(self.prefix.clone(), |text, (index, rest)| text + parts[*index] + rest);
        let replacement = |groups: &Captures<'_>| expand(&self.replacement, groups);
        self.filter.as_ref().is_none_or(|filter| filter.is_match(&text)).then(|| match &self.pattern {
            Some(pattern) => (self.case)(&pattern.replacen(&text, self.limit, replacement)),
            None => (self.case)(&text),
        })
    }
}
