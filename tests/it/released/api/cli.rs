//! `repl::cli` as released in 64f7c26. This file never changes: see [`super`].

use std::ffi::OsString;
use std::process::ExitCode;

use repl::cli::{EXIT_CODES, banner, run};
use repl::server::StartupReport;

const _: [(u8, &str); 8] = EXIT_CODES;
const _: fn(&StartupReport) -> String = banner;
fn call_run(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> ExitCode {
    run(arguments, environment)
}
