//! The files of deploy/ for systemd and Debian, as far as they can be checked without running them.

use std::fs;
use std::process::Command;

use crate::support::program::repl;
use crate::support::repository::read;

#[test]
#[ignore = "needs systemd-analyze"]
fn systemd_accepts_the_unit() {
    let directory = tempfile::tempdir().expect("a directory");
    let unit = directory.path().join("repl.service");
    let text = read("deploy/systemd/repl.service").replace("=repl ", concat!("=", env!("CARGO_BIN_EXE_repl"), " "));
    fs::write(&unit, text).expect("written");
    let output = Command::new("systemd-analyze").arg("verify").arg(&unit).output().expect("it is installed");
    let text = String::from_utf8_lossy(&output.stderr);
    // systemd-analyze checks other units, too.
    let ours: Vec<_> = text.lines().filter(|line| line.contains("repl.service")).collect();
    assert!(ours.is_empty(), "{ours:?}");

    // 100 is a service without any restriction.
    let exposure_max = "--threshold=20";
    let mut security = Command::new("systemd-analyze");
    let output =
        security.args(["security", "--offline=true", exposure_max]).arg(&unit).output().expect("systemd-analyze runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("Overall exposure level"), "{text}");
}

#[test]
fn the_debian_config_file_is_valid_as_shipped_and_with_all_settings_uncommented() {
    let file = read("deploy/debian/repl.toml");
    let is_setting = |line: &str| line.split_once(" = ").is_some_and(|(name, _)| !name.contains(' '));
    let proposed = file.lines().map(|line| line.strip_prefix("# ").filter(|line| is_setting(line)).unwrap_or(line));
    let proposed = proposed.collect::<Vec<_>>().join("\n");
    assert_ne!(proposed, file.trim_end());

    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("repl.toml");
    for text in [file, proposed] {
        let here = |name: &str| directory.path().join(name).to_str().expect("UTF-8").to_owned();
        fs::write(here("cluster-secret"), "0123456789abcdef").expect("written");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key");
        fs::write(here("token-key.pem"), key.public_key_pem()).expect("written");
        fs::write(&path, text.replace("/etc/repl", &here("")).replace("/var/lib/repl", &here("data")))
            .expect("written");
        let output = repl(&["config", "check", "--config"]).arg(&path).output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
