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
SWARM_SEEDS ?= 20000
# What `make upgrade` tests against: the oldest compatible commit and the previous release.
RELEASE ?= 5d1e898 5895255
OLD     = $(DIR)/releases/$$release
MOOD_SEEDS ?= 3000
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
INSTRUCTIONS = $(CARGO) bench --locked --bench instructions
BENCH = $(TEST) bench --violet $(VIOLET) --dir $(DIR)/bench --json $(DIR)/bench.json --markdown $(DIR)/bench.md $(BENCH_OPTIONS)
FLAME_RUN = --port $(FLAME_PORT) --dir $(DIR)/flame $(FLAME_OPTIONS)
FLAME_HOW = --violet $(VIOLET) --seconds $(FLAME_SECONDS) $(FLAME_RUN)
SIM_LONG = $(VIOLET) sim --record $(DIR)/seeds.txt
CLUSTER = $(VIOLET) cluster --nodes $(NODES) --port $(PORT) --dir $(DIR)

# A stage of a test and the seconds that it takes: $(call stage,NAME,COMMAND).
stage = @echo "== $(1)"; begun=$$(date +%s); ($(2)); status=$$?; \
  echo "== $(1): $$(($$(date +%s) - begun)) s, status $$status"; exit $$status
# Clippy compiles, too, when it stands in for the compiler, so that a check by itself would be the same work once more.
LINTED = RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__
TESTS = $(LINTED) $(CARGO) test --workspace --locked
INSTRUCTIONS_DEBUG = $(LINTED) $(CARGO) bench --workspace --locked --profile test --bench instructions
# Builds a test program and links it to DIR/test: $(call keep_program,WHAT CARGO CALLS IT,NAME).
keep_program = ln -sf "$$($(TESTS) --no-run $(1) --message-format json-render-diagnostics | \
  sed -n 's/.*"name":"$(2)".*"executable":"\([^"]*\)".*/\1/p')" $(DIR)/test/$(2)
with_valgrind = if command -v valgrind >/dev/null; then $(1); else echo 'instructions: skipped, because there is no valgrind'; fi
FLAME_CHECK = $(TARGET)/debug/violet-testclient flame check --violet $(TARGET)/debug/violet --seconds 4 $(FLAME_RUN)
# For what has time: it runs while nobody else wants to.
IDLE := $(shell command -v chrt >/dev/null && echo chrt --idle 0 || echo nice -n 19)

.DEFAULT_GOAL := help
.PHONY: run dist dist-check test test-computing test-waiting test-long cluster check grid faults capacity overload bench bench-cluster bench-quick plan testbed testbed-build generator endure endure-all endure-list upgrade sim sim-long swarm instructions instructions-debug \
  lookups flamegraph flamegraph-all flamegraph-diff flamegraph-index flamegraph-list flamegraph-check build fmt lint help clean

run: build ## Build, start NODES nodes, run conformance check and the S/R grid (SECONDS a cell), report, stop
	$(CLUSTER) -- sh -c '$(TEST) check --json $(DIR)/check.json; checked=$$?; \
	  $(TEST) grid --seconds $(SECONDS) --cells $(CELLS) --json $(DIR)/grid.json && exit $$checked'

# Two lanes go side by side: checks that live in real time, which wait for most of it, and checks that only compute, which
# get the processors when nobody else wants them. docs/internals/testing.md lists the stages.
test: ## Everything that CI runs: format, lints, unit tests, simulation, real processes
	$(call stage,format,$(CARGO) fmt --all --check)
	@mkdir -p $(DIR)/test
	$(call stage,lint and build,$(TESTS) --no-run --bins --bench instructions --test '*' \
	  --message-format json-render-diagnostics >$(DIR)/test/programs.json)
	@$(IDLE) $(MAKE) --no-print-directory test-computing >$(DIR)/test/computing.log 2>&1 & computing=$$!; \
	  trap 'kill $$computing 2>/dev/null' INT TERM; \
	  $(MAKE) --no-print-directory test-waiting; waiting=$$?; \
	  wait $$computing; computing=$$?; cat $(DIR)/test/computing.log; exit $$((waiting | computing))

# Simulated time and counted instructions are the same however long they take. Cargo runs one command at a time, so these
# programs are started without it.
test-computing:
	$(call stage,lint and build of unit tests,$(call keep_program,--lib,violet) && $(call keep_program,--bench instructions,instructions))
	$(call stage,simulator,$(DIR)/test/violet sim::)
	$(call stage,instructions,$(call with_valgrind,$(DIR)/test/instructions --bench))

test-waiting:
	$(call stage,conformance and faults,$(TARGET)/debug/violet cluster --nodes 5 --port $(TEST_PORT) --dir $(DIR)/test -- \
	  $(TARGET)/debug/violet-testclient check --suspend --destructive --kill-mode kill9 --capacity-mib 600)
	$(call stage,mass restart,$(TARGET)/debug/violet-testclient endure mass-restart --violet $(TARGET)/debug/violet \
	  --port $(ENDURE_PORT) --dir $(DIR)/test/endure --nodes 5 --rounds 4)
	$(call stage,smoke,$(TARGET)/debug/violet-testclient run smoke --violet $(TARGET)/debug/violet --port $(PLAN_PORT) \
	  --dir $(DIR)/test/plan)
	$(call stage,hot path,$(FLAME_CHECK))
	$(call stage,hot path with a planted fault,$(FLAME_CHECK) --planted)
	$(call stage,programs,tests/run-programs $(DIR)/test/programs.json $(DIR)/test/programs --test-threads 6)
	$(call stage,libraries,$(TESTS) --lib -- --skip sim::)
	$(call stage,examples in the documentation,$(TESTS) --doc)
	$(call stage,packages of the client,$(CARGO) package --offline --locked --no-verify --allow-dirty -p violet-manners -p violet-client)

test-long: test build ## What takes long, before a release: simulated seeds, all fault scenarios, the wide-area trial; 2.5 hours
	$(call stage,released instructions,$(MAKE) --no-print-directory instructions)
	$(call stage,simulated seeds,$(MAKE) --no-print-directory sim-long)
	$(call stage,fault scenarios,$(MAKE) --no-print-directory endure-all)
	$(call stage,wide-area trial,$(MAKE) --no-print-directory testbed)

cluster: build ## Start NODES nodes on PORT… and keep them until Ctrl-C; the next time they have the same data
	$(CLUSTER) --data

check: build ## Only the conformance check
	$(CLUSTER) -- $(TEST) check

grid: build ## Only the S/R grid
	$(CLUSTER) -- $(TEST) grid --seconds $(SECONDS) --cells $(CELLS)

faults: build ## kill -9, SHUTDOWN and a 60 s suspension of two nodes under load
	$(CLUSTER) -- $(TEST) check --stages crash --destructive --kill-mode kill9
	$(CLUSTER) -- $(TEST) check --stages crash --destructive --kill-mode shutdown
	$(CLUSTER) -- $(TEST) check --stages suspend --suspend --suspend-seconds 60

capacity: build ## One node with 64 MiB: filled to "out of space" and back
	$(VIOLET) cluster --nodes 1 --port $(PORT) --dir $(DIR) --set memory-mib=64 -- \
	  $(TEST) check --stages capacity --destructive

overload: build ## Four times the clients that saturate the cluster
	$(CLUSTER) -- $(TEST) grid --overload --seconds $(SECONDS)

endure: build ## One fault scenario, SCENARIO=name: nodes killed, stopped, added, cut off under load
	$(ENDURE) $(SCENARIO)

endure-all: build ## All fault scenarios except many-keys, one after the other: 10 to 30 minutes; figures in DIR/endure.json
	$(ENDURE) --allow-skip --json $(DIR)/endure.json all

upgrade: build ## Rolling upgrade and rollback under load, from each earlier release (RELEASE=commit selects one)
	@set -e; for release in $(or $(RELEASE),$(error RELEASE is empty; name a commit)); do \
	  echo "== upgrade from $$release"; \
	  mkdir -p $(OLD)/source; git archive $$release | tar -x -C $(OLD)/source; \
	  $(CARGO) build --release --locked --manifest-path $(OLD)/source/Cargo.toml --target-dir $(OLD)/target --bin violet; \
	  $(ENDURE) --other $(OLD)/target/release/violet upgrade; \
	done

endure-list: build ## What the scenarios are
	$(TEST) endure --list

bench: build ## Ratios against an echo server, memcached and Redis: 20 minutes on an otherwise idle machine; tables in DIR/bench.md
	$(BENCH)

bench-cluster: build ## Fifteen nodes beside a bare relay, Redis Cluster and etcd: 5 minutes on an otherwise idle machine; tables in DIR/bench-cluster.md
	$(TEST) bench --cluster --violet $(VIOLET) --dir $(DIR)/bench --json $(DIR)/bench-cluster.json --markdown $(DIR)/bench-cluster.md $(BENCH_OPTIONS)

.PHONY: pictures
pictures: build ## The pictures of the page and of `top` in the manual anew; needs chromium
	PORT=$(PORT) python3 tests/pictures.py

.PHONY: bench-cores
bench-cores: build ## One node by its number of workers and that of its clients, on an otherwise idle machine: 2 minutes
	$(TEST) bench --cores --violet $(VIOLET) --dir $(DIR)/bench --json $(DIR)/bench-cores.json --markdown $(DIR)/bench-cores.md $(BENCH_OPTIONS)

bench-quick: build ## The same in 3 minutes, too short to decide anything close
	$(BENCH) --quick

plan: build ## A plan with nodes of its own, PLAN=name or file; result and page in DIR/plan.{json,html}; PLAN_OPTIONS=--list: what there is
	$(TEST) run $(PLAN) --violet $(VIOLET) --port $(PLAN_PORT) --dir $(DIR)/plan --json $(DIR)/plan.json --html $(DIR)/plan.html $(PLAN_OPTIONS)

testbed: testbed-build ## The wide-area testbed as a whole: NODES emulated hosts with sshd, deployed, loaded, cut, healed; needs root and openssh-server
	$(TESTBED) trial --binaries $(BIN) --dir $(DIR)/testbed --nodes $(NODES) $(TESTBED_OPTIONS)

testbed-build: build ## violet-testbed in target/release
	$(CARGO) build --release --locked --package violet-testbed

generator: build ## The load engine's rate on one processor, beside the bare generator of the benchmark; needs a quiet machine
	$(TEST) generator

sim: build ## Simulate SEEDS seeds
	$(VIOLET) sim --seeds $(SEEDS)

swarm: build ## Simulate SWARM_SEEDS seeds of clusters of 5 to 30 nodes in which everything goes wrong: 45 minutes of one core
	$(VIOLET) sim --seeds $(SWARM_SEEDS) --mood everything --nodes 5-30

# The last line is about both. Status 1 says that a seed failed, and is no reason to leave out the others.
sim-long: build ## SWARM_SEEDS seeds of the swarm and MOOD_SEEDS in each mood: 1.5 hours of two cores. Ctrl-C at any time, it goes on where it was; record in DIR/seeds.txt
	@$(SIM_LONG) --seeds $(SWARM_SEEDS) --mood everything --nodes 5-30; status=$$?; [ $$status -le 1 ] || exit $$status; \
	  $(SIM_LONG) --seeds $(MOOD_SEEDS) --each-mood

instructions: ## Count instructions per request and compare with tests/instructions.txt (UPDATE_EXPECT=1 writes it); needs valgrind
	@$(call with_valgrind,$(INSTRUCTIONS))

instructions-debug: ## The same of the tests' build, with tests/instructions-debug.txt; part of `make test`
	@$(call with_valgrind,$(INSTRUCTIONS_DEBUG))

lookups: ## How many preference lists one core looks up in a second
	$(INSTRUCTIONS) -- --lookups

flamegraph: build ## EPISODE=n: both sides of an episode and what changed; CONFIG=name [NAME=x]: one configuration
	$(TEST) flame take $(if $(EPISODE),--episode $(EPISODE)) $(if $(CONFIG),--config $(CONFIG)) $(if $(NAME),--name $(NAME)) $(FLAME_HOW)

flamegraph-all: build ## All episodes and the page: 11 x 2 x 5 runs of about 4 + FLAME_SECONDS seconds
	$(TEST) flame all $(FLAME_HOW)

flamegraph-diff: build ## A=name B=name: compare two profiles, as pictures and tables
	$(TEST) flame diff --before "$(A)" --after "$(B)"

flamegraph-index: build ## Write flamegraphs/index.html from the folders that are there
	$(TEST) flame index

flamegraph-list: build ## What episodes and configurations there are
	$(TEST) flame list

flamegraph-check: build ## Fail if the hot path shows socket set-up, formatting or allocation
	$(TEST) flame check $(FLAME_HOW)

dist: ## Programs for machines without Rust, in DIR/dist: archive, Debian package, container image
	RUSTFLAGS='$(STATIC_FLAGS)' $(CARGO) build --release --locked --bins --target $(STATIC_TRIPLE)
	sh src/packaging/dist.sh $(TARGET)/$(STATIC_TRIPLE)/release $(DIR)/dist

dist-check: dist ## Install and run each of them on DIST_PORT, in folders of their own; as root with debootstrap
	sh src/packaging/check.sh $(DIR)/dist $(DIST_PORT)

build: ## Release binaries in target/release
	$(CARGO) build --release --locked

fmt: ## Format the code
	$(CARGO) fmt --all

lint: ## Format check and clippy, warnings are errors
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --locked -- -D warnings

clean: ## Remove what was built and what clusters left in DIR, but for the data of `make cluster`
	$(CARGO) clean
	@if [ -d $(DIR)/data ]; then echo 'kept: $(DIR)/data, the data of make cluster; to remove it: rm -r $(DIR)/data'; fi
	@if [ -d $(DIR) ]; then find $(DIR) -mindepth 1 -maxdepth 1 ! -name data -exec rm -rf {} +; fi

help: ## This list
	@echo 'make TARGET [NODES=$(NODES)] [SECONDS=$(SECONDS)] [PORT=$(PORT)] [DIR=$(DIR)]'
	@echo
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  \1	\2/p' $(MAKEFILE_LIST) | expand -t 20
