//! Character classes. Negation and case folding are applied to the character that is tested, so that a class costs no
//! more to compile than its text is long.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex_syntax::hir::{self, ClassUnicode, ClassUnicodeRange, HirKind};

/// The first and the last code point. An escape can name a surrogate, which is no `char`.
pub(crate) type Range = (u32, u32);

/// The general categories that RE2/J knows.
pub(crate) const CATEGORIES: &str =
    "C Cc Cf Co Cs L Ll Lm Lo Lt Lu M Mc Me Mn N Nd Nl No P Pc Pd Pe Pf Pi Po Ps S Sc Sk Sm So Z Zl Zp Zs";

/// The scripts that RE2/J knows, which are those of Unicode 6.0.
pub(crate) const SCRIPTS: &str = "Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille \
    Buginese Buhid Canadian_Aboriginal Carian Cham Cherokee Common Coptic Cuneiform Cypriot Cyrillic Deseret \
    Devanagari Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo \
    Hebrew Hiragana Imperial_Aramaic Inherited Inscriptional_Pahlavi Inscriptional_Parthian Javanese Kaithi Kannada \
    Katakana Kayah_Li Kharoshthi Khmer Lao Latin Lepcha Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic \
    Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian Old_South_Arabian Old_Turkic \
    Oriya Osmanya Phags_Pa Phoenician Rejang Runic Samaritan Saurashtra Shavian Sinhala Sundanese Syloti_Nagri Syriac \
    Tagalog Tagbanwa Tai_Le Tai_Tham Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic Unknown Vai Yi";

static UNICODE: LazyLock<BTreeMap<&str, Vec<Range>>> = LazyLock::new(|| {
    let mut tables = BTreeMap::new();
    for (property, names) in [("gc", CATEGORIES), ("sc", SCRIPTS), ("", "Any")] {
        for name in names.split(' ') {
            let ranges = match name {
                "Any" => vec![(0, char::MAX.into())],
                // Unlike Unicode's, this category has no unassigned code points.
                "C" => ranges_of(r"[\p{Cc}\p{Cf}\p{Co}]"),
                // A name has no surrogates.
                "Cs" => Vec::new(),
                "Unknown" => ranges_of(r"[\p{Cn}\p{Co}]"),
                _ => ranges_of(&format!(r"\p{{{property}={name}}}")),
            };
            tables.insert(name, ranges);
        }
    }
    tables
});

/// The ranges of a class in the syntax of regex-syntax.
fn ranges_of(class: &str) -> Vec<Range> {
    match regex_syntax::parse(class).expect("the library knows the class").into_kind() {
        HirKind::Class(hir::Class::Unicode(class)) => {
            class.iter().map(|range| (range.start().into(), range.end().into())).collect()
        }
        HirKind::Literal(only) => String::from_utf8_lossy(&only.0).chars().map(|it| (it.into(), it.into())).collect(),
        other => unreachable!("{class} is no class: {other:?}"),
    }
}

/// A part of a class: its own ranges, or a class that it names.
#[derive(Debug)]
pub(crate) struct Set {
    /// Sorted and disjoint.
    ranges: Cow<'static, [Range]>,
    is_negated: bool,
    /// Whether `(?i)` applies to letters with exactly two cases. RE2/J's table for `\p{Ll}` has only those with more,
    /// such as K, k and the Kelvin sign.
    folds_pairs: bool,
}

impl Set {
    pub(crate) fn of(mut ranges: Vec<Range>) -> Self {
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            if overlaps {
                kept.1 = kept.1.max(next.1);
            }
            overlaps
        });
        Self { ranges: ranges.into(), is_negated: false, folds_pairs: true }
    }

    /// The class of an escape such as `\d`.
    pub(crate) fn perl(letter: char) -> Option<Self> {
        let bounds = match letter {
            'd' | 'D' => "09",
            's' | 'S' => "\t\n\x0c\r  ",
            'w' | 'W' => "09AZ__az",
            _ => return None,
        };
        Some(Self::ascii(bounds, letter.is_ascii_uppercase()))
    }

    /// The class `[:name:]`. A name that starts with `^` is negated.
    pub(crate) fn posix(name: &str) -> Option<Self> {
        let bounds = match name.strip_prefix('^').unwrap_or(name) {
            "alnum" => "09AZaz",
            "alpha" => "AZaz",
            "ascii" => "\0\x7f",
            "blank" => "\t\t  ",
            "cntrl" => "\0\x1f\x7f\x7f",
            "digit" => "09",
            "graph" => "!~",
            "lower" => "az",
            "print" => " ~",
            "punct" => "!/:@[`{~",
            "space" => "\t\r  ",
            "upper" => "AZ",
            "word" => "09AZ__az",
            "xdigit" => "09AFaf",
            _ => return None,
        };
        Some(Self::ascii(bounds, name.starts_with('^')))
    }

    /// The class `\p{name}`, or `\P{name}` if `is_negated`. A name that starts with `^` is negated once more.
    pub(crate) fn unicode(name: &str, is_negated: bool) -> Option<Self> {
        let table = name.strip_prefix('^').unwrap_or(name);
        let ranges = UNICODE.get(table)?.as_slice().into();
        Some(Self { ranges, is_negated: is_negated != name.starts_with('^'), folds_pairs: table != "Ll" })
    }

    /// `bounds` has the first and the last character of each range.
    fn ascii(bounds: &str, is_negated: bool) -> Self {
        let ranges = bounds.as_bytes().chunks(2).map(|range| (range[0].into(), range[1].into()));
        Self { ranges: ranges.collect(), is_negated, folds_pairs: true }
    }

    fn has_any(&self, characters: &[char]) -> bool {
        let is_listed = characters.iter().map(|it| u32::from(*it)).any(|code| {
            let index = self.ranges.partition_point(|range| range.1 < code);
            self.ranges.get(index).is_some_and(|range| range.0 <= code)
        });
        is_listed != self.is_negated
    }
}

/// The union of some sets, or its complement.
#[derive(Debug)]
pub(crate) struct Class {
    pub(crate) sets: Vec<Set>,
    pub(crate) is_negated: bool,
    pub(crate) ignores_case: bool,
}

impl Class {
    /// Whether the class has `character`. `cases` is empty until the first class needs the character's other cases.
    pub(crate) fn has(&self, character: char, cases: &mut Vec<char>) -> bool {
        if self.ignores_case && cases.is_empty() {
            let mut folded = ClassUnicode::new([ClassUnicodeRange::new(character, character)]);
            folded.case_fold_simple();
            cases.extend(folded.iter().flat_map(|range| range.start()..=range.end()));
        }

        let is_listed = self.sets.iter().any(|set| {
            let folds = self.ignores_case && (set.folds_pairs || cases.len() > 2);
            if folds { set.has_any(cases) } else { set.has_any(&[character]) }
        });
        is_listed != self.is_negated
    }
}
