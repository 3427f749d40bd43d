//! The system properties that Kafka's JVM would have in this process's environment.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::properties::read_file;

/// The variables with options. A later option overrides an earlier one.
const VARIABLES: [(&str, Syntax); 11] = [
    ("JAVA_TOOL_OPTIONS", Syntax::Jvm),
    ("JDK_JAVA_OPTIONS", Syntax::Jvm),
    ("KAFKA_HEAP_OPTS", Syntax::Shell),
    ("KAFKA_JVM_PERFORMANCE_OPTS", Syntax::Shell),
    ("KAFKA_GC_LOG_OPTS", Syntax::Shell),
    ("KAFKA_JMX_OPTS", Syntax::Shell),
    ("KAFKA_LOG4J_OPTS", Syntax::Shell),
    ("JAVA_DEBUG_OPTS", Syntax::Shell),
    ("KAFKA_OPTS", Syntax::Shell),
    ("EXTRA_ARGS", Syntax::Shell),
    ("_JAVA_OPTIONS", Syntax::Jvm),
];

static IS_SERVER: AtomicBool = AtomicBool::new(false);

/// Looks up an environment variable or a property.
type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Clone, Copy, PartialEq)]
enum Syntax {
    /// The scripts split a variable at white space, and quotes are ordinary characters.
    Shell,
    /// Quotes protect white space, and are removed.
    Jvm,
    /// An `@file` also has comments, and escapes within quotes.
    ArgumentFile,
}

/// Marks this process as a node. Of Kafka's scripts, only the server's passes `EXTRA_ARGS` on.
pub(crate) fn include_server_options() {
    IS_SERVER.store(true, Ordering::Relaxed);
}

/// The value of `-Dname=value`, or of a property that the JVM sets itself. It may be empty, and may be a password.
/// Each call reads the environment, and the option files that it names.
pub fn system_property(name: &str) -> Option<String> {
    let variable = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    defined(name, &variable, IS_SERVER.load(Ordering::Relaxed)).or_else(|| built_in(name, &variable))
}

/// The path of a file in the directory that a property names, if there is such a file.
pub(crate) fn file_below(property: &str, name: &str) -> Option<String> {
    Some(format!("{}/{name}", system_property(property)?)).filter(|path| Path::new(path).is_file())
}

/// Replaces each `${name}` with that property, and `${/}` with `/`. `None` if a property is not set.
pub(crate) fn expand(mut text: &str, property: Lookup<'_>) -> Option<String> {
    let mut expanded = String::new();
    while let Some((before, rest)) = text.split_once("${")
        && let Some((name, after)) = rest.split_once(if rest.starts_with('{') { "}}" } else { "}" })
    {
        match name {
            "/" => expanded.extend([before, name]),
            // Java leaves `${{…}}` as it is.
            _ if name.starts_with('{') => expanded.extend([before, "${", name, "}}"]),
            _ => expanded.extend([before, &property(name)?]),
        }
        text = after;
    }
    Some(expanded + text)
}

fn defined(name: &str, variable: Lookup<'_>, is_server: bool) -> Option<String> {
    let applies = |name: &str| match name {
        "JAVA_DEBUG_OPTS" => variable("KAFKA_DEBUG").is_some_and(|value| !value.is_empty()),
        "EXTRA_ARGS" => is_server,
        _ => true,
    };
    let options = VARIABLES
        .into_iter()
        .filter(|(name, _)| applies(name))
        .flat_map(|(name, syntax)| split(&variable(name).unwrap_or_default(), syntax))
        .flat_map(|option| include(option, "@", Syntax::ArgumentFile))
        .flat_map(|option| include(option, "-XX:VMOptionsFile=", Syntax::Jvm));
    options.rev().find_map(|option| {
        let definition = option.strip_prefix("-D")?;
        let (key, value) = definition.split_once('=').unwrap_or((definition, ""));
        (key == name).then(|| value.to_owned())
    })
}

/// The options in the file that `option` names after `prefix`, or else `option` itself.
fn include(option: String, prefix: &str, syntax: Syntax) -> Vec<String> {
    match option.strip_prefix(prefix).map(read_file) {
        Some(Ok(bytes)) => split(&String::from_utf8_lossy(&bytes), syntax),
        _ => vec![option],
    }
}

fn split(text: &str, syntax: Syntax) -> Vec<String> {
    let is_file = syntax == Syntax::ArgumentFile;
    let mut options = Vec::new();
    let mut option = String::new();
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        quote.take_if(|_| is_file && matches!(c, '\n' | '\r'));
        match (c, quote) {
            _ if quote == Some(c) => quote = None,
            ('"' | '\'', None) if syntax != Syntax::Shell => quote = Some(c),
            ('#', None) if is_file => {
                option.clear();
                chars.find(|c| *c == '\n');
            }
            ('\\', Some(_)) if is_file => match chars.next() {
                Some('\n' | '\r') | None => chars = chars.as_str().trim_ascii_start().chars(),
                Some(c) => option.push("nrtf".find(c).map_or(c, |index| b"\n\r\t\x0c"[index].into())),
            },
            (_, None) if c.is_ascii_whitespace() => options.push(std::mem::take(&mut option)),
            _ => option.push(c),
        }
    }
    options.push(option);
    options
}

fn built_in(name: &str, variable: Lookup<'_>) -> Option<String> {
    let constant = match name {
        // Java prefers the account to the environment. Accounts from a directory service are not in the file.
        "user.name" => return account_field(0).or_else(|| variable("USER")).or_else(|| variable("LOGNAME")),
        "user.home" => return account_field(5).or_else(|| variable("HOME")),
        "user.dir" => return Some(std::env::current_dir().ok()?.display().to_string()),
        "java.home" => return variable("JAVA_HOME"),
        "kafka.logs.dir" => return variable("LOG_DIR"),
        "java.io.tmpdir" => "/tmp",
        "file.separator" => "/",
        "path.separator" => ":",
        "line.separator" => "\n",
        "os.name" if cfg!(target_os = "macos") => "Mac OS X",
        "os.name" => "Linux",
        _ => return None,
    };
    Some(constant.to_owned())
}

/// A field of the user's line in `/etc/passwd`.
fn account_field(index: usize) -> Option<String> {
    let uid = rustix::process::getuid().as_raw().to_string();
    let bytes = read_file("/etc/passwd").ok()?;
    let accounts = String::from_utf8_lossy(&bytes);
    let account = accounts.lines().find(|line| line.split(':').nth(2) == Some(&uid))?;
    account.split(':').nth(index).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_of_p(variables: &[(&str, &str)], is_server: bool) -> Option<String> {
        defined("p", &|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()), is_server)
    }

    #[test]
    fn the_command_line_overrides_all_variables_of_the_jvm_but_one() {
        let ascending =
            ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "KAFKA_HEAP_OPTS", "KAFKA_OPTS", "EXTRA_ARGS", "_JAVA_OPTIONS"];
        for pair in ascending.windows(2) {
            assert_eq!(value_of_p(&[(pair[0], "-Dp=1"), (pair[1], "-Dp=2 -Dp=3 -Dpp=4")], true).unwrap(), "3");
            assert_eq!(value_of_p(&[(pair[0], "-Dp=1"), (pair[1], "-Xmx1g")], true).unwrap(), "1");
        }
        assert_eq!(value_of_p(&[("EXTRA_ARGS", "-Dp=1"), ("JAVA_DEBUG_OPTS", "-Dp=2")], false), None);
        assert_eq!(value_of_p(&[("KAFKA_DEBUG", "y"), ("JAVA_DEBUG_OPTS", "-Dp=2")], false).unwrap(), "2");
    }

    #[test]
    fn the_jvm_removes_quotes_and_the_scripts_do_not() {
        for (variable, text, expected) in [
            ("KAFKA_OPTS", "-Da\n\t-Dp='a=b' -Db", "'a=b'"),
            ("KAFKA_OPTS", "-Dp=1 -Dp", ""),
            ("JAVA_TOOL_OPTIONS", r##"-Dp="a 'b"#\n' 'c"##, r"a 'b#\n c"),
            ("JDK_JAVA_OPTIONS", "'-Dp=a b' -Dq='c -Dp=d'", "a b"),
        ] {
            assert_eq!(value_of_p(&[(variable, text)], false).unwrap(), expected);
        }
    }

    #[test]
    fn options_may_be_in_files() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (prefix, text, expected) in
            [("@", "# it's\n-Dp=\"a #\\t\\\n  b\"\n# -Dp=c", "a #\tb"), ("-XX:VMOptionsFile=", "-Dp='a b'\n", "a b")]
        {
            std::fs::write(&file, text).unwrap();
            let options = format!("-Dp=1 {prefix}{}", file.path().display());
            assert_eq!(value_of_p(&[("KAFKA_OPTS", &options)], false).unwrap(), expected);
        }
    }

    #[test]
    fn references_are_expanded_once() {
        let property = |name: &str| built_in(name, &|_| Some("${x}".to_owned()));
        assert_eq!(expand("${java.io.tmpdir}${/}${{a}}${java.home}${b", &property).unwrap(), "/tmp/${{a}}${x}${b");
        assert!(expand("${user.home}${user.name}${user.dir}", &property).is_some());
        assert_eq!(expand("${unset}", &property), None);
    }
}
