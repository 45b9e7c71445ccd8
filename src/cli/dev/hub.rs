//! `repl dev --mercure`: a Mercure hub with a new secret.

use std::ffi::OsString;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::Context;
use uuid::Uuid;

use super::print_line;
use crate::mercure::PATH;

/// Creates a secret, and prints what an application needs. Returns the options for the nodes.
pub(super) fn prepare(directory: &Path, port: u16) -> anyhow::Result<Vec<OsString>> {
    let secret = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
    let path = directory.join("mercure.key");
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    file.and_then(|mut file| file.write_all(secret.as_bytes())).context("can't write the secret of the hub")?;

    let url = format!("http://127.0.0.1:{port}{PATH}");
    print_line(&format!(
        "for the .env of your application:\n\nMERCURE_URL={url}\nMERCURE_PUBLIC_URL={url}\nMERCURE_JWT_SECRET={secret}\n"
    ));

    let keys = ["--mercure-publisher-key-file", "--mercure-subscriber-key-file"];
    let keys = keys.into_iter().flat_map(|flag| [flag.into(), path.clone().into()]);
    Ok(keys.chain(["--mercure-anonymous", "--mercure-legacy-tokens"].map(OsString::from)).collect())
}
