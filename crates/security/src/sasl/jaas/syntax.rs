//! The syntax of JAAS: `Class flag option="value" …;`, which a file groups as `Section { … };`.

use std::collections::BTreeMap;

use super::Module;

const FLAGS: [&str; 4] = ["required", "requisite", "sufficient", "optional"];

/// Has a position instead of the text, which may be a password.
#[derive(Debug, thiserror::Error)]
#[error("expected {expected} at line {line}, column {column}")]
pub(super) struct SyntaxError {
    expected: &'static str,
    line: usize,
    column: usize,
}

pub(super) fn parse_setting(text: &str) -> Result<Module, SyntaxError> {
    let mut parser = Parser::new(text);
    let module = parser.module()?;
    if parser.rest.is_empty() { Ok(module) } else { Err(parser.error("the end after one login module")) }
}

pub(super) fn parse_file(text: &str) -> Result<BTreeMap<String, Vec<Module>>, SyntaxError> {
    let (mut parser, mut sections) = (Parser::new(text), BTreeMap::new());
    while !parser.rest.is_empty() {
        let (name, mut modules) = (parser.word("a section name")?, Vec::new());
        if sections.contains_key(&name) {
            return Err(parser.error("a section name that is not used yet"));
        }
        parser.expect("{")?;
        while !parser.accept("}") {
            modules.push(parser.module()?);
        }
        parser.expect(";")?;
        sections.insert(name, modules);
    }
    Ok(sections)
}

struct Parser<'a> {
    text: &'a str,
    /// Begins with a token, or is empty.
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, rest: skip_blanks(text.trim_start_matches('\u{feff}')) }
    }

    fn module(&mut self) -> Result<Module, SyntaxError> {
        const FLAG: &str = "required, requisite, sufficient or optional";
        let (class, mut options) = (self.word("the class of a login module")?, BTreeMap::new());
        if !FLAGS.contains(&&*self.word(FLAG)?.to_ascii_lowercase()) {
            return Err(self.error(FLAG));
        }
        while !self.accept(";") {
            let option = self.word("an option or ;")?;
            self.expect("=")?;
            options.insert(option, self.word("a value")?);
        }
        Ok(Module { class, options })
    }

    /// A bare or quoted word.
    fn word(&mut self, expected: &'static str) -> Result<String, SyntaxError> {
        let is_bare = |c: char| c.is_ascii_alphanumeric() || "_-$.*".contains(c) || !c.is_ascii();
        let (word, rest) = match self.rest.chars().next() {
            Some(quote @ ('"' | '\'')) => {
                unquote(&self.rest[1..], quote).ok_or_else(|| self.error("a closed quote"))?
            }
            Some(c) if is_bare(c) => {
                let (word, rest) = self.rest.split_at(self.rest.find(|c| !is_bare(c)).unwrap_or(self.rest.len()));
                (word.to_owned(), rest)
            }
            _ => return Err(self.error(expected)),
        };
        self.rest = skip_blanks(rest);
        Ok(word)
    }

    fn accept(&mut self, symbol: &str) -> bool {
        self.rest.strip_prefix(symbol).map(|rest| self.rest = skip_blanks(rest)).is_some()
    }

    fn expect(&mut self, symbol: &'static str) -> Result<(), SyntaxError> {
        if self.accept(symbol) { Ok(()) } else { Err(self.error(symbol)) }
    }

    fn error(&self, expected: &'static str) -> SyntaxError {
        let before = &self.text[..self.text.len() - self.rest.len()];
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        SyntaxError { expected, line: before.matches('\n').count() + 1, column }
    }
}

/// Skips white space and comments.
fn skip_blanks(mut text: &str) -> &str {
    loop {
        text = text.trim_start_matches(|c| c <= ' ');
        let end = match text.get(..2) {
            Some("//") => "\n",
            Some("/*") => "*/",
            _ => return text,
        };
        text = text[2..].split_once(end).map_or("", |(_, rest)| rest);
    }
}

/// The string up to `quote`, with the escapes of Java's `StreamTokenizer`, and the text after it.
fn unquote(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut value, mut chars) = (String::new(), text.chars());
    loop {
        let c = chars.next().filter(|c| *c != '\n')?;
        if c == quote {
            return Some((value, chars.as_str()));
        }
        let rest = chars.as_str();
        let digits = rest.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
        let octal = |len| Some((u8::from_str_radix(&rest[..len], 8).ok()?, &rest[len..]));
        if c != '\\' {
            value.push(c);
        } else if let Some((code, after)) = (1..=digits).rev().find_map(octal) {
            value.push(code.into());
            chars = after.chars();
        } else {
            let escaped = chars.next()?;
            value.push("abfnrtv".find(escaped).map_or(escaped, |index| b"\x07\x08\x0c\n\r\t\x0b"[index].into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_may_be_quoted_escaped_and_commented() {
        let text =
            "// first\nA { a.B REQUIRED /* x=y */ u = v-1 'w@x'=\"a\\\"\\\\;//\\101\\t\\q\"; C optional; };\nb.D{};";
        let file = parse_file(text).unwrap();
        let options: Vec<_> = file["A"][0].options.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(options, [("u", "v-1"), ("w@x", "a\"\\;//A\tq")]);
        assert_eq!((&*file["A"][1].class, file["b.D"].len()), ("C", 0));
        assert!((1..text.len()).filter(|len| parse_file(&text[..*len]).is_ok()).count() < 12);
    }

    #[test]
    fn an_error_has_the_position_and_not_the_text() {
        for (text, error) in [
            ("M required p=\"secret\"", "expected an option or ; at line 1, column 22"),
            ("M required\n p=\"secret;", "expected a closed quote at line 2, column 4"),
            ("M required p=my secret;", "expected = at line 1, column 23"),
            ("M p=secret;", "expected required, requisite, sufficient or optional at line 1, column 4"),
            ("M required; N required;", "expected the end after one login module at line 1, column 13"),
        ] {
            assert_eq!(parse_setting(text).err().unwrap().to_string(), error);
        }
    }
}
