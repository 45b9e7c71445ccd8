//! `LD_PRELOAD` libraries that replace functions of libc for a node. The program is unchanged.

use std::path::Path;
use std::process::Command;

use crate::skip::skip;

/// Compiles such a library from a file in this directory. `false`, and a skip, if that fails.
pub(super) fn compile(source: &str, library: &Path) -> bool {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/cluster").join(source);
    let made = Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(library).arg(path).output();
    let reason = match made {
        Ok(output) if output.status.success() => return true,
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    skip(format!("cc can't compile {source}: {reason}"));
    false
}
