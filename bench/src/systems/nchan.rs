//! Nchan, the publish/subscribe module of nginx.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::server::{Server, configure, free_address};
use super::{Setup, StartedSystem};

pub(super) const REQUIRED_FILES: &[&str] = &["nginx", "ngx_nchan_module.so"];

pub(super) async fn start(setup: &Setup, dir: &Path) -> Result<StartedSystem> {
    let address = free_address()?;
    let file = dir.join("nginx.conf");
    let module = setup.find("ngx_nchan_module.so").context("can't find the Nchan module")?;
    let values = [
        ("module", &*module.to_string_lossy()),
        ("listen", &address.to_string()),
        ("user", if rustix::process::geteuid().is_root() { "user root;" } else { "" }),
    ];
    configure(&file, include_str!("../../peers/nchan/nginx.conf"), &values)?;
    fs::create_dir(dir.join("logs")).context("can't create the log directory")?;
    let mut command = setup.program("nginx")?;
    command.arg("-p").arg(dir).arg("-c").arg(&file);
    let mut server = Server::start(command, &dir.join("log"))?;
    server.wait_for_port(address).await?;
    let version = format!("on nginx {}", setup.version("nginx", "-v")?);
    Ok(StartedSystem::sse(version, address, ["/publish/bench", "/subscribe/bench"], vec![server]))
}
