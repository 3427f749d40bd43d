//! Recognizes the warnings that no node may log in a real or simulated cluster that has had no damage.

/// Whether a warning reports damaged, lost or given up records.
#[must_use]
pub fn reports_damage(warning: &str) -> bool {
    let warning = warning.to_lowercase();
    let phrases =
        ["damaged", "corrupt", "has lost", "have lost", "are lost", "incomplete", "*.cut", "stray", "unclean"];
    phrases.iter().any(|phrase| warning.contains(phrase))
}

/// Whether a warning reports that a replica copies a log that it already has.
#[must_use]
pub fn reports_second_copy(warning: &str) -> bool {
    warning.contains("afresh")
}
