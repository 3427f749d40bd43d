//! Compares verdicts with those of the RE2/J in Kafka's distribution.

use std::fmt::Write;
use std::path::Path;

use fastrand::Rng;

use super::{ACCEPTED, REJECTED};
use crate::class::{CATEGORIES, SCRIPTS};
use crate::{Error, Expression};

/// Pieces of valid and invalid syntax, which are put together in any order.
const PIECES: &str = r"a b k A 1 0 7 é É - - _ . , : < > & ~ # ^ $ | | ( ( ) ) ) [ [ [^ ] ] ] { } * + ? \ P i {2} {0} {1,} {,2}
    {1,2} {2,1} {01} {1001} (?: (? (?i) (?i: (?-i) (?s) (?m) (?U) (?x) (?P<n> (?<m> (?< (?= [: :] [:alpha:] [:^digit:] \Q \E
    \d \D \w \W \s \S \b \B \A \z \Z \C \h \n \v \. \- \_ \] \\ \0 \1 \8 \141 \x \x61 \x{ \x{2d} \u0061 \p \pL \PL \p{ \p{Lu} \p{^Ll}";
const ATOMS: &str =
    r"a a b b k A 1 é - _ \. . . ^ $ \b \B \A \z \d \w \W \s \n \pL \p{Lu} \P{Ll} \x61 \142 \Qa.\E \Q\E ] }";
const IN_BRACKETS: &str = r"a b A k é - - . _ ^ [ a-k A-Z 0-9 +-. \d \w \W \S \pL \P{Lu} \- \] [:upper:] [:^lower:] [:punct:] && \x{e0}-\x{ff}";
const GROUPS: &str = "( ( (?: (?i: (?-i: (?s: (?m: ((?i) (?U:";
const REPETITIONS: &str = "* + ? *? +? ?? {0} {1} {2} {0,} {2,} {0,1} {0,2} {1,3} {2,4}?";
const POSIX: &str = "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
/// Characters whose category, script and cases have been the same since Unicode 6.0.
const OLD_CHARACTERS: &str = "éÉßſ\u{212a}ıİσςΣЖж中あ한אع३€\u{a0}\u{301}\u{2028}\u{200b}\u{e000}«—²Ⅳ𐐀𐐨";

/// An expression, and the names to match.
type Case = (String, Vec<String>);

fn pick<'c>(rng: &mut Rng, choices: &'c str) -> &'c str {
    rng.choice(Vec::from_iter(choices.split_whitespace())).unwrap()
}

fn several(rng: &mut Rng, choices: &str, max: usize) -> String {
    (0..rng.usize(1..=max)).map(|_| pick(rng, choices)).collect()
}

/// An expression that is nearly always valid.
fn well_formed(rng: &mut Rng, depth: usize) -> String {
    let mut text = String::new();
    for _ in 0..rng.usize(1..=3) {
        text += &match rng.u8(..8) {
            0 | 1 if depth > 0 => format!("{}{})", pick(rng, GROUPS), well_formed(rng, depth - 1)),
            2 | 3 => format!("{}{}]", pick(rng, "[ [ [^"), several(rng, IN_BRACKETS, 4)),
            _ => pick(rng, ATOMS).to_owned(),
        };
        if rng.bool() {
            text += pick(rng, REPETITIONS);
        }
        if rng.u8(..6) == 0 {
            text += "|";
        }
    }
    text
}

fn generated(rng: &mut Rng) -> Case {
    let mut text = if rng.bool() { well_formed(rng, 2) } else { several(rng, PIECES, 7) };
    // RE2/J merges the first letters of alternatives even if only one of them ignores case. A group prevents that.
    if text.contains('i') || text.contains('A') {
        text = text.replace('|', "|()");
    }

    let characters = Vec::from_iter("aaabbkABK1-._éÉ\n]{".chars().chain(text.chars()));
    let mut names = vec![text.clone(), String::new()];
    for _ in 0..30 {
        names.push((0..rng.usize(1..=4)).map(|_| characters[rng.usize(..characters.len())]).collect());
    }
    (text, names)
}

/// Each named class, with all ASCII characters and some others.
fn classes() -> Vec<Case> {
    let unicode = [CATEGORIES, SCRIPTS, "Any"].into_iter().flat_map(|names| names.split(' '));
    let unicode = unicode.flat_map(|name| [format!(r"\p{{{name}}}"), format!(r"\P{{{name}}}")]);
    let posix = POSIX.split(' ').flat_map(|name| [format!("[[:{name}:]]"), format!("[[:^{name}:]]")]);
    let escapes = ('!'..='~').flat_map(|letter| [format!(r"\{letter}"), format!(r"[\{letter}]")]);

    let names = Vec::from_iter(('\0'..='\x7f').chain(OLD_CHARACTERS.chars()).map(String::from));
    let texts = unicode.chain(posix).chain(escapes).flat_map(|text| [format!("(?i){text}"), text]);
    texts.map(|text| (text, names.clone())).collect()
}

/// The verdict in the format of `Verdicts.java`.
fn verdict((text, names): &Case) -> String {
    match Expression::new(text) {
        Ok(expression) => names.iter().map(|name| if expression.matches(name) { '1' } else { '0' }).collect(),
        Err(Error::UnopenedGroup) => "regexp/syntax: internal error".to_owned(),
        Err(error) => error.to_string(),
    }
}

fn java_verdicts(cases: &[Case]) -> String {
    let mut input = String::new();
    for (text, names) in cases {
        for (index, text) in std::iter::once(text).chain(names).enumerate() {
            input += if index == 0 { "" } else { "," };
            for byte in text.bytes() {
                write!(input, "{byte:02x}").unwrap();
            }
        }
        input += "\n";
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, input).unwrap();

    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/java/Verdicts.java");
    let mut java = milena_testkit::oracle::java(&milena_testkit::oracle::jars().unwrap(), 512);
    let output = java.arg(source).arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs Apache Kafka"]
fn re2j_has_the_same_verdicts() {
    let mut cases = classes();
    cases.extend(ACCEPTED.iter().map(|&(text, matching, other)| (text.into(), vec![matching.into(), other.into()])));
    cases.extend(REJECTED.iter().flat_map(|(_, texts)| *texts).map(|&text| (text.into(), Vec::new())));
    for seed in milena_testkit::seeds(50) {
        let mut rng = Rng::with_seed(seed);
        cases.extend((0..1_000).map(|_| generated(&mut rng)));
    }

    let expected = java_verdicts(&cases);
    assert_eq!(expected.lines().count(), cases.len());
    let matching = expected.lines().filter(|line| line.contains('1')).count();
    let rejected = expected.lines().filter(|line| line.contains(' ')).count();
    println!("{} expressions: {matching} match a name, {rejected} are rejected", cases.len());
    assert!(matching.min(rejected) > cases.len() / 10);

    let mut failures = Vec::new();
    for (case, java) in cases.iter().zip(expected.lines()) {
        let ours = verdict(case);
        if ours != java {
            let (text, names) = case;
            let differing = ours.chars().zip(java.chars()).zip(names).find(|((ours, java), _)| ours != java);
            failures.push(format!("{text}: {ours:.40}, in Java {java:.40}, first at {differing:?}"));
        }
    }
    assert!(failures.is_empty(), "{} differ:\n{}", failures.len(), failures[..failures.len().min(40)].join("\n"));
}
