//! What a caller may do.

/// What a request does to a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Sees its name in a list.
    List,
    /// Reads, looks up or checks against its versions.
    Read,
    /// Adds a version.
    Register,
    /// Deletes versions.
    Delete,
    /// Reads its config or mode.
    ReadConfig,
    /// Changes its config.
    AlterConfig,
    /// Changes its mode.
    AlterMode,
}

/// The rights of one caller.
pub trait Rights: Send + Sync {
    /// Whether `action` is allowed on a qualified subject. `None` is the whole registry or a context.
    fn allows(&self, action: Action, subject: Option<&str>) -> bool;
}

/// Allows everything.
#[derive(Debug, Clone, Copy)]
pub struct AllRights;

impl Rights for AllRights {
    fn allows(&self, _: Action, _: Option<&str>) -> bool {
        true
    }
}
