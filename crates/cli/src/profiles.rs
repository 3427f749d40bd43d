//! Named client configurations: `milena/profiles/NAME.properties` in the user's config directory. The file `current` beside
//! them names the default.

use std::fs::{self, DirBuilder};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use milena_config::properties;

use crate::client_settings::{escape_credentials, java_name};
use crate::failure::{NotFound, usage};

const CURRENT: &str = "current";

fn directory() -> Result<PathBuf> {
    let base = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let base = base.or_else(|| Some(std::env::home_dir()?.join(".config")));
    Ok(base.context("profiles need HOME or XDG_CONFIG_HOME")?.join("milena/profiles"))
}

/// The file of a profile that may not exist yet.
pub fn path(name: &str) -> Result<PathBuf> {
    if !name.starts_with(char::is_alphanumeric) || !name.chars().all(|c| c.is_alphanumeric() || "._-".contains(c)) {
        return Err(usage!("profile `{name}`: expected a name of letters, digits, `.`, `_` and `-`, such as prod-eu"));
    }
    Ok(directory()?.join(format!("{name}.properties")))
}

/// The file of a profile that must exist.
pub fn find(name: &str) -> Result<PathBuf> {
    let missing = || NotFound(format!("there is no profile {name}; `milena profile list` shows the profiles")).into();
    Some(path(name)?).filter(|path| !matches!(path.try_exists(), Ok(false))).ok_or_else(missing)
}

/// The names of all profiles, sorted.
pub fn names() -> Result<Vec<String>> {
    let directory = directory()?;
    let entries = match fs::read_dir(&directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.with_context(|| format!("reading {}", directory.display()))?,
    };
    let names = entries.filter_map(|it| Some(it.ok()?.file_name().to_str()?.strip_suffix(".properties")?.to_owned()));
    let mut names: Vec<_> = names.filter(|name| path(name).is_ok()).collect();
    names.sort();
    Ok(names)
}

/// The name of the default profile.
pub fn current() -> Result<Option<String>> {
    let Some(path) = directory().ok().map(|it| it.join(CURRENT)).filter(|path| path.exists()) else { return Ok(None) };
    Ok(Some(read(&path)?.trim().to_owned()).filter(|name| !name.is_empty()))
}

/// Sets or clears the default profile.
pub fn set_current(name: Option<&str>) -> Result<()> {
    write(&directory()?.join(CURRENT), name.unwrap_or_default())
}

/// The text of a properties file.
pub fn read(path: &Path) -> Result<String> {
    properties::read_text(path).with_context(|| format!("reading {}", path.display()))
}

/// Replaces a file atomically. Only the user can read it.
pub fn write(path: &Path, text: &str) -> Result<()> {
    // A link stays a link.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let directory = path.parent().unwrap_or(&path);
    let replace = || {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(text.as_bytes())?;
        file.persist(&path)?.sync_all()
    };
    replace().with_context(|| format!("writing {}", path.display()))
}

/// Sets or removes a key in the text of a properties file. Other lines and comments stay.
pub fn edit(text: &str, key: &str, value: Option<&str>) -> Result<String> {
    let old = properties::parse(&escape_credentials(text))?;
    // The same setting under the other client's name could hide the new value.
    let is_replaced = |name: &str| name == key || (value.is_some() && java_name(name) == java_name(key));

    let (mut edited, mut is_continuation) = (String::new(), false);
    for (number, line) in (1..).zip(text.replace("\r\n", "\n").split_terminator(['\n', '\r'])) {
        if is_continuation || old.iter().any(|property| property.line == number && is_replaced(&property.name)) {
            is_continuation = (line.len() - line.trim_end_matches('\\').len()) % 2 == 1;
        } else {
            edited.extend([line, "\n"]);
        }
    }
    if let Some(value) = value {
        // A dangling backslash would join the new line to the last one.
        let gap = if edited.ends_with("\\\n") { "\n" } else { "" };
        edited.extend([gap, key, "=", &value.replace('\\', "\\\\").replace('\n', "\\n").replace('\r', "\\r"), "\n"]);
    }
    Ok(edited)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_takes_the_files_and_the_names_of_kcat() {
        let edited = edit("sasl.username=CORP\\user\nbootstrap.servers=a", "metadata.broker.list", Some("b")).unwrap();
        assert_eq!(edited, "sasl.username=CORP\\user\nmetadata.broker.list=b\n");
    }

    #[test]
    fn an_edit_replaces_whole_entries_and_keeps_the_rest() {
        let text = "# note\r\na = 1 \\\r\n  2\r\na: 3\r\nb=4\\";
        assert_eq!(edit(text, "a", None).unwrap(), "# note\nb=4\\\n");
        let edited = properties::parse(&edit(text, "a", Some("C:\\new\nb=é")).unwrap()).unwrap();
        assert_eq!(Vec::from_iter(edited.iter().map(|it| &it.value)), ["4", "C:\\new\nb=é"]);
    }
}
