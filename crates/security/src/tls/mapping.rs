//! `ssl.principal.mapping.rules` (KIP-371): from a certificate's subject to a user name.

use regex_lite::{Captures, Regex};

#[derive(Debug, thiserror::Error)]
pub(super) enum RuleError {
    #[error("expected DEFAULT or RULE:pattern/replacement/[L|U] at {0:?}")]
    Syntax(String),
    #[error("invalid pattern {0:?}: {1}")]
    Pattern(String, regex_lite::Error),
}

pub(super) struct MappingRules(Vec<Rule>);

enum Rule {
    Default,
    Replace { whole: Regex, pattern: Regex, replacement: String, case: fn(&str) -> String },
}

impl MappingRules {
    pub(super) fn parse(mut text: &str) -> Result<Self, RuleError> {
        let syntax = r"^\s*(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?)/?)?\s*(?:,|$)";
        let (syntax, mut rules) = (Regex::new(syntax).expect("the pattern is valid"), Vec::new());
        while !text.is_empty() {
            let rule = syntax.captures(text).ok_or_else(|| RuleError::Syntax(text.to_owned()))?;
            text = &text[rule[0].len()..];
            if rule.get(1).is_none() {
                rules.extend(rule[0].contains("DEFAULT").then_some(Rule::Default));
                continue;
            }
            let compile = |text: &str| Regex::new(text).map_err(|error| RuleError::Pattern(rule[1].to_owned(), error));
            let case = letter_case(&rule[3]);
            let (pattern, whole) = (compile(&rule[1])?, compile(&format!(r"\A(?:{})\z", &rule[1]))?);
            rules.push(Rule::Replace { whole, pattern, replacement: rule[2].to_owned(), case });
        }
        Ok(Self(rules))
    }

    /// The result of the first rule that matches the whole subject.
    pub(super) fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace { whole, pattern, replacement, case } => whole
                .is_match(subject)
                .then(|| case(&pattern.replace_all(subject, |groups: &Captures<'_>| expand(replacement, groups)))),
        })
    }
}

/// The conversion that a rule's last letter asks for.
pub(crate) fn letter_case(flag: &str) -> fn(&str) -> String {
    match flag {
        "L" => str::to_lowercase,
        "U" => str::to_uppercase,
        _ => str::to_owned,
    }
}

/// Expands `$1`, `${name}` and `\x` as Java does. As in Kafka, a reference to a group that does not exist is text.
pub(crate) fn expand(replacement: &str, groups: &Captures<'_>) -> String {
    let (mut result, mut chars) = (String::new(), replacement.chars());
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        let named = || rest.strip_prefix('{')?.split_once('}').map(|(name, after)| (groups.name(name), after));
        let numbered = |digits: usize| {
            let index = rest[..digits].parse().ok().filter(|index| *index < groups.len())?;
            Some((groups.get(index), &rest[digits..]))
        };
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        if c == '\\' {
            result.extend(chars.next());
        } else if c == '$'
            && let Some((group, after)) = (1..=digits).rev().find_map(numbered).or_else(named)
        {
            result += group.map_or("", |group| group.as_str());
            chars = after.chars();
        } else {
            result.push(c);
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_applies() {
        let text = r"RULE:^CN=(.*?),OU=Service,.*$/$1/L, RULE:^CN=(.*?),OU=(Ops),O=(.*)$/$1@$2/U,RULE:CN=carol/partial/,
                     RULE:^CN=(?<name>[a-z]+),OU=a\/b$/${name}\/$1x$10$2/,";
        let rules = MappingRules::parse(text).unwrap();
        assert_eq!(rules.apply("CN=Billing,OU=Service,O=Acme").unwrap(), "billing");
        assert_eq!(rules.apply("CN=dave,OU=Ops,O=Acme").unwrap(), "DAVE@OPS");
        assert_eq!(rules.apply("CN=e,OU=a/b").unwrap(), "e/exe0$2");
        assert_eq!(rules.apply("CN=carol,O=Acme"), None);
        assert_eq!(MappingRules::parse(&format!("{text} DEFAULT")).unwrap().apply("CN=x").unwrap(), "CN=x");
    }

    #[test]
    fn malformed_rules_are_rejected() {
        for text in ["default", "DEFAULT/L", "RULE:a/b", "RULE:a/b/X", "RULE:(/b/", "RULE:a)(b/c/", "RULE:(?=a)/b/"] {
            assert!(MappingRules::parse(text).is_err(), "{text}");
        }
    }
}
