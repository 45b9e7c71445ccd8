//! `make verify` compiles each dependency once, with the features that it has for tests. They must be those of a user's build, or
//! the tests would pass for a program that behaves differently there, or doesn't compile.

use std::collections::{BTreeMap, BTreeSet};

use crate::sources::cargo;

/// Features that only tests have. None changes what a crate does, nor offers anything that the program would call.
const HARMLESS: [&str; 4] = ["memchr/use_std", "scopeguard/default", "scopeguard/use_std", "tokio/test-util"];

/// The features, as `crate/feature`, by crate and version.
fn features(arguments: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut cargo = cargo();
    cargo.args(["tree", "--locked", "--prefix", "none", "--format", "{p}\t{f}\t"]);
    let output = cargo.args(arguments.split(' ')).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut crates = BTreeMap::<_, BTreeSet<_>>::new();
    for line in String::from_utf8(output.stdout).expect("UTF-8").lines() {
        let [package, features, _] = line.split('\t').collect::<Vec<_>>()[..] else { continue };
        let (name, _) = package.split_once(' ').expect("a name and a version");
        let features = features.split_terminator(',').map(|feature| format!("{name}/{feature}"));
        crates.entry(package.to_owned()).or_default().extend(features);
    }
    crates
}

#[test]
fn dev_dependencies_and_the_benchmark_enable_only_allowlisted_extra_cargo_features() {
    let users = features("--package repl --edges normal,no-proc-macro");
    let tests = features("--workspace --edges normal,dev,no-proc-macro");
    let added: Vec<_> = users.iter().flat_map(|(package, features)| tests[package].difference(features)).collect();
    assert_eq!(added, HARMLESS);
}
