//! Compatibility levels and modes.

use milena_schema::Direction::{self, Backward, Forward};

use crate::error::{Code, Result};

/// The config field that holds the level.
pub(crate) const LEVEL: &str = "compatibilityLevel";

/// A compatibility level.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Level {
    pub(crate) name: &'static str,
    pub(crate) directions: &'static [Direction],
}

impl Level {
    pub(crate) const DEFAULT: Self = Self { name: "BACKWARD", directions: &[Backward] };
    const ALL: [Self; 7] = [
        Self { name: "NONE", directions: &[] },
        Self::DEFAULT,
        Self { name: "BACKWARD_TRANSITIVE", directions: &[Backward] },
        Self { name: "FORWARD", directions: &[Forward] },
        Self { name: "FORWARD_TRANSITIVE", directions: &[Forward] },
        Self { name: "FULL", directions: &[Backward, Forward] },
        Self { name: "FULL_TRANSITIVE", directions: &[Backward, Forward] },
    ];

    pub(crate) fn parse(name: &str) -> Result<Self> {
        Self::ALL.into_iter().find(|level| level.name.eq_ignore_ascii_case(name)).ok_or_else(|| {
            let names = Self::ALL.map(|level| level.name).join(", ");
            Code::InvalidLevel.error(format!("Invalid compatibility level '{name:.100}'. Valid values are {names}."))
        })
    }

    pub(crate) fn is_transitive(self) -> bool {
        self.name.ends_with("_TRANSITIVE")
    }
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
