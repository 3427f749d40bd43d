//! Macros that turn declarations into code that compiles only while the API matches them. The code never runs.
//!
//! Generic parameters go in square brackets: `Call::once['a, R: Request](a: Call<'a, R>) -> Call<'a, R>;`.

use std::panic::{RefUnwindSafe, UnwindSafe};

pub trait AutoTraits: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}

impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> AutoTraits for T {}

macro_rules! constants {
    ($($type:ty: $($constant:path),+;)*) => {
        $($(const _: $type = $constant;)+)*
    };
}

/// Constants of a type that have that type.
macro_rules! associated_constants {
    ($($type:ident { $($constant:ident),+ })*) => {
        $($(const _: $type = $type::$constant;)+)*
    };
}

macro_rules! same_types {
    ($($left:ty = $right:ty;)*) => {
        $(const _: fn($left) -> $right = |value| value;)*
    };
}

/// Structs that callers can build as literals, so that a new field breaks them.
macro_rules! struct_literals {
    ($($name:ident $(<$lifetime:lifetime>)? { $($field:ident: $type:ty),* })*) => {$(
        const _: fn($($type),*) -> $name$(<$lifetime>)? = |$($field),*| $name { $($field),* };
        public_fields! { $name$(<$lifetime>)? { $($field: $type),* } }
    )*};
}

macro_rules! public_fields {
    ($($owner:ty { $($field:tt: $type:ty),* })*) => {
        $($(const _: fn(&$owner) -> *const $type = |value| &raw const value.$field;)*)*
    };
}

/// Enums that may gain variants.
macro_rules! enum_variants {
    ($($name:ident $(<$argument:tt>)? {
        $($variant:ident $(($($element:ty),*))? $({ $($field:ident: $type:ty),* })?),*
    })*) => {$(
        const _: () = {
            type Enum = $name$(<$argument>)?;
            fn any<T>() -> T {
                unreachable!()
            }
            $(const _: fn() -> Enum =
                || Enum::$variant $(($(any::<$element>()),*))? $({ $($field: any::<$type>()),* })?;)*
        };
    )*};
}

/// Enums that callers can match without a wildcard, so that a new variant breaks them.
macro_rules! exhaustive_enums {
    ($($name:ident $(<$argument:tt>)? {
        $($variant:ident $(($($element:ty),*))? $({ $($field:ident: $type:ty),* })?),*
    })*) => {$(
        enum_variants! { $name$(<$argument>)? { $($variant $(($($element),*))? $({ $($field: $type),* })?),* } }
        const _: fn($name$(<$argument>)?) = |value| match value { $($name::$variant { .. } => {})* };
    )*};
}

macro_rules! implements {
    ($($($type:ty),+: [$($bounds:tt)+];)*) => {$(
        const _: () = {
            const fn check<T: $($bounds)+>() {}
            $(check::<$type>();)+
        };
    )*};
}

macro_rules! fns {
    ($($($path:ident)::+ $([$($generics:tt)*])? ($($argument:ident: $type:ty),*) $(-> $output:ty)?;)*) => {$(
        const _: () = {
            fn call<$($($generics)*)?>($($argument: $type),*) $(-> $output)? {
                $($path)::+($($argument),*)
            }
        };
    )*};
}

macro_rules! const_fns {
    ($($($path:ident)::+ $([$($generics:tt)*])? ($($argument:ident: $type:ty),*) -> $output:ty;)*) => {$(
        const _: () = {
            const fn call<$($($generics)*)?>($($argument: $type),*) -> $output {
                $($path)::+($($argument),*)
            }
        };
    )*};
}

/// Async functions whose futures are `Send`.
macro_rules! async_fns {
    ($($($path:ident)::+ $([$($generics:tt)*])? ($($argument:ident: $type:ty),*) $(-> $output:ty)?;)*) => {$(
        const _: () = {
            async fn call<$($($generics)*)?>($($argument: $type),*) $(-> $output)? {
                $crate::released_api::pin::sendable($($path)::+($($argument),*)).await
            }
        };
    )*};
}

pub fn sendable<F: Future + Send>(future: F) -> F {
    future
}

pub(super) use {
    associated_constants, async_fns, const_fns, constants, enum_variants, exhaustive_enums, fns, implements,
    public_fields, same_types, struct_literals,
};
