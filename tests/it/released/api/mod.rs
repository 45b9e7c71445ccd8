//! All that the crate made public in the released commit 64f7c26, one file for each module. Nothing here runs: the test
//! is that it compiles. It was generated once, from rustdoc's JSON of that commit, and **it never changes**.
//!
//! An error here means that programs written against the release no longer compile. Keep the old item, under
//! `src/compat` if it has a successor. A struct with only public fields can't gain a field, nor an enum a variant: add
//! a new type.
//!
//! A function is held by its coercion to a pointer or, if it is `async`, `const` or generic, by a function with the
//! same signature that calls it. Types are held by the macros below. The release has no public trait, and no type
//! without a path.

#![allow(dead_code, reason = "it is only type-checked")]
#![allow(deprecated, reason = "old names were released too")]
#![allow(unused_qualifications, reason = "a type is named by each of its paths")]
#![allow(clippy::too_many_arguments, clippy::type_complexity, reason = "the signatures are as they were released")]

use std::marker::PhantomData;

/// A struct has these public fields, with these types. Without `..` it has no others.
macro_rules! fields {
    ($name:ident $(<$argument:tt>)? { $($field:ident: $type:ty),* $(,)? }) => {
        const _: fn(&$name $(<$argument>)?) = |$name { $($field),* }| { $(has_type!($field, $type);)* };
    };
    ($name:ident { $($field:ident: $type:ty,)* .. }) => {
        const _: fn(&$name) = |$name { $($field,)* .. }| { $(has_type!($field, $type);)* };
    };
    ($name:ident($($type:ty),*)) => {
        const _: fn($($type),*) -> $name = $name;
    };
}

/// An enum has these variants and no others, each with just these fields.
macro_rules! variants {
    ($name:ident $(<$($lifetime:lifetime)? $($module:ident::$argument:ident)?>)? {
        $($variant:ident $(($($unnamed:ty),*))? $({ $($field:ident: $type:ty),* $(,)? })?),* $(,)?
    }) => {
        const _: () = {
            type Enum = $name $(<$($lifetime)? $($module::$argument)?>)?;
            fn take_apart(it: &Enum) {
                match it {
                    $($name::$variant $(($(wildcard!($unnamed)),*))? $({ $($field),* })? => {
                        $($(has_type!($field, $type);)*)?
                        constructor!($name::$variant $(, $($unnamed),*)?);
                    })*
                }
            }
        };
    };
}

/// A type implements these traits, and so their supertraits.
macro_rules! implements {
    ($type:ty: $($bounds:tt)*) => {
        const _: fn() = || {
            fn check<T: $($bounds)*>() {}
            check::<$type>();
        };
    };
}

/// Two paths name the same type.
macro_rules! same {
    ($one:ty = $other:ty) => {
        const _: std::marker::PhantomData<$one> = std::marker::PhantomData::<$other>;
    };
}

macro_rules! has_type {
    ($field:ident, $type:ty) => {
        let _: std::marker::PhantomData<$type> = super::type_of($field);
    };
}

macro_rules! constructor {
    ($variant:path) => {};
    ($variant:path, $($type:ty),*) => {
        let _: fn($($type),*) -> Enum = $variant;
    };
}

macro_rules! wildcard {
    ($type:ty) => {
        _
    };
}

/// Compares types exactly, where a reference would be coerced.
fn type_of<T>(_: &T) -> PhantomData<T> {
    PhantomData
}

// Each later release that added something has a file of its own.
mod added_in_0f0bc1d5;
mod added_in_a7eee100;
mod auth;
mod broker;
mod broker_frame;
mod cli;
mod client;
mod config;
mod consensus;
mod domain;
mod durations;
mod histogram;
mod http;
mod logging;
mod node;
mod peer;
mod rpc;
mod server;
mod state;
mod state_rows;
mod storage;
mod telemetry;
mod tls;
mod trace;
mod unwind_safety;
