//! The `repl` program.

use std::env;
use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Uses mimalloc, because a published message is allocated on one thread and freed on another, which causes lock
/// contention in glibc's allocator.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    repl::cli::run(env::args_os(), env::vars_os())
}
