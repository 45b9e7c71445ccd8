//! Backups, and disaster recovery with `repl backup restore` and `repl recover`.

mod diverged_volumes;
mod overwriting;
mod recover_command;
mod restored_volumes;
mod save_and_restore;
