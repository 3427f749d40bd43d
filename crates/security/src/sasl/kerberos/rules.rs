//! `sasl.kerberos.principal.to.local.rules`: from a principal to a user name.

use milena_pattern::{Pattern, PatternError};
use regex_lite::Regex;

use super::Name;
use crate::properties::{Properties, SecurityError};
use crate::tls::mapping::letter_case;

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
    filter: Option<Pattern>,
    pattern: Option<Pattern>,
    replacement: String,
    /// The number of matches to replace.
    limit: usize,
    case: fn(&str) -> String,
}

impl Rules {
    pub(super) fn new(properties: &Properties, default_realm: Option<&str>) -> Result<Self, SecurityError> {
        let texts = if properties.raw(SETTING).is_some() { properties.list(SETTING) } else { vec!["DEFAULT"] };
        let parse = |text| match Rewrite::parse(text) {
            Ok(rewrite) => Ok(Rule::Rewrite(rewrite.into())),
            Err(_) if text == "DEFAULT" => Ok(Rule::Default(default_realm.map(str::to_owned))),
            Err(error) => Err(properties.error(SETTING, format!("invalid rule {text:?}: {error}"))),
        };
        texts.into_iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// The result of the first rule that applies. As in Kafka, it must have neither `/` nor `@`.
    pub(super) fn apply(&self, name: &Name) -> Result<Option<String>, PatternError> {
        let parts: Vec<_> = [&name.realm].into_iter().chain(&name.components).map(String::as_str).collect();
        // A separator within a component could pass for another realm.
        if !matches!(name.components.len(), 1 | 2) || parts.iter().any(|part| part.contains(SEPARATORS)) {
            return Ok(None);
        }
        let user = self.0.iter().find_map(|rule| match rule {
            Rule::Default(realm) => (realm.as_ref() == Some(&name.realm)).then(|| Ok(parts[1].to_owned())),
            Rule::Rewrite(rewrite) => rewrite.apply(&parts).transpose(),
        });
        Ok(user.transpose()?.filter(|user| !user.is_empty() && !user.contains(SEPARATORS)))
    }
}

impl Rewrite {
    fn parse(text: &str) -> Result<Self, PatternError> {
        const MALFORMED: PatternError =
            PatternError::Expected("DEFAULT or RULE:[n:format](pattern)s/pattern/replacement/[g][/L|/U]");
        const FORMAT: PatternError =
            PatternError::Expected("0 or the number of a component after each $ of the format");
        let syntax = r"^RULE:\[(\d+):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU]?)$";
        let rule = Regex::new(syntax).expect("the pattern is valid").captures(text).ok_or(MALFORMED)?;
        let group = |index| rule.get(index).map(|it| it.as_str());
        let components = rule[1].parse().or(Err(MALFORMED))?;
        let mut format = rule[2].split('$');
        let reference = |text: &str| {
            let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
            Some((digits.parse::<usize>().ok().filter(|index| *index <= components)?, rest.to_owned()))
        };
        let pattern = group(4).map(Pattern::new).transpose()?;
        let replacement = group(5).unwrap_or_default().to_owned();
        pattern.iter().try_for_each(|pattern| pattern.check_replacement(&replacement))?;
        Ok(Self {
            components,
            prefix: format.next().unwrap_or_default().to_owned(),
            references: format.map(reference).collect::<Option<_>>().ok_or(FORMAT)?,
            filter: group(3).map(Pattern::new).transpose()?,
            pattern,
            replacement,
            limit: if group(6).is_some() { usize::MAX } else { 1 },
            case: letter_case(&rule[7]),
        })
    }

    /// Takes the realm and the components.
    fn apply(&self, parts: &[&str]) -> Result<Option<String>, PatternError> {
        if parts.len() - 1 != self.components {
            return Ok(None);
        }
        let text = self.references.iter().fold(self.prefix.clone(), |text, (index, rest)| text + parts[*index] + rest);
        if let Some(filter) = &self.filter
            && !filter.matches(&text)?
        {
            return Ok(None);
        }
        Ok(Some(match &self.pattern {
            Some(pattern) => (self.case)(&pattern.replace(&text, &self.replacement, self.limit)?),
            None => (self.case)(&text),
        }))
    }
}
