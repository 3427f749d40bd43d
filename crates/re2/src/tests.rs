//! Expressions with known verdicts. [`re2j`] checks these, and generated ones, against Kafka's library.

mod re2j;

use super::*;

/// An expression, a name that it matches, and one that it does not.
const ACCEPTED: &[(&str, &str, &str)] = &[
    ("tx-.*", "tx-1", "atx-1"),
    ("a|tx|", "tx", "tx-1"),
    (r"orders\.[\w-.]+", "orders.eu-1", "orders.e/"),
    (r"[a-z\d-_]+", "a-1_", "A"),
    ("[a-c-e]+", "b-e", "d"),
    ("[--/]", ".", ","),
    ("[]a]+", "]a", "["),
    ("[^]a]", "\n", "]"),
    ("[a[b]]", "[]", "b"),
    ("[a&&b~~c]+", "a&~", "d"),
    ("[[:alpha:][:^ascii:]]+", "aé", "1"),
    ("[[:a]+", "[:a", "]"),
    (r"\Qa.b\E+", "a.bb", "axb"),
    (r"a\Q.*", "a.*", "ab"),
    (r"a\Q\E*", "aa", "b"),
    (r"\p{Ll}\pN\PL\p{^Greek}\P{^Han}", "é1-a中", "É1-a中"),
    (r"[\pL\p{Nd}._-]{1,249}", "Orders.1", "a b"),
    (r"\141\x62\x{0063}\0?", "abc", "ab"),
    (r"\_\-\<\>\é\ ", "_-<>é ", "_-é "),
    (r"a|\x{d800}", "a", "\u{fffd}"),
    (r"\s", "\x0c", "\x0b"),
    ("a{,2}", "a{,2}", "aa"),
    ("{a}{01}{1", "{a}{01}{1", "a"),
    ("a{2}b{1,}?c{0,2}d{0}", "aabbcc", "aabccc"),
    ("(a|bc){2,3}", "abca", "aaaa"),
    ("(a*)*(|b)+", "aabb", "ba"),
    ("a+(?i)?", "", "A"),
    ("^*a$?", "a", "aa"),
    (r"\Aa\b-\B-\z", "a--", "a-"),
    ("(?m)a$\n^b", "a\nb", "ab"),
    (".(?s).", "a\n", "\na"),
    ("(?i:a)b(?)(?U-i)c", "Abc", "ABc"),
    ("(a(?i)b|c)d", "Cd", "CD"),
    ("(?i)ék", "É\u{212a}", "ek"),
    (r"(?i)[^k]\W", "a-", "K-"),
    (r"(?i)\p{Lu}", "a", "1"),
    (r"(?i)\p{Ll}+", "aKS", "A"),
    ("(?P<1>a)(?<_b>b)", "ab", "a"),
];

const REJECTED: &[(Error, &[&str])] = &[
    (Error::ClassRange, &["[b-a]", "[[:word :]]", "[[:]]", r"\p{Alpha}", r"\p{latin}", r"\p{L", r"\p", r"\p{Cn}"]),
    (Error::Escape, &[r"\1", r"\8", r"\C", r"\E", r"\Z", r"\h", r"\u0041", r"\x4", r"\x{}", r"\x{110000}"]),
    (Error::Escape, &[r"[\b]", r"[a-\d]", r"[\Qa\E]"]),
    (Error::GroupName, &["(?<>a)", "(?P<a.b>c)", "(?<=a)b"]),
    (Error::DuplicateGroupName, &["(?<a>)(?P<a>)"]),
    (Error::Flags, &["(?x)a", "(?u)a", "(?=a)", "(?!a)", "(?>a)", "(?i-)", "(?--i)", "(?i"]),
    (Error::NestedRepetition, &["a**", "a++", "a???", "a{2}{3}", "{*"]),
    (Error::RepetitionCount, &["a{1001}", "a{1001,}", "a{2,1}", "a{1,99999999999999999999}"]),
    (Error::NothingToRepeat, &["*", "a|+", "(?i)?", "({2})"]),
    (Error::UnclosedClass, &["[", "[]", "[^]", "[a-"]),
    (Error::UnclosedGroup, &["(", "(?:a"]),
    (Error::UnopenedGroup, &["a)(b"]),
    (Error::TrailingBackslash, &["a\\", "[\\"]),
];

#[test]
fn an_expression_matches_whole_names() {
    for (text, matching, other) in ACCEPTED {
        let expression = Expression::new(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert!(expression.matches(matching) && !expression.matches(other), "{text}");
    }
}

#[test]
fn an_invalid_expression_is_rejected() {
    for (error, texts) in REJECTED {
        for text in *texts {
            assert_eq!(Expression::new(text).err(), Some(*error), "{text}");
        }
    }
}

#[test]
fn an_expression_over_the_size_limit_is_rejected() {
    let many_sets = format!("[{}]", r"\pL".repeat(MAX_SIZE + 1));
    for large in ["((.?){1000}){80}", "((a{1000}){1000}){1000}", &"(a{1000}){0}".repeat(5), &many_sets] {
        assert_eq!(Expression::new(large).err(), Some(Error::TooLarge), "{large}");
    }

    let names: Vec<String> = (100..280).map(|number| format!("some.topic.name-{number}")).collect();
    assert!(Expression::new(&names.join("|")).unwrap().matches("some.topic.name-279"));
    assert!(Expression::new(r"(?i)\pL{0,1000}").unwrap().matches(&"é".repeat(1000)));
}

#[test]
fn groups_and_brackets_of_any_size_add_no_steps() {
    let steps = Expression::new("[a]").unwrap().steps("a");
    let nested = format!("{}[a]{}", "(".repeat(100_000), "){1}".repeat(100_000));
    let empty = format!("[a]{}", "((){1000}){1000}".repeat(10_000));
    let brackets = format!("[{}a]", "[:".repeat(100_000));
    for text in [nested, empty, brackets] {
        let expression = Expression::new(&text).unwrap();
        assert!(expression.matches("a"));
        assert_eq!(expression.steps("a"), steps);
    }
}

#[test]
fn only_a_hyphen_after_a_class_is_escaped() {
    for (expression, escaped) in
        [(r"a\.[\w-.]+", r"a\.[\w\-.]+"), (r"\d-[a-z]", r"\d\-[a-z]"), (r"[\\w-z]\", r"[\\w-z]\")]
    {
        assert_eq!(escape_hyphens(expression), escaped);
    }
}
