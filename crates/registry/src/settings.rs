//! Compatibility levels and modes.

use milena_schema::Level;

use crate::error::{Code, Result};

/// The config field that holds the level.
pub(crate) const LEVEL: &str = "compatibilityLevel";

pub(crate) fn parse_level(name: &str) -> Result<Level> {
    Level::from_name(name).ok_or_else(|| {
        let names = Level::ALL.map(|level| level.name).join(", ");
        Code::InvalidLevel.error(format!("Invalid compatibility level '{name:.100}'. Valid values are {names}."))
    })
}

/// Which writes a scope takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    ReadWrite,
    ReadOnly,
    /// Read-only, whatever the modes of narrower scopes are.
    ReadOnlyOverride,
    Import,
}

impl Mode {
    const ALL: [Self; 4] = [Self::ReadWrite, Self::ReadOnly, Self::ReadOnlyOverride, Self::Import];

    pub(crate) fn parse(name: &str) -> Result<Self> {
        Self::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
            let names = Self::ALL.map(Self::name).join(", ");
            Code::InvalidMode.error(format!("Invalid mode '{name:.100}'. Valid values are {names}."))
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ReadWrite => "READWRITE",
            Self::ReadOnly => "READONLY",
            Self::ReadOnlyOverride => "READONLY_OVERRIDE",
            Self::Import => "IMPORT",
        }
    }
}
