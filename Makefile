# The commands for contributors and CI. `make` without a target lists them.
# A Mac has make 3.81, which must be able to read this file and steps.mk.

CARGO ?= cargo
# Arguments for the broker: make start ARGS="--listen 127.0.0.1:8000".
ARGS ?=

TARGET := $(or $(CARGO_TARGET_DIR),target)
# The last release. The test of an upgrade starts from it, and `make test-released` runs its tests.
FROM ?= 0e579ac3

# Property tests try the same cases in each run. To try others: make test PROPTEST_RNG_SEED=2.
export PROPTEST_RNG_SEED ?= 1
# The simulation and the fuzzers have fixed seeds. To use another: make verify SEED=5.
SEED ?=

include tests/verify/steps.mk

RELEASE_TEST = tests/verify/require-tests $(CARGO) test --release --locked

.DEFAULT_GOAL := help
.PHONY: help start run check test verify verify-core test-released test-kubernetes test-machine repeat fix macos arm64 newest cargo-install packages chaos crashes mutants scaling simulate upgrade failover soak soak-topics fuzz slowloris client-chaos client-model client-crowd providers golden licences pictures bench bench-released bench-clients bench-production bench-publish bench-fanout bench-idle bench-storage bench-costs bench-outbox bench-crowd bench-batteries

# Lists the targets that have a `##` comment, under the `##@` headings.
help:
	@awk -F ':.*## ' '/^##@ / { print gap substr($$0, 5); gap = "\n" } /^[a-z0-9-]+:.*## / { printf "  %-17s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Every day (see CONTRIBUTING.md)

# There are no examples, but asking for them gives the dependencies the features that they have in `make test`.
start: ## Start a broker from a quick build, which `make test` shares (ARGS="…" are its arguments)
	env $(BUILD) $(CARGO) build --locked --bin repl --examples
	"$(TARGET)/debug/repl" $(ARGS)

# The library is compiled twice, with and without its unit tests. Doing that in turn needs half of the memory.
test: ## Run the tests that need only Rust and a C compiler: the same as `cargo test`
	env $(BUILD) $(CARGO) test --locked --no-run --test '*'
	env $(BUILD) $(SEEDS) UPDATE_GOLDENFILES= $(CARGO) test --locked

check: ## Check format, lints and text, without running the program: for use before each commit
	@tests/verify/all linters client $(CHECKS)

fix: ## Apply clippy's automatic fixes, and format the code
	$(CARGO) clippy --workspace --fix --allow-dirty --allow-staged --all-targets
	$(CARGO) fmt --all

# Modules whose tests compare texts with files.
GOLDEN := problems scripts reference:: cli:: commands::usage:: config::

golden: linters ## Update the texts that tests compare with. Review the changes before you commit them
	UPDATE_GOLDENFILES=1 tests/verify/require-tests $(CARGO) test --workspace --locked --lib --test it -- --include-ignored $(GOLDEN)
	tests/verify/npm-run clients/ts docs
	tests/verify/setup helm
	deploy/helm/render

##@ The full test suite (see tests/README.md)

setup: ## Install what the full suite needs, including system packages (needs root)

# Incremental compilation would only slow down lints that run once.
verify: ## Install what tests need, and run every check and test (needs root). With STRICT=1, as in CI, a skipped test fails
	@CARGO_INCREMENTAL=0 tests/verify/all $(STEPS)

verify-core: ## Run what CI runs after `make check` and `make test`: the other tests of the broker and the clients
	@CORE_ONLY=1 tests/verify/all setup client build $(CORE_TESTS) test-chaos

test-released: ## Run the tests of the last release, unedited, against today's binary and clients
	@CORE_ONLY=1 tests/verify/all setup client build old-build $(RELEASED_TESTS)

test-kubernetes: setup client old-build ## Follow docs/kubernetes.md in a real Kubernetes, in namespaces of its own (needs root; 17 minutes)
	tests/kubernetes/setup
	FROM=$(FROM) tests/kubernetes/run $(ARGS)

# Without a build: make test-machine PROGRAM=path/to/repl OLD_PROGRAM=path/to/old/repl.
test-machine: $(if $(PROGRAM),,build) $(if $(OLD_PROGRAM),,old-build) ## Run the Debian package under systemd in qemu, and cut the power on three file systems (needs root)
	tests/machine/setup
	FROM=$(FROM) $(if $(PROGRAM),PROGRAM=$(abspath $(PROGRAM))) $(if $(OLD_PROGRAM),OLD_PROGRAM=$(abspath $(OLD_PROGRAM))) tests/machine/run $(ARGS)

# Other steps, or more often: make repeat STEPS="test-client test-browser" TIMES=10. Not test-chaos or test-balance, which need idle cores.
TIMES ?= 3

repeat: STEPS = $(filter-out release-build old-build old-clients test-doc $(RELEASED_TESTS),$(TESTS))
repeat: ## Run each suite three times on busy cores, and count failures by test (STEPS="…" and TIMES=… choose)
	@tests/verify/repeat "$(TIMES)" $(STEPS)

##@ Production and releases (see deploy/README.md)

run: ## Start a broker from the optimised build, for production and benchmarks (ARGS="…" are its arguments)
	$(CARGO) run --release --locked -- $(ARGS)

# The tests in tests/it that use code with a fallback for macOS: kills, disk space and stalled streams.
WITH_FALLBACKS := a_killed_node_restarts killing_all_nodes_at_once the_files_of_deleted_messages stalled_streams_are_closed

macos: QUICK = 1
macos: client ## On Linux: check that the program compiles for macOS, and test the fallbacks that it has there
	tests/macos/check
	$(SELECTED_TEST) --features fallbacks --test it -- --include-ignored $(WITH_FALLBACKS)
	tests/macos/run

# A part, without a build: make newest SUITES=tests/guides ARGS=html.test.js PROGRAM=path/to/repl.
SUITES ?= clients/python clients/ts tests/guides tests/browser tests/packages

newest: $(if $(PROGRAM),,setup build) ## Test the clients and the guides with the newest Node.js, npm, Python, packages and proxies
	tests/newest/run "$(SUITES)" $(ARGS)

cargo-install: ## Before a release: compile and install the last commit with `cargo install`, and test that program
	COMPILE=1 $(MAKE) test-packages ARGS=git.test.js

# Without a build: make packages PROGRAM=path/to/repl. See docs/install.md.
PACKAGES ?= $(TARGET)/packages
# The other architecture, if its C compiler is installed. Its program is always static.
COMPILERS = $(foreach arch,x86_64 aarch64,$(if $(shell command -v $(arch)-linux-gnu-gcc),$(arch)))
CROSS = $(if $(PROGRAM)$(filter no,$(STATIC)),,$(filter-out $(shell uname -m),$(COMPILERS)))
CROSS_PROGRAM = $(if $(CROSS),$(TARGET)/$(CROSS)-unknown-linux-gnu/dist/repl)
NATIVE_PROGRAM = $(or $(PROGRAM),$(TARGET)/dist/repl)

# Each program that this machine can run must first behave like the tests' build.
packages: ## Write a release to target/packages: the program for tar, Debian, Docker, npm and pip; clients; checksums
	$(if $(PROGRAM),,deploy/packages/$(if $(filter no,$(PGO)),compile,compile-pgo))
	$(if $(CROSS),deploy/packages/compile $(CROSS))
ifneq ($(COMPARE),no)
	$(MAKE) test-builds PROGRAM="$(NATIVE_PROGRAM)"
	$(if $(CROSS_PROGRAM),if "$(CROSS_PROGRAM)" --version >/dev/null 2>&1; then $(MAKE) test-builds PROGRAM="$(CROSS_PROGRAM)"; fi)
endif
	deploy/packages/assemble "$(NATIVE_PROGRAM)" "$(PACKAGES)" $(if $(CROSS_PROGRAM),"$(CROSS_PROGRAM)")

# Without the cross build: make arm64 CROSS= CROSS_PROGRAM=path/to/repl.
arm64: CROSS = aarch64
arm64: client build ## On x86-64: cross-compile for ARM64, and test that program under qemu
	tests/arm64/setup
	$(if $(CROSS),deploy/packages/compile $(CROSS))
	tests/arm64/run "$(CROSS_PROGRAM)" $(SELECTED_TEST)

licences: ## Check the dependencies (cargo-deny), and regenerate THIRD-PARTY.txt from their licences (cargo-about)
	$(CARGO) deny check
	$(CARGO) about generate --locked --fail --output-file THIRD-PARTY.txt deploy/licences/third-party.hbs --config deploy/licences/about.toml

pictures: ## Take the pictures of docs/console.md again, with the fonts Inter and JetBrains Mono
	CONSOLE_PICTURES=$(CURDIR)/docs/console $(MAKE) test-browser ARGS="console.test.js console-proxy.test.js"

##@ Long tests of the broker

# Another search: make chaos SEED=2. Only some worlds: make chaos WORLDS="1007 1012". Another build: make chaos PROGRAM=path/to/repl.
WORLDS_MIN ?= 36

chaos: ## Search random scenarios of settings, features, clients and faults for a violated guarantee (needs root; at most 30 minutes)
	tests/verify/own-network env $(if $(PROGRAM),REPL_CHAOS_PROGRAM=$(abspath $(PROGRAM))) REPL_CHAOS_SEED=$(SEED) \
		REPL_CHAOS_SEARCH=$(WORLDS_MIN) REPL_CHAOS_WORLDS="$(WORLDS)" $(SELECTED_TEST) --test it -- --include-ignored guarantees_under_faults

# Some scenarios: make crashes ARGS="restore recover". Other mixtures: SEED=2. Another build: PROGRAM=path/to/repl.
crashes: setup $(if $(PROGRAM),,build) ## Start a node on every state that a power cut could leave in small runs (needs root)
	$(if $(PROGRAM),PROGRAM=$(abspath $(PROGRAM))) tests/crashes/run $(addprefix --seed=,$(SEED)) $(ARGS)

# A part: make mutants ARGS="--guards storage/log --tests 'unit storage::'".
mutants: setup ## Before a release: switch off each guard in a copy, and list those whose removal no test notices (needs root)
	tests/mutants/run $(ARGS)

# Another size: make scaling NODES=10. Another build: make scaling PROGRAM=path/to/repl.
NODES ?= 30

scaling: ## Grow a cluster from 3 nodes to 30 and back under load, and show what that took and lost (2 minutes)
	$(if $(PROGRAM),REPL_SCALING_PROGRAM=$(abspath $(PROGRAM))) REPL_SCALING_NODES=$(NODES) \
		$(if $(PROGRAM),$(SELECTED_TEST),$(RELEASE_TEST)) --test it -- --include-ignored --nocapture scaling::a_cluster_grows

upgrade: export REPL_CHAOS_SEED = $(SEED)
upgrade: test-upgrade ## Under load, roll back an upgrade from the last release, then complete one, and check every guarantee

simulate: ## Simulate a cluster under faults with 100 seeds, 60 seconds each
	REPL_SIMULATION_SEEDS=$${REPL_SIMULATION_SEEDS:-100} REPL_SIMULATION_SECONDS=60 $(SELECTED_TEST) --lib -- --include-ignored simulated_clusters

# A debug build, for its overflow checks.
fuzz: ## Feed 10 million mutated inputs to everything that parses external data (4 minutes)
	REPL_FUZZ_INPUTS=$${REPL_FUZZ_INPUTS:-1100000} $(SELECTED_TEST) --lib -- --include-ignored --nocapture fuzz

failover: ## Make the leader fail in six ways, 100 times each, and show how long writes were unavailable (needs root)
	REPL_FAILOVER_ROUNDS=$${REPL_FAILOVER_ROUNDS:-100} $(SELECTED_TEST) --test it -- --include-ignored --test-threads 1 failover::

soak: ## Publish five million messages, and check that resource usage stays bounded
	REPL_SOAK_MESSAGES=$${REPL_SOAK_MESSAGES:-5000000} $(RELEASE_TEST) --test it -- --include-ignored soak::resources_stay_bounded_under

soak-topics: ## Create a million topics that expire, and check that resource usage stays bounded
	REPL_SOAK_TOPICS=$${REPL_SOAK_TOPICS:-1000000} $(RELEASE_TEST) --test it -- --include-ignored soak::resources_stay_bounded_while

##@ Long tests of the clients

# Another search: make client-chaos SEED=2. Only some runs: WORLDS="1007 1012" CLIENTS="page cli". Other clients: RELEASE=folder.
client-chaos: ## Test all clients in random scenarios of failing proxies, links and token routes, and test a page through 100 node kills
	CLIENT_KILLS=100 CLIENT_SEED=$(or $(SEED),1) CLIENT_WORLDS="$(WORLDS)" CLIENT_NAMES="$(CLIENTS)" CLIENT_RELEASE="$(abspath $(RELEASE))" \
		$(MAKE) test-client $(if $(PROGRAM),PROGRAM=$(abspath $(PROGRAM))) \
		ARGS="tests/cluster.test.ts $(if $(WORLDS)$(CLIENTS)$(RELEASE),--testNamePattern=worlds)"

# Other seeds: make client-model SEED=20001. One run with its trace: SEED=7 RUNS=1. Another build: CLIENT=path/to/dist/index.js.
client-model: setup ## Run the TypeScript client through 20,000 simulated scenarios, and check its invariants
	MODEL_SEED=$(SEED) MODEL_RUNS=$(or $(RUNS),20000) MODEL_CLIENT="$(abspath $(CLIENT))" clients/ts/run tests/model/model.test.ts

client-crowd: ## Run 1,000 pages that poll, and 1,000 users with quotas, through failures of nodes
	CLIENT_USERS=$(or $(USERS),1000) $(MAKE) test-client $(if $(PROGRAM),PROGRAM=$(abspath $(PROGRAM))) \
		ARGS="tests/crowd.test.ts --reporter=verbose"

# Without a build: make providers PROGRAM=path/to/repl.
providers: client $(if $(PROGRAM),,build) ## Follow the guide to identity providers with the real Keycloak, and type-check its code (needs root)
	tests/verify/setup providers
	$(if $(PROGRAM),PROGRAM=$(abspath $(PROGRAM))) tests/providers/run $(ARGS)

##@ Benchmarks (see bench/README.md)

# Benchmarks start their own servers on loopback. `bench` takes about 20 minutes, most others less than a minute. See
# bench/README.md.
BENCH = $(CARGO) build --profile dist --locked --workspace --bins && ./target/dist/repl-bench

bench: ## Compare with other brokers, and show which performance targets are met (REPORT=FILE updates a page)
	-bench/peers/install
	$(BENCH) targets $(if $(REPORT),--report $(REPORT)) $(ARGS)

# Existing programs: make bench-released OLD_PROGRAM=path/to/repl PROGRAM=path/to/repl. A part: SITUATIONS="guests pause".
# Random situations instead of the fixed ones: SEED=2.
bench-released: ## Compare today's release build with that of FROM under stress, and mark what is clearly worse (needs root; at most 20 minutes)
	$(if $(OLD_PROGRAM),,tests/verify/build-revision $(FROM) $(TARGET)/bench-released release)
	$(CARGO) build --release --locked --workspace $(if $(PROGRAM),--bin repl-bench,--bins)
	"$(TARGET)/release/repl-bench" released --old "$(or $(OLD_PROGRAM),$(TARGET)/bench-released/release/repl)" \
		$(if $(PROGRAM),--repl "$(PROGRAM)") $(addprefix --situations=,$(SITUATIONS)) $(addprefix --seed=,$(SEED)) $(ARGS)

# An existing program: make bench-clients PROGRAM=path/to/repl. A part: ARGS="sign responses --language python".
bench-clients: ## Compare the CPU time of the clients with that of their peers, and fail if a required figure is missed (4 minutes)
	bench/peers/install nats redis
	$(if $(PROGRAM),,$(CARGO) build --release --locked --bin repl)
	bench/clients/install "$(TARGET)/bench-clients"
	"$(TARGET)/bench-clients/project/venv/bin/python" bench/clients/main.py --installed "$(TARGET)/bench-clients" \
		--program "$(abspath $(or $(PROGRAM),$(TARGET)/release/repl))" --nats-server "$(TARGET)/peers/bin/nats-server" $(ARGS)

bench-production: ## Compare with other brokers under browser workloads only: TLS, HTTP/2, tokens, a topic for each user (7 minutes)
	-bench/peers/install nchan centrifugo
	$(BENCH) targets --production $(if $(REPORT),--report $(REPORT)) $(ARGS)

bench-publish: ## Measure durable publishes, on one node and on three
	$(BENCH) publish --seconds 3 $(ARGS)

bench-fanout: ## Measure deliveries to the subscribers of one topic
	$(BENCH) fanout --seconds 5 $(ARGS)

bench-idle: ## Measure the memory of idle subscribers
	$(BENCH) idle $(ARGS)

bench-storage: ## Measure memory, disk and time with 0.5 and 5 GB of messages (over 10 minutes, 16 GB of disk)
	$(BENCH) storage $(ARGS)

bench-costs: ## Measure what requests cost beside unrelated topics and streams, and beside ten times as many (20 minutes)
	$(BENCH) costs $(ARGS)

bench-outbox: ## Measure how soon and how fast the rows of a PostgreSQL outbox reach a subscriber
	$(BENCH) outbox $(ARGS)

bench-crowd: ## Check 10,000 and 100,000 simulated users through a failover and a rolling restart (minutes for each)
	-bench/peers/install redis centrifugo
	$(BENCH) crowd $(ARGS)

slowloris: ## Measure publish latency during an attack with slow clients, and memory during floods over HTTP/2
	$(BENCH) slowloris $(ARGS)
	./target/dist/repl-bench flood

bench-batteries: ## Compare four ways to build a live application, at five audience sizes
	$(BENCH) fanout --systems repl,node,node-redis,node-repl --subscribers 50,100,500,1000,2000 --seconds 10 $(ARGS)
