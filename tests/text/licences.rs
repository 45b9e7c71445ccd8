//! THIRD-PARTY.txt lists every crate that the program is linked with. `make licences` writes it, and checks that all licences are
//! accepted, for which it needs further tools.

use std::collections::BTreeMap;

use crate::sources::{cargo, read};

/// Licences by crate and version.
type Crates = BTreeMap<String, String>;

/// The linked crates according to Cargo.lock.
fn linked() -> Crates {
    let mut cargo = cargo();
    cargo.args(["tree", "--locked", "--package", "repl", "--edges", "normal"]);
    cargo.args(["--prefix", "none", "--no-dedupe", "--format", "{p}\t{l}"]);
    let settings = read("deploy/licences/about.toml");
    let targets = settings.lines().find_map(|line| line.strip_prefix("targets = ")).expect("a list of targets");
    for target in targets.split('"').skip(1).step_by(2) {
        cargo.args(["--target", target]);
    }
    let output = cargo.output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).expect("UTF-8");
    let crates = lines.lines().filter(|line| !line.is_empty()).map(|line| {
        let (package, licences) = line.split_once('\t').expect("the requested format");
        // A path or `(proc-macro)` may follow the version.
        let [name, version, ..] = package.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        (format!("{name} {}", version.trim_start_matches('v')), licences.to_owned())
    });
    crates.collect()
}

/// The crates in THIRD-PARTY.txt.
fn listed() -> Crates {
    let text = read("THIRD-PARTY.txt");
    let rule = format!("{}\n", "-".repeat(80));
    let mut crates = Crates::new();
    for part in text.split(&rule).skip(1) {
        let (licence, users) =
            part.lines().next().and_then(|line| line.split_once(": ")).expect("a licence and crates");
        for user in users.split(", ") {
            *crates.entry(user.to_owned()).or_default() += &format!("{licence}\n");
        }
    }
    crates
}

#[test]
fn every_linked_crate_is_listed_with_its_licence() {
    let (linked, listed) = (linked(), listed());
    let missing: Vec<_> = linked.keys().filter(|name| !listed.contains_key(*name)).collect();
    let superfluous: Vec<_> = listed.keys().filter(|name| !linked.contains_key(*name)).collect();
    assert!(
        missing.is_empty() && superfluous.is_empty(),
        "missing {missing:?}, superfluous {superfluous:?}: make licences"
    );
    for (name, licences) in listed {
        for licence in licences.lines() {
            assert!(linked[&name].contains(licence), "{name} has the licence {}, and not {licence}", linked[&name]);
        }
    }
}
