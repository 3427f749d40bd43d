//! Keeps keys and passwords out of messages. Any message may quote a value, and a secret may be pasted into any value,
//! so [`redact`] works on the finished text. It takes linear time, because clients choose parts of log lines.

use std::borrow::Cow;
use std::ops::Range;

use crate::properties::Property;
use crate::{broker_key, definition};

/// Printed in place of a secret, as in Kafka.
pub const HIDDEN: &str = "[hidden]";
/// Shorter runs of base64 are too often ids or paths. A line of PEM has 64 characters.
const MIN_KEY_CHARS: usize = 48;
/// The length of a join secret. A SHA-256 hash is shorter.
const MIN_HEX_CHARS: usize = 96;
/// How far the end of a quoted password or of a PEM label is searched.
const MAX_LOOKAHEAD: usize = 256;

/// Whether a setting or JAAS option of this name has a secret value. The name may be misspelt.
pub fn is_secret(name: &str) -> bool {
    is_always_secret(name) || name.starts_with("user_")
}

/// Outside a JAAS entry, `user_NAME` is more likely a topic or a field.
fn is_always_secret(name: &str) -> bool {
    const SUFFIXES: [&str; 7] = [".key", ".pem", ".token", ".pass", "user.info", "oauthbearer.config", "authorization"];
    const STORE_SUFFIXES: [&str; 4] = ["access_key", "accountkey", "connection.string", "credentials.json"];
    let name = name.trim().to_ascii_lowercase();
    let last = name.rsplit(['.', '_', '-']).next().unwrap_or_default();
    let is_record_key = ["parse.key", "print.key"].contains(&name.as_str());
    (SUFFIXES.iter().chain(&STORE_SUFFIXES).any(|suffix| name.ends_with(suffix)) && !is_record_key)
        || ["passw", "passphrase", "pwd", "secret"].iter().any(|word| last.contains(word))
        || (last.starts_with('p') && last.len() < 10 && strsim::osa_distance(last, "password") <= 2)
        || name.contains("jaas.conf")
}

/// Hides PEM keys, long runs of base64 or hex, JWTs, the values of secret `name=value` pairs, and the credentials in URLs.
pub fn redact(text: &str) -> Cow<'_, str> {
    let mut redacted = String::new();
    let mut copied = 0;
    let has_jaas = text.contains("LoginModule");
    for (at, _) in text.char_indices() {
        if at >= copied
            && let Some(secret) =
                secret_at(&text[copied..at], &text[at..], has_jaas).filter(|secret| !secret.is_empty())
        {
            redacted.extend([&text[copied..at + secret.start], HIDDEN]);
            copied = at + secret.end;
        }
    }
    if copied == 0 { text.into() } else { (redacted + &text[copied..]).into() }
}

/// The part of `rest` to hide, if a secret or its marker begins there.
fn secret_at(before: &str, rest: &str, has_jaas: bool) -> Option<Range<usize>> {
    if let Some(value) = rest.strip_prefix('=') {
        let before = before.trim_end_matches([' ', '"', '\\']);
        let name = &before[before.trim_end_matches(|c| is_name_char(c) || c == '@').len()..];
        // The letter of an escaped line break is not part of the name.
        let name = if before[..before.len() - name.len()].ends_with('\\') { name.get(1..)? } else { name };
        let is_option = has_jaas || value.trim_start_matches([' ', '\\']).starts_with(['"', '\'']);
        let is_hidden = if is_option { is_secret(name) } else { is_always_secret(name) };
        return is_hidden.then(|| 1..1 + value_len(value));
    }
    if let Some(url) = rest.strip_prefix("://") {
        let address = url.split("://").next()?.split(char::is_whitespace).next()?;
        let credentials = &address[..address.rfind('@')?];
        // A password may have an unescaped slash or comma, so only a port shows that the `@` comes after the host.
        let port =
            credentials.split_once(['/', ',']).and_then(|(host, _)| host.rsplit_once(':')?.1.parse::<u16>().ok());
        return (credentials.contains(':') && port.is_none()).then(|| 3..3 + credentials.len());
    }
    if rest.get(..10).is_some_and(|marker| marker.eq_ignore_ascii_case("-----BEGIN")) {
        let label = lookahead(rest).to_ascii_uppercase().find("KEY-----")? + "KEY-----".len();
        let body = &rest[label..];
        let end = body.find("-----").filter(|at| body[*at..].starts_with("-----END"));
        return Some(label..label + end.unwrap_or_else(|| lines_len(body)));
    }
    if rest.starts_with("eyJ") && !before.ends_with(is_name_char) {
        return Some(0..span(rest, is_name_char)).filter(|token| token.end >= MIN_KEY_CHARS);
    }
    if before.ends_with(is_base64) {
        return None;
    }
    let hex = span(rest, |c| c.is_ascii_hexdigit());
    // After `#`, it is an attribute of a certificate's subject.
    if hex >= MIN_HEX_CHARS && !before.ends_with('#') && rest[..hex].contains(char::is_numeric) {
        return Some(0..span(rest, is_base64));
    }
    looks_random(&rest[..span(rest, is_base64)]).then(|| 0..lines_len(rest))
}

/// The length of a value that is quoted or ends at a blank. The message may have escaped its quotes.
fn value_len(text: &str) -> usize {
    let value = text.trim_start_matches([' ', '\\']);
    if [HIDDEN, "…", "-----BEGIN"].iter().any(|start| value.starts_with(start)) {
        return 0;
    }
    let quoted = value.chars().next().filter(|c| matches!(c, '"' | '\'')).and_then(|quote| {
        let mut ends = lookahead(value).match_indices(quote).skip(1).map(|(at, _)| at + 1);
        ends.find(|end| value[*end..].chars().next().is_none_or(|next| " ;,)`\\\"'\n".contains(next)))
    });
    let word = quoted.unwrap_or_else(|| span(value, |c| !c.is_whitespace()));
    let key = if looks_random(&value[..span(value, is_base64)]) { lines_len(value) } else { 0 };
    text.len() - value.len() + word.max(key)
}

/// The length of the lines of base64 that `text` begins with. Their line breaks may be escaped or replaced.
fn lines_len(text: &str) -> usize {
    let mut end = 0;
    loop {
        let start = end + span(&text[end..], |c| c.is_whitespace() || c == ',');
        let line = &text[start..][..span(&text[start..], |c| is_base64(c) || c == '=' || c == '\\')];
        let is_last = text[start + line.len()..].trim_start().starts_with("-----END");
        // A word in lower case continues the message.
        if line.is_empty() || (line.len() < 16 && line.chars().all(char::is_lowercase) && !is_last) {
            return end;
        }
        end = start + line.len();
    }
}

/// Two fifths of random base64 are upper case, and as many lower case. A third of its neighbours have the same case.
/// Paths and names have fewer capitals, or longer words.
fn looks_random(run: &str) -> bool {
    let count = |is_counted: fn(&u8) -> bool| run.bytes().filter(is_counted).count();
    let has_one_case =
        |pair: &&[u8]| pair.iter().all(u8::is_ascii_lowercase) || pair.iter().all(u8::is_ascii_uppercase);
    run.len() >= MIN_KEY_CHARS
        && count(u8::is_ascii_uppercase) * 5 >= run.len()
        && count(u8::is_ascii_lowercase) * 10 >= run.len()
        && run.as_bytes().windows(2).filter(has_one_case).count() * 5 < run.len() * 3
}

fn lookahead(text: &str) -> &str {
    text.char_indices().nth(MAX_LOOKAHEAD).map_or(text, |(end, _)| &text[..end])
}

fn span(text: &str, is_part: impl Fn(char) -> bool) -> usize {
    text.find(|c| !is_part(c)).unwrap_or(text.len())
}

fn is_base64(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '+' || c == '/'
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

/// A malformed one of a command's `arguments`, as an error may quote it. It may be a secret with another separator than
/// `=`, or the rest of one that the shell has split.
pub fn redact_argument(argument: &str, arguments: &[String]) -> String {
    let has_jaas = arguments.iter().any(|it| it.contains("LoginModule"));
    let is_hidden = if has_jaas { is_secret } else { is_always_secret };
    let secret_name = |text: &str| Some(span(text, is_name_char)).filter(|end| is_hidden(&text[..*end]));
    let follows_secret = arguments.windows(2).any(|pair| pair[1] == argument && secret_name(&pair[0]).is_some());
    match secret_name(argument) {
        _ if follows_secret && !argument.starts_with("--") => HIDDEN.to_owned(),
        Some(end) if end < argument.len() => format!("{} {HIDDEN}", &argument[..end]),
        _ => redact(argument).into_owned(),
    }
}

/// Finds the entries of a config file that are the rest of a value whose lines lack their backslashes. Even their names
/// are secret, so each becomes `line N` with the value [`HIDDEN`].
pub fn hide_stray_lines(mut entries: Vec<Property>) -> Vec<Property> {
    let mut follows_secret = false;
    let mut is_unfinished = false;
    for entry in &mut entries {
        let is_stray = is_stray(entry, follows_secret && (is_unfinished || !entry.has_separator));
        let value = entry.value.trim();
        let is_jaas = value.contains("LoginModule") || entry.name.contains("jaas.conf");
        follows_secret = is_stray || is_jaas || is_secret(&entry.name);
        // YAML's `|` and `>` also announce further lines.
        let is_empty = value.trim_matches(['"', '\'', '|', '>', '-']).is_empty();
        is_unfinished = is_stray || is_empty || value.contains("-----") || (is_jaas && !value.ends_with(';'));
        if is_stray {
            entry.name = format!("line {}", entry.line);
            HIDDEN.clone_into(&mut entry.value);
        }
    }
    entries
}

fn is_stray(Property { name, value, has_separator, .. }: &Property, follows_secret: bool) -> bool {
    let is_known = broker_key::definition_of(name).is_some()
        || [definition::topic(), definition::client_metrics()].iter().any(|keys| keys.get(name).is_some())
        || ["acks", "retries"].contains(&name.as_str());
    // The padding of base64 is read as a separator.
    let is_blank = value.trim_matches(['=', ' ', '\t', '"', '\'']).is_empty();
    match name.contains('.') && name.chars().all(is_name_char) {
        _ if is_known => false,
        true => name.ends_with("LoginModule") || (follows_secret && is_blank && !has_separator),
        false => follows_secret || is_blank || name.starts_with("-----") || redact(name) != *name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::properties::parse;

    const LINES: [&str; 3] = [
        "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgq7Zr1Kd+u0TxWn3e",
        "b5Vf/9LhQa2sYc8PjXo4Rm6GtDw1NzEihRANCAATk0Uy7HlBv3Cg+SpJx5MdOq8F",
        "x9Tq2w",
    ];

    #[test]
    fn a_key_is_hidden_with_any_line_breaks_and_without_its_markers() {
        for gap in ["\n", "\r\n", " ", "", "\\n", "\\\\n", " \\\n  ", ", "] {
            for begin in ["-----BEGIN EC PRIVATE KEY-----", "ssl.keystore.key=", ""] {
                let message = format!("value {begin}{gap}{}== for configuration a", LINES.join(gap));
                let shown = redact(&message);
                assert!(LINES.iter().all(|line| !shown.contains(&line[1..6])), "{shown}");
                assert!(shown.ends_with(" for configuration a"), "{shown}");
            }
        }
    }

    #[test]
    fn the_short_lines_of_a_quoted_key_are_hidden() {
        for gap in ["\n# ", "\n> ", "\\n\" + \"", "%0A"] {
            let key = ["-----BEGIN PRIVATE KEY-----", &LINES.join(gap), "-----END PRIVATE KEY-----"].join(gap);
            assert_eq!(redact(&key), "-----BEGIN PRIVATE KEY-----[hidden]-----END PRIVATE KEY-----");
        }
    }

    #[test]
    fn a_join_secret_is_hidden() {
        assert_eq!(redact(&format!("cannot resolve {}:9093", "0f".repeat(48))), "cannot resolve [hidden]:9093");
    }

    #[test]
    fn a_topic_is_not_taken_for_a_jaas_option() {
        let arguments = ["user_events:0", "3"].map(String::from);
        assert_eq!(arguments.each_ref().map(|it| redact_argument(it, &arguments)), arguments);
        assert_eq!(redact_argument("user_a=s3c;", &["a.PlainLoginModule".into()]), "user_a [hidden]");
    }

    #[test]
    fn a_setting_after_a_complete_secret_is_kept() {
        let entries =
            parse("sasl.password=a\ndebug=all\nsasl.jaas.config=a.PlainLoginModule required;\ntopic=t").unwrap();
        assert_eq!(hide_stray_lines(entries.clone()), entries);
    }

    #[test]
    fn passwords_are_hidden_in_options_and_urls() {
        for text in [
            r#"M required username="a" password="é s3c";"#,
            r#"M required user_a = 's3c s3c' clientSecret=s3c;"#,
            r#"password="a\"b s3c";"#,
            "/store.jksssl.key.pasword=s3c",
            "https://user:s3c/@s3c@host/path",
            "https://user:s3c@one:8081,https://user:s3c@two:8081",
            r#"a.PlainLoginModule required user_a=s3c user_b@corp.test="s3c" "user_c@corp.test"="s3c";"#,
            "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhbGljZSJ9.s3c-s3c_s3c",
        ] {
            for message in [format!("{text} is invalid"), format!("{text:?} is invalid")] {
                let shown = redact(&message);
                assert!(!shown.contains("s3c") && shown.ends_with(" is invalid"), "{shown}");
            }
        }
    }

    #[test]
    fn ordinary_messages_are_unchanged() {
        for text in [
            "ssl.key.password: the password is wrong, key=7 api_key=3 print.key=true",
            "/Users/Ann/Library/Containers/Milena/Data/kafka/logs/OrdersByCustomer2024/00000000000000000000.log",
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerUnsecuredValidatorCallbackHandler",
            "A://h:1,B://h:2 voters=1@h:3 id=MkU3OEVBNTcwNTJENDM2Qg",
            "{user_events-0=17} user_id=5",
            "http://registry:8081/subjects/orders@eu C://h:1,2@h:3",
            "/var/lib/milena/volumes/first/data/PAGEVIEWSENRICHED-0",
            "CustomerOrderLineItemUpdatedEventV2DLQRetryTopic",
        ] {
            assert_eq!(redact(text), text);
        }
    }

    #[test]
    fn only_the_lines_that_continue_a_secret_lose_their_names() {
        let text = "typo=1\nssl.key.password=\nmy.s3c\nclient.id=\nsasl.jaas.config=a.PlainLoginModule required\n\
                    token=s3c;\nacks=1\ns3c==\nlinger.ms 5";
        let names = Vec::from_iter(hide_stray_lines(parse(text).unwrap()).into_iter().map(|entry| entry.name));
        assert_eq!(
            names.join(","),
            "typo,ssl.key.password,line 3,client.id,sasl.jaas.config,line 6,acks,line 8,linger.ms"
        );
    }
}
