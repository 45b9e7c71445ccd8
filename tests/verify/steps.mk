# The steps of `make verify`, and what each needs first. Each is also a target of its own, and the tests take ARGS.

# Started in this order, as far as their prerequisites allow: cheap checks first, then the longest tests.
QUICK_CHECKS := check-format check-text check-pages check-scripts check-client check-python check-go
CHECKS := $(QUICK_CHECKS) check-lints
CORE_TESTS := test-it release-build test-client old-build old-clients test-python test-browser test-guides test-durability \
	test-upgrade test-builds test-go test-unit test-h2spec
RELEASED_TESTS := test-released-client test-released-it test-released-python
TESTS := $(CORE_TESTS) $(RELEASED_TESTS) test-mercure test-crashes test-leaks test-openapi test-engines test-containers test-bench test-packages test-doc test-checks
STEPS := setup client $(CHECKS) check-docs build $(TESTS) test-chaos test-balance
.PHONY: linters $(STEPS)

# The step that installs the checks' tools. `setup` includes `linters`, and the two must not write to the same folders at once.
INSTALL := $(if $(filter-out linters client providers $(CHECKS) check-docs,$(MAKECMDGOALS)),setup,linters)

# `all` and `repeat` set it to a wrapper that records the step.
STEP :=

# Only when `all` runs the steps. Steps that compile go in turn, since cargo locks its folder.
ifdef IN_ORDER
check-lints: check-format check-text check-pages
check-docs: check-lints
build $(TESTS): $(filter $(MAKECMDGOALS),$(CHECKS) check-docs)
# Otherwise make would pass over test-client, the longest step, and run it last.
build: client
# These two need the cores for themselves.
test-chaos: $(filter $(MAKECMDGOALS),$(TESTS))
test-balance: test-chaos
endif

# The binary of `make run`.
RELEASE_PROGRAM = $(abspath $(TARGET))/release/repl

# `make verify-core` leaves out the console, the examples, and most guides. It runs the clients' tests and half of the chaos
# scenarios with the binary of `make run`.
ifdef CORE_ONLY
test-browser: ARGS = $(addsuffix .test.js,readme cookie failover http2 origins rights streams)
test-it: ARGS = --skip scaling::a_cluster_grows
test-guides: ARGS = $(addsuffix .test.js,first-application alerts dashboard proxies webhook)
test-client test-python test-go test-chaos: release-build
CLIENTS_PROGRAM = env PROGRAM=$(or $(PROGRAM),$(RELEASE_PROGRAM))
CHAOS_PROGRAMS = env REPL_CHAOS_SECOND_PROGRAM=$(RELEASE_PROGRAM)
endif

# One build for `make start`, `make test` and all steps, so that a test that has failed runs again without compiling. Incremental compilation and line
# numbers would only slow it down. With QUICK=1 it is that of `cargo test`, which is slower to run, and quicker after an edit.
BUILD = $(if $(QUICK),,CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/tests/verify/optimise")
CARGO_TEST = env $(BUILD) UPDATE_GOLDENFILES= $(CARGO) test --workspace --locked
SELECTED_TEST = tests/verify/require-tests $(CARGO_TEST)
TIMED_TEST = $(SELECTED_TEST) --config 'target."cfg(unix)".runner = "tests/verify/timed"'

# Which tests of the broker a step runs: all, or in `make verify-core` those that `make test` ignores.
BROKER_TESTS = $(if $(CORE_ONLY),--ignored,--include-ignored) --skip child_process_main

SEEDS = $(if $(SEED),REPL_SIMULATION_SEED=$(SEED) REPL_FUZZ_SEED=$(SEED))

setup:
	$(STEP) tests/verify/setup

linters:
	$(STEP) tests/verify/setup linters

check-format:
	$(STEP) $(CARGO) fmt --all --check

check-text:
	$(STEP) $(TIMED_TEST) --test text -- $(ARGS)

check-pages: client
	$(STEP) tests/verify/pages

check-scripts: $(INSTALL)
	$(STEP) tests/lint/run

check-client: $(INSTALL)
	$(STEP) tests/verify/npm-run clients/ts check

check-python: $(INSTALL)
	$(STEP) clients/python/check

check-go: $(INSTALL)
	$(STEP) clients/go/check

check-lints:
	$(STEP) $(CARGO) clippy --workspace --locked --all-targets -- -D warnings

# This also checks the links of private items, and of hidden modules, for which rustdoc writes no pages.
# There are no examples, but asking for them gives the dependencies the features that clippy has checked them with.
check-docs:
	$(STEP) env RUSTDOCFLAGS="-D warnings -A rustdoc::private-intra-doc-links" \
		$(CARGO) doc --workspace --locked --no-deps --document-private-items --lib --bin repl-bench --examples

# `find` prints something if a source is newer than the build, or if there is no build.
client: $(INSTALL)
	$(STEP) $(if $(shell find clients/ts/src clients/ts/scripts clients/ts/*.json -newer clients/ts/dist/index.js 2>&1),tests/verify/npm-run clients/ts build,true)

# All programs and tests at once: the suites run the program that is built for tests/it.
build:
	$(STEP) $(CARGO_TEST) --no-run $(if $(CORE_ONLY),--test it)

release-build:
	$(STEP) $(CARGO) build --release --locked

old-build: build
	$(STEP) env $(BUILD) RUSTC_WORKSPACE_WRAPPER= tests/verify/build-revision $(FROM) $(TARGET)/upgrade

old-clients: setup
	$(STEP) tests/released/clients/build $(FROM) $(TARGET)/upgrade-clients

test-unit: build
	$(STEP) env $(SEEDS) $(TIMED_TEST) --lib -- $(BROKER_TESTS) $(ARGS)

test-doc: build
	$(STEP) $(SELECTED_TEST) --doc -- $(ARGS)

# These tests wait for timers and other processes about half of the time.
test test-it test-released-it: export RUST_TEST_THREADS ?= $(shell echo $$((2 * $$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN))))

test-it: setup build
	$(STEP) tests/verify/own-network $(TIMED_TEST) --test it -- $(BROKER_TESTS) \
		--skip guarantees_under_faults --skip rolling_upgrade --skip soak:: --skip an_optimised_build $(ARGS)

test-chaos: setup build
	$(STEP) tests/verify/own-network $(CHAOS_PROGRAMS) $(TIMED_TEST) --test it -- --include-ignored $(or $(ARGS),guarantees_under_faults)

# Another build than that of `make run`: make test-builds PROGRAM=path/to/repl.
test-builds: build $(if $(PROGRAM),,release-build)
	$(STEP) env REPL_OPTIMISED_PROGRAM=$(abspath $(or $(PROGRAM),$(RELEASE_PROGRAM))) $(addprefix REPL_BUILDS_SEED=,$(SEED)) \
		$(TIMED_TEST) --test it -- --include-ignored $(or $(ARGS),an_optimised_build)

test-durability: setup build
	$(STEP) $(TIMED_TEST) --test durability -- $(BROKER_TESTS) $(ARGS)

test-crashes: setup build
	$(STEP) tests/crashes/run $(or $(ARGS),--sample 25 $(addprefix --seed=,$(SEED)))

test-leaks: build
	$(STEP) $(TIMED_TEST) --test leaks -- $(BROKER_TESTS) $(ARGS)

test-bench: setup build
	$(STEP) $(TIMED_TEST) --bin repl-bench --test smoke --no-fail-fast -- --include-ignored $(ARGS)

test-upgrade: old-build old-clients
	$(STEP) env REPL_UPGRADE_FROM=$(abspath $(TARGET))/upgrade/debug/repl REPL_UPGRADE_CLIENTS=$(abspath $(TARGET))/upgrade-clients \
		$(TIMED_TEST) --test it -- --include-ignored $(or $(ARGS),rolling_upgrade)

test-containers: setup old-build
	$(STEP) env FROM=$(FROM) tests/containers/run $(ARGS)

test-released-it: old-build
	$(STEP) env $(BUILD) RUSTC_WORKSPACE_WRAPPER= tests/released/run $(FROM) it $(ARGS)

test-released-client test-released-python: test-released-%: client build
	$(STEP) tests/released/run $(FROM) $* $(ARGS)

test-checks: setup
	$(STEP) tests/verify/run $(ARGS)

test-client: client build
	$(STEP) $(CLIENTS_PROGRAM) clients/ts/run $(ARGS)

test-python: setup build
	$(STEP) $(CLIENTS_PROGRAM) clients/python/run $(ARGS)

test-go: setup build
	$(STEP) $(CLIENTS_PROGRAM) clients/go/run $(ARGS)

test-balance: client build
	$(STEP) tests/browser/run balance.test.js

# The examples and guides use the client.
test-browser test-engines test-guides: client

test-browser test-engines test-guides test-h2spec test-mercure test-openapi test-packages: test-%: setup build
	$(STEP) tests/$*/run $(ARGS)
