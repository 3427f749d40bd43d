//! Error reporting for the commands that run a node or open its files.

use milena_cli::failure;
use milena_cli::output::escape;
use milena_format::DirectoryError;
use milena_log::LogError;
use milena_node::NodeError;
use milena_storage_tools::holder;

use crate::host::sandbox;

/// As [`failure::text`], with the suggested fixes for a node's errors.
pub fn text(error: &anyhow::Error) -> String {
    let text = failure::text(error);
    let advice = sandbox::advice(&text).or_else(|| advice(error));
    text + &advice.map(|advice| format!("  {}\n", escape(&advice))).unwrap_or_default()
}

/// A suggested fix for a startup error or a locked log directory.
fn advice(error: &anyhow::Error) -> Option<String> {
    let start = error.downcast_ref::<NodeError>();
    if start.is_some_and(NodeError::is_address_in_use) {
        let advice =
            "Is a broker already running? Choose another address with --listen HOST:PORT or the listeners setting.";
        return Some(advice.to_owned());
    }
    if let Some(NodeError::Directories(DirectoryError::NoneFormatted { .. } | DirectoryError::NotFormatted { .. })) =
        start
    {
        let advice =
            "A node of a cluster needs the id of that cluster: `milena storage format --cluster-id ID --config FILE`.";
        return Some(advice.to_owned());
    }
    if let Some(LogError::Locked { dir }) = error.downcast_ref() {
        return Some(format!("{}.", holder::advice(dir)));
    }
    let dir = start.and_then(NodeError::locked_dir)?;
    Some(format!("{}, or use another directory (--data-dir).", holder::advice(dir)))
}

#[cfg(test)]
mod tests {
    use anyhow::Error as Any;

    use super::*;

    #[test]
    fn a_locked_directory_is_reported_with_a_suggested_fix() {
        let dir = tempfile::tempdir().unwrap();
        let locked = || LogError::Locked { dir: dir.path().to_owned() };
        let advice = "\n  A broker is probably running on it: stop that broker first";
        assert!(text(&Any::from(locked())).ends_with(&format!("{advice}.\n")));
        let at_startup = text(&Any::from(NodeError::from(locked())));
        assert!(at_startup.ends_with(&format!("{advice}, or use another directory (--data-dir).\n")), "{at_startup}");
        let lock = std::fs::File::create(dir.path().join(".lock")).unwrap();
        assert_eq!(holder::holder(dir.path()), None);
        drop(lock);
    }
}
