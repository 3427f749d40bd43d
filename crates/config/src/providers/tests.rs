//! The expected values are those of Apache Kafka 4.4.0.

use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::files::{MAX_FILES, MAX_TOTAL_BYTES};
use super::*;

/// Set by cargo for the test process.
const VARIABLE: (&str, &str) = ("CARGO_PKG_NAME", "milena-config");

/// Resolves `text` with one provider `p`; `@` stands for a directory with a few files.
fn resolve(class: &str, parameter: Option<(&str, &str)>, text: &str) -> Result<String, String> {
    let root = TempDir::new().unwrap();
    let at = root.path().to_str().unwrap();
    fs::create_dir(root.path().join("in")).unwrap();
    fs::write(root.path().join("out"), "rack=outside").unwrap();
    fs::write(root.path().join("in/values"), "rack = zürich\nnested=${p:@/out:rack}").unwrap();
    fs::write(root.path().join("in/rack"), "r8\n").unwrap();
    fs::write(root.path().join("in/long"), "x".repeat(MAX_EXPANSION_BYTES)).unwrap();
    symlink("../out", root.path().join("in/link")).unwrap();
    let mut settings = vec![
        ("value".to_owned(), text.replace('@', at)),
        ("config.providers".to_owned(), "p".to_owned()),
        ("config.providers.p.class".to_owned(), format!("{PACKAGE}{class}ConfigProvider")),
    ];
    settings.extend(parameter.map(|(key, value)| (format!("config.providers.p.param.{key}"), value.replace('@', at))));
    resolve_all(&mut settings).map_err(|error| error.to_string().replace(at, "@"))?;
    Ok(settings[0].1.replace(at, "@"))
}

#[track_caller]
fn assert_unresolved(class: &str, parameter: Option<(&str, &str)>, text: &str) {
    assert_eq!(resolve(class, parameter, text).as_deref(), Ok(text));
}

#[test]
fn the_file_provider_reads_a_key_of_a_properties_file() {
    assert_eq!(resolve("File", None, "a-${p:@/in/values:rack}-${p:@/out:rack}").unwrap(), "a-zürich-outside");
    assert_eq!(resolve("File", None, "${p:@/in/values:nested}").unwrap(), "${p:@/out:rack}");
    assert_unresolved("File", None, "${p:@/in/values:none} ${p:rack}");
    for path in ["@/none", "@/in", "/dev/zero"] {
        let error = resolve("File", None, &format!("${{p:{path}:rack}}")).unwrap_err();
        assert!(error.starts_with(&format!("Could not read properties from file {path}: ")), "{error}");
    }
}

#[test]
fn the_directory_provider_reads_a_whole_file() {
    assert_eq!(resolve("Directory", None, "a${p:@/in:rack}b").unwrap(), "ar8\nb");
    // Kubernetes mounts each key of a secret as a link.
    assert_eq!(resolve("Directory", None, "${p:@/in:link}").unwrap(), "rack=outside");
    assert_unresolved("Directory", None, "${p:@:in/rack} ${p:@/in:../out} ${p:@/none:rack} ${p:@:in} ${p:rack}");
    assert!(resolve("Directory", None, "${p:@/in:long}${p:@/in:long}").unwrap_err().contains("more than 1048576"));
}

#[test]
fn allowed_paths_limit_the_file_and_directory_providers() {
    let inside = Some(("allowed.paths", "@/in,"));
    assert_eq!(resolve("File", inside, "${p:@/in/values:rack}").unwrap(), "zürich");
    assert_unresolved("File", inside, "${p:@/out:rack} ${p:@/in/../out:rack} ${p:@/in/link:rack} ${p:@/in/none:rack}");
    assert_eq!(resolve("Directory", inside, "${p:@/in:rack}").unwrap(), "r8\n");
    assert_unresolved("Directory", inside, "${p:@:out} ${p:@/in/..:out}");
    assert_eq!(resolve("File", Some(("allowed.paths", "in")), "").unwrap_err(), "Path in is not absolute");
    assert_eq!(resolve("File", Some(("allowed.paths", "@/i")), "").unwrap_err(), "Path @/i does not exist");
}

#[test]
fn the_environment_provider_reads_the_variables_that_its_pattern_matches() {
    let (name, value) = VARIABLE;
    let text = "${p:V}${p::V}${q:V}${p:NO_SUCH_NAME}${V}$${p:V}${x${p:V}${p:}${p:V".replace('V', name);
    let expected = format!("{value}{value}${{q:V}}${{p:NO_SUCH_NAME}}${{V}}${value}${{x${{p:V}}${{p:}}${{p:V");
    assert_eq!(resolve("EnvVar", None, &text).unwrap(), expected.replace('V', name));
    let reference = format!("${{p:{name}}}");
    assert_eq!(resolve("EnvVar", Some(("allowlist.pattern", "X|^CARGO_.*")), &reference).unwrap(), value);
    assert_unresolved("EnvVar", Some(("allowlist.pattern", "CARGO")), &reference);
    assert!(resolve("EnvVar", Some(("allowlist.pattern", "a)|(b")), "").is_err());
    let error = resolve("EnvVar", None, "${p:HOME:-default}").unwrap_err();
    assert_eq!(error, "Path is not supported for EnvVarConfigProvider, invalid value 'HOME'");
}

#[test]
fn a_class_that_kafka_does_not_ship_is_an_error_only_in_a_reference() {
    assert_unresolved("Vault", None, "plain ${q:key}");
    let error = resolve("Vault", None, "${p:key}").unwrap_err();
    assert!(error.contains("config.providers.p.class: Could not load config provider class"), "{error}");
}

#[test]
fn a_file_is_read_once_however_its_path_is_written() {
    let root = TempDir::new().unwrap();
    let mut files = Files::default();
    for (slashes, content) in [(1, "k=first"), (2, "k=second")] {
        fs::write(root.path().join("values"), content).unwrap();
        symlink("values", root.path().join(format!("link{slashes}"))).unwrap();
        let path = format!("{}{}link{slashes}", root.path().display(), "/".repeat(slashes));
        assert_eq!(files.properties(Path::new(&path)).unwrap()["k"], "first");
    }
}

#[test]
fn the_number_and_the_total_size_of_files_are_limited() {
    assert!(resolve("Directory", None, &"${p:@/in:rack}".repeat(MAX_FILES)).is_ok());
    let error = resolve("Directory", None, &"${p:@/in:rack}".repeat(MAX_FILES + 1)).unwrap_err();
    assert!(error.contains("at most 256 files"), "{error}");
    let large = tempfile::NamedTempFile::new().unwrap();
    large.as_file().set_len(MAX_TOTAL_BYTES).unwrap();
    let error = resolve("File", None, &format!("${{p:@/out:rack}}${{p:{}:k}}", large.path().display())).unwrap_err();
    assert!(error.ends_with("16777216 bytes in total"), "{error}");
}
