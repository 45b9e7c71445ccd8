//! The fault of the compiler that `RetainedMessages` works around, reduced to a small program.

use std::process::Command;

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/builds/programs/miscompiled.rs");

/// The compiler that is known to have the fault, as `rustc --version --verbose` names it.
const FAULTY_LLVM: &str = "LLVM version: 23.1.5";

#[test]
#[ignore = "runs the compiler"]
fn a_function_that_is_never_inlined_avoids_the_fault_of_the_compiler() {
    assert_eq!(compile_and_run(&["--cfg", "workaround"]), "7");

    if stdout_of(Command::new("rustc").args(["--version", "--verbose"])).contains(FAULTY_LLVM) {
        assert_eq!(compile_and_run(&[]), "1", "the program no longer shows the fault");
    }
}

fn compile_and_run(options: &[&str]) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let program = dir.path().join("program");
    stdout_of(Command::new("rustc").args(["-O", PROGRAM, "-o"]).arg(&program).args(options));
    stdout_of(&mut Command::new(program))
}

fn stdout_of(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}
