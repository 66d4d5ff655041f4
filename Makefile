# Violet. Two commands do everything: `make run` and `make test`. `make help` lists the rest.

NODES   ?= 15
SECONDS ?= 5
PORT    ?= 4410
TEST_PORT ?= 24410
ENDURE_PORT ?= 25410
SCENARIO ?= restart-empty
FLAME_PORT ?= 26410
PLAN_PORT ?= 27410
PLAN    ?= smoke
FLAME_SECONDS ?= 3
DIR     ?= .violet
SEEDS   ?= 2000
SNAPSHOTS ?= 100
SWARM_SEEDS ?= 20000
# What `make upgrade` tests against: the oldest compatible commit and each release since, oldest first.
RELEASE ?= 5d1e898 5895255 111c48e
UPGRADE_MODES ?= default items strict backups encryption
# Releases before this one have only the default mode.
MODES_SINCE = 111c48e
OLD     = $(DIR)/releases/$$release
MOOD_SEEDS ?= 3000
STRICT_SEEDS ?= 1000
BACKUP_SEEDS ?= 125
ITEM_SEEDS ?= 20
DIST_PORT ?= 28410
CELLS   ?= S1,S16,S32,R1,R16,R32,R64,R128,R256

CARGO  ?= cargo
TARGET := $(or $(CARGO_TARGET_DIR),target)
BIN    := $(TARGET)/release
# Programs for other machines have their libraries in them, and name no folder of this one.
STATIC_TRIPLE := $(shell uname -m)-unknown-linux-gnu
STATIC_FLAGS = -C force-frame-pointers=yes -C target-feature=+crt-static --remap-path-prefix=$(or $(CARGO_HOME),$(HOME)/.cargo)=/cargo
VIOLET := $(BIN)/violet
TEST   := $(BIN)/violet-testclient
TESTBED := $(BIN)/violet-testbed
ENDURE = $(TEST) endure --violet $(VIOLET) --port $(ENDURE_PORT) --dir $(DIR)/endure $(ENDURE_OPTIONS)
INSTRUCTIONS = $(CARGO) bench --locked --package violet-instructions --bench instructions
BENCH = $(TEST) bench --violet $(VIOLET) --dir $(DIR)/bench --json $(DIR)/bench.json --markdown $(DIR)/bench.md $(BENCH_OPTIONS)
FLAME_RUN = --port $(FLAME_PORT) --dir $(DIR)/flame $(FLAME_OPTIONS)
FLAME_HOW = --violet $(VIOLET) $(if $(OTHER),--other $(OTHER)) --seconds $(FLAME_SECONDS) $(FLAME_RUN)
SIM_LONG = $(VIOLET) sim --record $(DIR)/seeds.txt $(if $(SIM_BUDGET),--budget $(SIM_BUDGET))
CLUSTER = $(VIOLET) cluster --nodes $(NODES) --port $(PORT) --dir $(DIR)

# A stage of a test and the seconds that it takes: $(call stage,NAME,COMMAND).
stage = @echo "== $(1)"; begun=$$(date +%s); ($(2)); status=$$?; \
  echo "== $(1): $$(($$(date +%s) - begun)) s, status $$status"; exit $$status
BUILD_JOBS ?= $(or $(CARGO_BUILD_JOBS),default)
# The compiler's allocator, jemalloc, then takes fewer page faults and TLB misses.
HUGE_PAGES = MALLOC_CONF=thp:always,metadata_thp:always
RELEASE_BUILD = $(HUGE_PAGES) $(CARGO) build --release --locked
# All checks share one build.
TEST_BUILD = --workspace --locked --profile ci
TEST_BIN := $(TARGET)/ci
TEST_CARGO = CARGO_INCREMENTAL=0 CARGO_BUILD_JOBS=$(BUILD_JOBS) $(HUGE_PAGES) $(CARGO)
TESTS = $(TEST_CARGO) test $(TEST_BUILD)
INSTRUCTIONS_DEBUG = $(TEST_CARGO) bench $(TEST_BUILD) --bench instructions
# `NEXTEST=` selects `cargo test` although nextest is installed.
NEXTEST ?= $(shell command -v cargo-nextest)
RUNNER = $(if $(NEXTEST),$(TEST_CARGO) nextest run $(subst --profile,--cargo-profile,$(TEST_BUILD)),$(TESTS) --no-fail-fast)
# The packages whose tests never wait. With nextest they run in the computing lane.
COMPUTING = package(/^violet-(sim|core|store|link|results)$$/)
# Encryption in the Python client needs this package, which `make test` installs.
CRYPTOGRAPHY = $(DIR)/cryptography
WITH_CRYPTOGRAPHY = PYTHONPATH=$(abspath $(CRYPTOGRAPHY))$${PYTHONPATH:+:$$PYTHONPATH}
# The TOOL of each ignored test named `..._needs_TOOL` that cannot run here. In a container even root may be refused namespaces.
MISSING_TOOLS = $(shell has() { command -v $$1 >/dev/null; }; \
  is_root() { [ $$(id -u) = 0 ] && has ip && unshare --net --mount sh -c ': </dev/net/tun' 2>/dev/null; }; \
  has chromium || has chromium-browser || has google-chrome || echo chromium; \
  $(WITH_CRYPTOGRAPHY) python3 -B -c 'import cryptography.hazmat.primitives.ciphers.aead' 2>/dev/null || echo cryptography; \
  has curl || echo curl; \
  has java && has javac && has jar || echo java; \
  printf '%s\n' 6.18 $$(uname -r) | sort -V -C || echo linux_6_18; \
  has ssh || echo openssh; \
  has promtool || echo promtool; \
  has protoc || echo protoc; \
  is_root || echo root; \
  has script || echo script; \
  is_root && has nsenter && has /usr/sbin/sshd || echo sshd;)
RUNNABLE = --include-ignored $(addprefix --skip _needs_,$(MISSING_TOOLS))
# Runs tests, including the ignored ones whose tools are here: $(call run_tests,CARGO'S TARGET FLAGS).
run_tests = $(WITH_CRYPTOGRAPHY) $(RUNNER) $(1) -- $(RUNNABLE) --skip _long_run
with_valgrind = if command -v valgrind >/dev/null; then $(1); else echo 'instructions: skipped, because there is no valgrind'; fi
FLAME_CHECK = $(TEST_BIN)/violet-testclient flame check --violet $(TEST_BIN)/violet --seconds 4 $(FLAME_RUN)
# For what has time: it runs while nobody else wants to.
IDLE := $(shell command -v chrt >/dev/null && echo chrt --idle 0 || echo nice -n 19)

.DEFAULT_GOAL := help
.PHONY: run dist dist-check test test-computing test-waiting test-long docs-check cluster check grid faults capacity overload bench bench-cluster bench-quick plan testbed testbed-build generator endure endure-all endure-list upgrade sim sim-long swarm instructions instructions-debug \
  lookups flamegraph flamegraph-all flamegraph-diff flamegraph-index flamegraph-list flamegraph-check build fmt lint help clean

# The check does not need the command-line client, so that is built beside it. The load grid waits for an idle machine.
run: ## Build, start NODES nodes, run the conformance check and the S/R load grid (SECONDS per cell), then stop
	$(RELEASE_BUILD) --bin violet --bin violet-testclient
	$(CLUSTER) -- sh -c '$(IDLE) env $(RELEASE_BUILD) --quiet & $(TEST) check --json $(DIR)/check.json; checked=$$?; \
	  wait $$! && $(TEST) grid --seconds $(SECONDS) --cells $(CELLS) --json $(DIR)/grid.json && exit $$checked'

# Two lanes go side by side: checks that live in real time, which wait for most of it, and checks that only compute, which
# get the processors when nobody else wants them. docs/internals/testing.md lists the stages.
test: test-build ## Everything that CI runs: format, lints, unit tests, simulation, real processes
	@mkdir -p $(DIR)/test
	@$(IDLE) $(MAKE) --no-print-directory -k -j2 --output-sync test-computing >$(DIR)/test/computing.log 2>&1 & computing=$$!; \
	  trap 'kill $$computing 2>/dev/null' INT TERM; \
	  $(MAKE) --no-print-directory test-waiting; waiting=$$?; \
	  wait $$computing; computing=$$?; cat $(DIR)/test/computing.log; exit $$((waiting | computing))

.PHONY: test-virtual-time test-build test-clippy test-instructions test-scripts test-conformance test-rust test-simulator test-reports test-manual
test-build:
	$(call stage,format,$(CARGO) fmt --all --check)
	$(call stage,build,$(TESTS) --no-run --tests --bench instructions)

test-computing: test-clippy test-scripts $(if $(NEXTEST),test-virtual-time) test-instructions

test-waiting: test-conformance
	$(call stage,mass restart,$(TEST_BIN)/violet-testclient endure mass-restart --violet $(TEST_BIN)/violet \
	  --port $(ENDURE_PORT) --dir $(DIR)/test/endure --nodes 5 --rounds 4)
	$(call stage,smoke,$(TEST_BIN)/violet-testclient run smoke --violet $(TEST_BIN)/violet --port $(PLAN_PORT) --dir $(DIR)/test/plan)
	$(call stage,hot path,$(FLAME_CHECK))
	$(call stage,hot path with a planted fault,$(FLAME_CHECK) --planted)
	@$(MAKE) --no-print-directory test-rust
	$(call stage,packages of the client,$(CARGO) package --offline --locked --no-verify --allow-dirty -p violet-cli-support -p violet-client)

test-clippy:
	$(call stage,clippy,$(TEST_CARGO) clippy $(TEST_BUILD) --all-targets -- -D warnings)

test-virtual-time:
	$(call stage,tests in virtual time,$(call run_tests,--tests --test-threads num-cpus -E '$(COMPUTING)'))

test-instructions:
	$(call stage,instructions,$(call with_valgrind,$(INSTRUCTIONS_DEBUG)))

test-scripts: lint-scripts
	$(call stage,scripts,PYTHONPATH=testclient:client/python python3 -B -m unittest discover -s tests -p '*_test.py')

test-conformance:
	$(call stage,conformance and faults,$(TEST_BIN)/violet cluster --nodes 5 --port $(TEST_PORT) --dir $(DIR)/test -- \
	  $(TEST_BIN)/violet-testclient check --suspend --destructive --kill-mode kill9 --capacity-mib 600)

test-rust: $(CRYPTOGRAPHY)/installed
	@for tool in $(MISSING_TOOLS); do echo "skipped: the tests that need $$tool"; done
	$(call stage,tests,$(call run_tests,--tests $(if $(NEXTEST),-E 'not $(COMPUTING)')))
	$(call stage,examples in the documentation,$(TESTS) --doc)

$(CRYPTOGRAPHY)/installed:
	python3 -m venv $(@D)-pip
	$(@D)-pip/bin/pip install --quiet --disable-pip-version-check --upgrade --target $(@D) cryptography==51.0.1
	@touch $@

# Single parts of the above.
test-simulator:
	$(call stage,simulator,$(call run_tests,--test sim) && $(call run_tests,--lib $(if $(NEXTEST),-E '$(COMPUTING)')))

test-reports:
	$(call stage,results and reports,$(CARGO) test --locked --package violet-results)

test-manual: test-build
	$(call stage,manual,$(call run_tests,--test docs))

test-long: ## The release check, with time budgets; FULL=1 runs everything in full (many hours); resumes after Ctrl-C; STEPS=a,b runs only those; KEEP=1 keeps earlier passes after a fix; logs in DIR/test-long
	PYTHONPATH=tests exec python3 -B -m release --dir $(DIR)/test-long --steps '$(STEPS)' $(if $(FULL),--full) $(if $(KEEP),--keep)

docs-check: test-build ## Check the documentation, including its slow shell examples; DOCS_TEST=word selects tests by name
	$(TESTS) --test docs -- $(RUNNABLE) $(DOCS_TEST)

.PHONY: sim-check
sim-check: ## Run the simulator's swarm tests with all their seeds; `make test` runs a quarter of them
	VIOLET_SEEDS=all $(TESTS) --test sim tests:: -- --skip _tests::

.PHONY: snapshot-check
snapshot-check: test-build ## Take SNAPSHOTS snapshots under load, and check that each restores every earlier write
	VIOLET_SNAPSHOTS=$(SNAPSHOTS) $(TESTS) --test processes snapshots_under_load -- --nocapture

cluster: build ## Run NODES nodes on ports from PORT until Ctrl-C; data persists across runs
	$(CLUSTER) --data

check: build ## Run only the conformance check
	$(CLUSTER) -- $(TEST) check

grid: build ## Run only the S/R load grid
	$(CLUSTER) -- $(TEST) grid --seconds $(SECONDS) --cells $(CELLS)

faults: build ## kill -9, SHUTDOWN and a 60 s suspension of two nodes under load
	$(CLUSTER) -- $(TEST) check --stages crash --destructive --kill-mode kill9
	$(CLUSTER) -- $(TEST) check --stages crash --destructive --kill-mode shutdown
	$(CLUSTER) -- $(TEST) check --stages suspend --suspend --suspend-seconds 60

capacity: build ## Fill one 64 MiB node until "out of space" and check that it recovers
	$(VIOLET) cluster --nodes 1 --port $(PORT) --dir $(DIR) --set memory-mib=64 -- \
	  $(TEST) check --stages capacity --destructive

overload: build ## Run four times as many clients as saturate the cluster
	$(CLUSTER) -- $(TEST) grid --overload --seconds $(SECONDS)

endure: build ## Run one fault scenario (SCENARIO=name): crashes, pauses, joins or network partitions under load
	$(ENDURE) $(SCENARIO)

endure-all: build ## Run all fault scenarios except many-keys (30 to 60 minutes); results in DIR/endure.json
	$(ENDURE) --allow-skip --json $(DIR)/endure.json all

.PHONY: upgrade-build
upgrade-build:
	@set -e; for release in $(or $(RELEASE),$(error RELEASE is empty; name a commit)); do \
	  mkdir -p $(OLD)/source; git archive $$release | tar -x -C $(OLD)/source; \
	  $(HUGE_PAGES) $(CARGO) build --release --locked --manifest-path $(OLD)/source/Cargo.toml --target-dir $(OLD)/target --bin violet; \
	done

upgrade: build upgrade-build $(CRYPTOGRAPHY)/installed ## Rolling upgrade and rollback under load, from each earlier release (RELEASE=commit selects one; UPGRADE_MODES='default items strict backups encryption')
	@set -e; for release in $(RELEASE); do \
	  echo "== upgrade from $$release"; \
	  for mode in $(or $(UPGRADE_MODES),$(error UPGRADE_MODES is empty; name a mode)); do \
	    if [ $$mode = default ]; then $(ENDURE) --other $(OLD)/target/release/violet upgrade; \
	    elif git merge-base --is-ancestor $$release $(MODES_SINCE)^; then echo "$$release has no $$mode mode"; \
	    else PYTHONPATH=testclient:client/python:$(CRYPTOGRAPHY) python3 -B -m upgrade --violet $(VIOLET) --client $(BIN)/violet-client \
	      --other $(OLD)/target/release/violet --port $(ENDURE_PORT) --dir $(DIR)/upgrade $$mode; fi; \
	  done; \
	done

.PHONY: capture-check
capture-check: build $(CRYPTOGRAPHY)/installed ## Search a packet capture of an encrypted cluster for planted data, and replay its datagrams; needs root; CAPTURE_OPTIONS=--help lists the options
	PYTHONPATH=testclient:client/python:$(CRYPTOGRAPHY) exec python3 -B -m capture --violet $(VIOLET) --client $(BIN)/violet-client \
	  --dir $(DIR)/capture $(CAPTURE_OPTIONS)

endure-list: build ## List the fault scenarios
	$(TEST) endure --list

bench: build ## Benchmark against an echo server, memcached, Redis and Valkey (20 minutes, needs an idle machine); results in DIR/bench.md
	$(BENCH)

.PHONY: bench-goals
bench-goals: build ## Measure the speed and storage goals against Redis, Valkey and memcached (needs an idle machine; ROWS=a,b, ROWS=clients, ROWS=storage or ROWS=steady selects rows); results in DIR/bench-goals.md
	$(TEST) bench --goals $(if $(ROWS),--only $(ROWS)) --violet $(VIOLET) --dir $(DIR)/bench --json $(DIR)/bench-goals.json --markdown $(DIR)/bench-goals.md $(BENCH_OPTIONS)

bench-cluster: build ## Benchmark 15 nodes against a bare relay, Redis, Valkey and etcd (6 minutes, needs an idle machine); results in DIR/bench-cluster.md
	$(TEST) bench --cluster --violet $(VIOLET) --dir $(DIR)/bench --json $(DIR)/bench-cluster.json --markdown $(DIR)/bench-cluster.md $(BENCH_OPTIONS)

.PHONY: pictures
pictures: build ## Regenerate the screenshots of the web page and `top`; needs chromium
	PORT=$(PORT) python3 tests/pictures.py

.PHONY: bench-cores
bench-cores: build ## Benchmark one node by worker and client count (2 minutes, needs an idle machine)
	$(TEST) bench --cores --violet $(VIOLET) --dir $(DIR)/bench --json $(DIR)/bench-cores.json --markdown $(DIR)/bench-cores.md $(BENCH_OPTIONS)

bench-quick: build ## Run a 3-minute version of `make bench`, too short to resolve small differences
	$(BENCH) --quick

plan: build ## Run a test plan (PLAN=name or file) on its own nodes; results in DIR/plan.{json,html}; PLAN_OPTIONS=--list lists the plans
	$(TEST) run $(PLAN) --violet $(VIOLET) --port $(PLAN_PORT) --dir $(DIR)/plan --json $(DIR)/plan.json --html $(DIR)/plan.html $(PLAN_OPTIONS)

testbed: testbed-build ## Run the wide-area trial on NODES emulated hosts: deploy, load, partition, heal; needs root and openssh-server
	$(TESTBED) trial --binaries $(BIN) --dir $(DIR)/testbed --nodes $(NODES) $(TESTBED_OPTIONS)

testbed-build: build ## Build violet-testbed in target/release
	$(CARGO) build --release --locked --package violet-testbed

generator: build ## Compare the load engine's single-core rate with the benchmark's minimal generator; needs an idle machine
	$(TEST) generator

sim: build ## Simulate SEEDS seeds
	$(VIOLET) sim --seeds $(SEEDS)

.PHONY: sim-compare
sim-compare: build ## Compare simulator traces and scenario transcripts with those of another binary (OTHER=path); COMPARE_OPTIONS=--help lists the options
	exec python3 -B tests/compare_traces.py $(or $(OTHER),$(error OTHER is empty; name a violet binary)) $(VIOLET) --cache $(DIR)/sim-compare $(COMPARE_OPTIONS)

swarm: build ## Simulate SWARM_SEEDS seeds with 5 to 30 nodes and the `everything` fault profile (about a second per seed and core)
	$(VIOLET) sim --seeds $(SWARM_SEEDS) --profile everything --nodes 5-30

# The last line is about all four. Status 1 says that a seed failed, and is no reason to leave out the others.
sim-long: build ## Run the swarm, then MOOD_SEEDS seeds per fault profile, STRICT_SEEDS in strict mode, BACKUP_SEEDS with backups and ITEM_SEEDS with items (takes hours, unless SIM_BUDGET limits the seconds of each of the seven sweeps); resumes from DIR/seeds.txt after Ctrl-C
	@$(SIM_LONG) --seeds $(SWARM_SEEDS) --profile everything --nodes 5-30; status=$$?; [ $$status -le 1 ] || exit $$status; \
	  $(SIM_LONG) --seeds $(MOOD_SEEDS) --each-profile; status=$$?; [ $$status -le 1 ] || exit $$status; \
	  $(SIM_LONG) --seeds $(STRICT_SEEDS) --each-profile --consistency strict; status=$$?; [ $$status -le 1 ] || exit $$status; \
	  $(SIM_LONG) --seeds $(BACKUP_SEEDS) --each-profile --backups 2 && \
	  for mode in '--consistency available' '--consistency strict' '--backups 2'; do \
	    $(SIM_LONG) --seeds $(ITEM_SEEDS) --each-profile --items $$mode || exit; done

.PHONY: recovery
recovery: build ## Kill a master of a cluster with backups, verify every key, and draw the recovery in DIR/recovery; RECOVERY_OPTIONS=--help lists the options
	PYTHONPATH=testclient exec python3 -B -m recovery --violet $(VIOLET) --dir $(DIR)/recovery $(RECOVERY_OPTIONS)

.PHONY: model-check
model-check: ## Model-check strict mode's reconfiguration and the logs of backups (5 minutes on one core); MODEL=name selects a search, or prints a mutation's counterexample
	$(CARGO) fmt --manifest-path tests/model/Cargo.toml --check
	$(CARGO) run --locked --manifest-path tests/model/Cargo.toml --target-dir $(TARGET)/model -- $(MODEL)

FUZZ_TARGET  ?= wire batch peer bulk log state dump http backup memcached-text memcached-binary memcached-login credentials encryption
FUZZ_SECONDS ?= 60
# Naming the host as --target keeps the instrumentation out of build scripts.
FUZZ_TRIPLE = $(shell rustc --print host-tuple)
FUZZ_FLAGS = --cfg fuzzing -Cpasses=sancov-module \
  $(addprefix -Cllvm-args=-sanitizer-coverage-,level=3 inline-8bit-counters pc-table trace-compares)
FUZZ = $(TARGET)/fuzz/$(FUZZ_TRIPLE)/debug/violet-fuzz -timeout=10 -max_len=65535 -len_control=20 -print_final_stats=1 $(FUZZ_OPTIONS)

.PHONY: fuzz fuzz-build
fuzz-build: tests/fuzz/Cargo.lock
	@[ "$(FUZZ_SECONDS)" -gt 0 ] 2>/dev/null || { echo 'FUZZ_SECONDS must be a positive integer' >&2; exit 2; }
	RUSTFLAGS='$(FUZZ_FLAGS)' $(CARGO) build --manifest-path tests/fuzz/Cargo.toml --target $(FUZZ_TRIPLE) --target-dir $(TARGET)/fuzz

fuzz: fuzz-build ## Fuzz each parser (or FUZZ_TARGET=name) for FUZZ_SECONDS; FUZZ_INPUT=file replays a crash; needs a C++ compiler
ifdef FUZZ_INPUT
	@[ -f '$(FUZZ_INPUT)' ] || { echo 'FUZZ_INPUT: $(FUZZ_INPUT) is not a file' >&2; exit 2; }
	FUZZ_TARGET='$(FUZZ_TARGET)' RUST_BACKTRACE=1 $(FUZZ) '$(FUZZ_INPUT)'
else
	@mkdir -p $(DIR)/fuzz; status=0; for name in $(or $(FUZZ_TARGET),$(error FUZZ_TARGET is empty; name a target)); do \
	  corpus=$(DIR)/fuzz/$$name; echo "== $$name: $(FUZZ_SECONDS) s, output in $$corpus.log"; \
	  if RUST_BACKTRACE=0 FUZZ_TARGET=$$name FUZZ_CORPUS=$$corpus $(FUZZ) -max_total_time=$(FUZZ_SECONDS) -artifact_prefix=$$corpus- $$corpus 2>$$corpus.log; \
	  then grep '^#.*DONE' $$corpus.log; \
	  else status=1; grep -v '^#' $$corpus.log | tail -n 25; \
	    sed -n "s/.*Test unit written to /replay: make fuzz FUZZ_TARGET=$$name FUZZ_INPUT=/p" $$corpus.log; fi; \
	done; exit $$status
endif

tests/fuzz/Cargo.lock: Cargo.lock
	cp $< $@

instructions: ## Count instructions per request and compare with tests/instructions.txt (UPDATE_EXPECT=1 writes it); needs valgrind
	@$(call with_valgrind,$(INSTRUCTIONS))

instructions-debug: ## Compare the test build's instruction counts with tests/instructions-debug.txt; part of `make test`
	@$(call with_valgrind,$(INSTRUCTIONS_DEBUG))

lookups: ## Measure preference list lookups per second on one core
	$(INSTRUCTIONS) -- --lookups

flamegraph: build ## Profile an episode before and after its change (EPISODE=n), or one configuration (CONFIG=name [NAME=x])
	$(TEST) flame take $(if $(EPISODE),--episode $(EPISODE)) $(if $(CONFIG),--config $(CONFIG)) $(if $(NAME),--name $(NAME)) $(FLAME_HOW)

flamegraph-all: build ## Profile all episodes and write the index: 10 runs of about 4 + FLAME_SECONDS seconds each; OTHER=path is the build of an earlier commit that some need
	$(TEST) flame all $(FLAME_HOW)

flamegraph-diff: build ## Compare two profiles (A=name B=name) as flame graphs and tables
	$(TEST) flame diff --before "$(A)" --after "$(B)"

flamegraph-index: build ## Regenerate flamegraphs/index.html from the existing profiles
	$(TEST) flame index

flamegraph-list: build ## List the episodes and configurations
	$(TEST) flame list

flamegraph-check: build ## Fail if the hot path shows socket set-up, formatting or allocation
	$(TEST) flame check $(FLAME_HOW)

.PHONY: profile-check
profile-check: $(if $(BINARY),,dist-build) ## Profile a full, loaded node 100 times, and fail on a hang or above 512 MiB; builds the static binary unless BINARY=path names one; PROFILE_OPTIONS=--help lists the options
	PYTHONPATH=testclient:client/python exec python3 -B -m profile_check --violet $(or $(BINARY),$(TARGET)/$(STATIC_TRIPLE)/release/violet) \
	  --dir $(DIR)/profile-check $(PROFILE_OPTIONS)

.PHONY: dist-build
dist-build:
	RUSTFLAGS='$(STATIC_FLAGS)' $(RELEASE_BUILD) --bins --target $(STATIC_TRIPLE)

dist: dist-build ## Package static binaries in DIR/dist: archive, Debian package, container image
	sh src/packaging/dist.sh $(TARGET)/$(STATIC_TRIPLE)/release $(DIR)/dist

dist-check: dist ## Install each package in its own directory and run it on DIST_PORT; needs root and debootstrap; OLD_DEB=file also tests an upgrade
	sh src/packaging/check.sh $(DIR)/dist $(DIST_PORT) $(OLD_DEB)
	sh src/packaging/check-image.sh $(DIR)/dist $(DIST_PORT)

.PHONY: dist-upgrade-check
dist-upgrade-check: release = $(lastword $(RELEASE))
dist-upgrade-check: ## Run dist-check with an upgrade from the package of the previous release
	mkdir -p $(DIR)/releases/$(release)/source; git archive $(release) | tar -x -C $(DIR)/releases/$(release)/source
	env -u CARGO_TARGET_DIR MAKEFLAGS= $(MAKE) -C $(DIR)/releases/$(release)/source dist DIR=../package
	$(MAKE) --no-print-directory dist-check OLD_DEB="$$(ls $(abspath $(DIR))/releases/$(release)/package/dist/violet_*.deb)"

.PHONY: soak
soak: build ## Run each mode for 20 minutes through kills, joins, leaves, address changes and snapshots; SOAK_OPTIONS=--help lists the options
	PYTHONPATH=testclient:client/python exec python3 -B -m soak --violet $(VIOLET) --client $(BIN)/violet-client --dir $(DIR)/soak $(SOAK_OPTIONS)

.PHONY: clients-check
clients-check: build ## Test the memcached port against memcached, and with memccapable and Python, PHP, Node.js and Ruby clients; installs them in DIR, or with apt-get as root
	exec python3 -B tests/clients/check.py --violet $(VIOLET) --dir $(DIR)/clients $(CLIENTS_OPTIONS)

.PHONY: bench-memcached
bench-memcached: build ## Compare one node with memcached: throughput under memcaslap, and cache hit ratio (5 minutes); needs both on PATH
	exec python3 -B tests/clients/bench.py --violet $(VIOLET)

.PHONY: bench-python
bench-python: build $(DIR)/redis-py/installed ## Compare the Python client with redis-py, which it installs in DIR (15 seconds); needs redis-server on PATH
	exec $(DIR)/redis-py/bin/python -B client/tests/languages/bench_python.py --violet $(VIOLET)

$(DIR)/redis-py/installed:
	python3 -m venv $(@D)
	$(@D)/bin/pip install --quiet --disable-pip-version-check redis==8.2.1
	@touch $@

.PHONY: jar portable-check
jar: ## Build the Java client as target/violet-client.jar, in the package violet.client
	mkdir -p $(TARGET)/java && { echo 'package violet.client;'; cat client/java/Violet.java; } >$(TARGET)/java/Violet.java
	javac --release 11 -d $(TARGET)/java $(TARGET)/java/Violet.java
	jar --create --file $(TARGET)/violet-client.jar --main-class violet.client.Violet -C $(TARGET)/java violet

# The override skips ring's build script, which needs a C compiler for the target.
portable-check: ## Type-check the Rust client for Windows and macOS; needs their rustup targets
	for target in x86_64-pc-windows-msvc aarch64-apple-darwin; do \
	  $(CARGO) check --locked --target $$target -p violet-client --all-features --all-targets --features blake3/pure \
	    --config "target.$$target.ring_core_0_17_14_.rustc-cfg=[]" || exit; done

build: ## Build release binaries in target/release
	$(RELEASE_BUILD)

fmt: ## Format the code
	$(CARGO) fmt --all

lint: lint-scripts test-clippy ## Format check, clippy and lint-scripts; warnings are errors

# These predate the script lints. Every other *.py and *.sh file is checked.
UNLINTED = client/python/violet.py client/tests/languages/test_violet.py tests/pictures.py src/packaging/check.sh src/packaging/dist.sh
scripts = $(filter-out $(UNLINTED),$(shell find client planetlab src testclient tests -name target -prune -o -name '$(1)' -print))
LINTERS = $(DIR)/linters
K8S_TOOLS = $(DIR)/k8s-tools

.PHONY: lint-scripts k8s-check
lint-scripts: $(LINTERS)/installed ## Lint Python with ruff and mypy --strict, and shell with shellcheck; installs the first two in DIR
	@$(LINTERS)/bin/ruff format --no-cache --check $(call scripts,*.py)
	@$(LINTERS)/bin/ruff check --no-cache $(call scripts,*.py)
	@MYPYPATH=client/python $(LINTERS)/bin/mypy --strict --follow-imports=silent --cache-dir $(LINTERS)/cache \
	  $(filter-out tests/% client/tests/%,$(call scripts,*.py))
	$(if $(call scripts,*.sh),shellcheck $(call scripts,*.sh))

$(LINTERS)/installed:
	python3 -m venv $(LINTERS)
	$(LINTERS)/bin/pip install --quiet --disable-pip-version-check ruff==0.17.8 mypy==2.5.0
	@touch $@

k8s-check: $(if $(K8S_BINARIES),,build) $(K8S_TOOLS)/installed ## Test the Helm chart on a real control plane, with pods as processes (about 11 minutes); needs root, micromamba, promtool and a static busybox
	PYTHONPATH=planetlab/helm:testclient:client/python exec python3 -B -m check --binaries $(or $(K8S_BINARIES),$(BIN)) \
	  --tools $(K8S_TOOLS)/bin --logs $(DIR)/k8s-check $(K8S_OPTIONS)

$(K8S_TOOLS)/installed:
	@command -v micromamba >/dev/null || { echo 'k8s-check needs micromamba on PATH, to install Kubernetes, etcd and Helm from conda-forge' >&2; exit 2; }
	micromamba create --yes --quiet --prefix $(abspath $(K8S_TOOLS)) --override-channels --channel conda-forge \
	  kubernetes-server=1.34 kubernetes-client=1.34 etcd kubernetes-helm=4
	@touch $@

clean: ## Remove build output and the contents of DIR, except the data of `make cluster`
	$(CARGO) clean
	@if [ -d $(DIR)/data ]; then echo 'kept: $(DIR)/data, the data of make cluster; to remove it: rm -r $(DIR)/data'; fi
	@if [ -d $(DIR) ]; then find $(DIR) -mindepth 1 -maxdepth 1 ! -name data -exec rm -rf {} +; fi

help: ## List the targets
	@echo 'make TARGET [NODES=$(NODES)] [SECONDS=$(SECONDS)] [PORT=$(PORT)] [DIR=$(DIR)]'
	@echo
	@sed -n 's/^\([a-z0-9-]*\):.*## \(.*\)/  \1	\2/p' $(MAKEFILE_LIST) | expand -t 20
