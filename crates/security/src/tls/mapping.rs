//! `ssl.principal.mapping.rules` (KIP-371): from a certificate's subject to a user name.

use milena_pattern::{Pattern, PatternError};
use regex_lite::Regex;

#[derive(Debug, thiserror::Error)]
pub(super) enum RuleError {
    #[error("expected DEFAULT or RULE:pattern/replacement/[L|U] at {0:?}")]
    Syntax(String),
    #[error("invalid pattern {0:?}: {1}")]
    Pattern(String, PatternError),
}

pub(super) struct MappingRules(Vec<Rule>);

enum Rule {
    Default,
    Replace { pattern: Box<Pattern>, replacement: String, case: fn(&str) -> String },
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
            let invalid = |error| RuleError::Pattern(rule[1].to_owned(), error);
            let pattern = Pattern::new(&rule[1]).map_err(invalid)?;
            let replacement = escape_missing_group(&rule[2], pattern.group_count());
            pattern.check_replacement(&replacement).map_err(invalid)?;
            rules.push(Rule::Replace { pattern: pattern.into(), replacement, case: letter_case(&rule[3]) });
        }
        Ok(Self(rules))
    }

    /// The result of the first rule that matches the whole subject.
    pub(super) fn apply(&self, subject: &str) -> Result<Option<String>, PatternError> {
        for rule in &self.0 {
            let Rule::Replace { pattern, replacement, case } = rule else { return Ok(Some(subject.to_owned())) };
            if pattern.matches(subject)? {
                return Ok(Some(case(&pattern.replace(subject, replacement, usize::MAX)?)));
            }
        }
        Ok(None)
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

/// As in Kafka, the first `$n` beyond the groups of a pattern is text, unless the pattern has no groups.
fn escape_missing_group(replacement: &str, groups: usize) -> String {
    let is_missing = |digit: u8| groups > 0 && digit.is_ascii_digit() && usize::from(digit - b'0') > groups;
    let mut escaped = replacement.to_owned();
    if let Some(at) = replacement.as_bytes().windows(2).position(|pair| pair[0] == b'$' && is_missing(pair[1])) {
        escaped.insert(at, '\\');
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mapping_table::assert_table;

    #[test]
    fn rules_give_the_same_users_as_in_kafka() {
        let table = include_str!("../../tests/rules/ssl.tsv");
        assert_table(table, |text| MappingRules::parse(text).ok(), |rules, subject| rules.apply(subject).ok()?);
    }

    #[test]
    fn no_later_rule_applies_after_too_much_backtracking() {
        let subject = "a".repeat(64) + "!";
        let apply = |text| MappingRules::parse(text).unwrap().apply(&subject);
        assert!(matches!(apply(r"RULE:^(a|aa)+\1$/x/,DEFAULT"), Err(PatternError::Engine(_))));
        assert_eq!(apply("RULE:^(a|aa)+$/x/,DEFAULT").unwrap().unwrap(), subject);
    }

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_applies() {
        let text = r"RULE:^CN=(.*?),OU=Service,.*$/$1/L, RULE:^CN=(.*?),OU=(Ops),O=(.*)$/$1@$2/U,RULE:CN=carol/partial/,
                     RULE:^CN=(?<name>[a-z]+),OU=a\/b$/${name}\/$1x$10$2/,";
        let rules = MappingRules::parse(text).unwrap();
        assert_eq!(rules.apply("CN=Billing,OU=Service,O=Acme").unwrap().unwrap(), "billing");
        assert_eq!(rules.apply("CN=dave,OU=Ops,O=Acme").unwrap().unwrap(), "DAVE@OPS");
        assert_eq!(rules.apply("CN=e,OU=a/b").unwrap().unwrap(), "e/exe0$2");
        assert_eq!(rules.apply("CN=carol,O=Acme").unwrap(), None);
        assert_eq!(MappingRules::parse(&format!("{text} DEFAULT")).unwrap().apply("CN=x").unwrap().unwrap(), "CN=x");
    }

    #[test]
    fn malformed_rules_are_rejected() {
        for text in [
            "default",
            "DEFAULT/L",
            "RULE:a/b",
            "RULE:a/b/X",
            "RULE:(/b/",
            "RULE:a)(b/c/",
            "RULE:(?=a/b/",
            "RULE:(a*)+/$1/",
        ] {
            assert!(MappingRules::parse(text).is_err(), "{text}");
        }
    }
}
