//! Switches guards off at run time. `make mutants` adds this module to its copy of the crate.
//!
//! The switches are files, since tests start nodes with an empty environment. Each test has its own `/run`.

use std::fs::{self, File};
use std::io::Write as _;

/// Whether the guard with this id is switched on.
macro_rules! is_on {
    ($id:literal) => {{
        static IS_ON: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
        *IS_ON.get_or_init(|| $crate::switch::reach($id))
    }};
}

/// Makes a call that syncs, unless its guard is switched off.
macro_rules! sync {
    ($id:literal, $call:expr) => {
        if $crate::switch::is_on!($id) { $call } else { Ok(()) }
    };
}

pub(crate) use {is_on, sync};

/// Records that the process has reached a guard, and returns whether that is switched on.
pub(crate) fn reach(id: &str) -> bool {
    if let Ok(mut reached) = File::options().append(true).open("/run/mutants/reached") {
        let _ = reached.write_all(format!("{id}\n").as_bytes());
    }
    !fs::read_to_string("/run/mutants/off").is_ok_and(|off| off.contains(id))
}
