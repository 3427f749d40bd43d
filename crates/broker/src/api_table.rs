//! Renders the registry as the API table of `docs/reference/compatibility.md`.

use milena_protocol::{ApiKey, apis};

use crate::handlers;

/// Marks the start of the table in the page.
const BEGIN: &str = "<!-- apis:begin -->\n";
/// Marks its end.
const END: &str = "<!-- apis:end -->";

/// Returns `page` with the table regenerated, or `None` if the markers are missing.
pub fn refresh(page: &str) -> Option<String> {
    let (before, rest) = page.split_once(BEGIN)?;
    let (_, after) = rest.split_once(END)?;
    Some(format!("{before}{BEGIN}{}{END}{after}", table()))
}

/// One row per served API, followed by the broker APIs that are not served.
fn table() -> String {
    let mut out = "| API | key | versions |\n|---|---|---|\n".to_owned();
    let served = handlers::apis();
    for api in &served {
        let (ApiKey(key), name) = (api.key, api.key.name());
        out += &format!("| {name} | {key} | {} to {} |\n", api.versions.start(), api.versions.end());
    }
    let missing =
        apis().filter(|api| api.on_broker && served.iter().all(|served| served.key != api.key)).map(|api| api.name);
    let missing: Vec<_> = missing.collect();
    if !missing.is_empty() {
        out += &format!("\nNot served: {}.\n", missing.join(", "));
    }
    out
}
