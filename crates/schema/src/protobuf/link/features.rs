//! How a field is encoded, which follows from the syntax or from an edition's features.

use crate::protobuf::ast::{Constant, File, Options, Syntax, option, text_option};

#[derive(Clone, Copy)]
pub(super) struct Features {
    pub(super) syntax: Syntax,
    pub(super) has_presence: bool,
    pub(super) is_required: bool,
    pub(super) is_packed: bool,
    /// Whether messages are encoded as groups.
    pub(super) is_delimited: bool,
}

impl Features {
    pub(super) fn of(file: &File) -> Self {
        let syntax = file.syntax.unwrap_or(Syntax::Proto2);
        let defaults = Self {
            syntax,
            has_presence: syntax != Syntax::Proto3,
            is_required: false,
            is_packed: syntax != Syntax::Proto2,
            is_delimited: false,
        };
        defaults.with(&file.options)
    }

    pub(super) fn with(mut self, options: &Options) -> Self {
        if self.syntax != Syntax::Editions {
            return self;
        }
        let feature = |name: &str| match option(options, "features") {
            Some(Constant::Message(features)) if option(features, name).is_some() => text_option(features, name),
            _ => text_option(options, &format!("features.{name}")),
        };
        if let Some(presence) = feature("field_presence") {
            self.has_presence = presence != "IMPLICIT";
            self.is_required = presence == "LEGACY_REQUIRED";
        }
        self.is_packed = feature("repeated_field_encoding").map_or(self.is_packed, |encoding| encoding == "PACKED");
        self.is_delimited = feature("message_encoding").map_or(self.is_delimited, |encoding| encoding == "DELIMITED");
        self
    }
}
