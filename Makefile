# Everything a developer runs. `make` alone lists the targets; each makes or refreshes .venv first.

PYTHON ?= $(firstword $(foreach name,python$(shell cat .python-version) python3,$(shell command -v $(name))))
BIN := .venv/bin
# Further arguments for pytest, as in: make test ARGS="-k lease"
ARGS ?=
# Tests often wait for a process or a server, so more workers than CPUs keep the CPUs busy. A file stays in one
# process, where its tests share workers and servers.
SPARE_WORKERS = 1
test-system-stages test-full-stages: SPARE_WORKERS = 3
PARALLEL = -n $$(( $$(getconf _NPROCESSORS_ONLN) + $(SPARE_WORKERS) )) --dist loadfile --no-loadscope-reorder
COSTS = $${TEST_COSTS:+"--costs=$$TEST_COSTS"}
QUICK := not system and not extended
# Celery's apps, signals and loggers are process-wide, so the engine's tests have a run of their own.
ENGINE_TESTS := $(addprefix tests/,conformance engine faults property services)
ENGINE_RUN := $(addprefix --ignore=,$(filter-out $(ENGINE_TESTS),$(wildcard tests/*)))
SHIM_RUN := $(addprefix --ignore=,$(ENGINE_TESTS))

# The tests start thousands of processes: each would compile its imports again.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help env lock upgrade servers demo demo-web check docs test test-stages test-system test-system-stages test-versions durations test-web test-windows test-full test-full-stages test-all matrix installs soak soak-shop compat compat-ci addons swap swap-ci faults faults-ci inventory last-step differential differential-outside differential-conversion lint contracts typecheck format coverage bench dist clean

# $(call timed,stage,command) adds the command's seconds to the ledger of tools/costs.py, if there is one.
timed = (began=$$(date +%s); $(2); status=$$?; \
	printf 'stage\t%s\t%s\n' "$(1)" $$(($$(date +%s) - began)) >>"$${TEST_COSTS:-/dev/null}"; exit $$status)
# Makes the target's stages, and then prints their cost.
with_costs = @$(if $(PYTHON),$(PYTHON) tools/costs.py run) $(MAKE) --no-print-directory $@-stages
# $(call step,what is done,command,what to say when it fails)
step = @printf '== %s\n' "$(1)"; $(call timed,$(1),$(2)) || { echo "make $@: $(3)" >&2; exit 1; }
# $(call pytest,what is tested,arguments). ARGS may select nothing in one of two runs, which is status 5.
pytest = $(call step,$(1),$(BIN)/pytest $(PARALLEL) $(COSTS) $(2) $(ARGS) $(if $(ARGS),|| test $$? = 5),a test failed (see above))

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

env: ## make or refresh the virtual environment .venv
	@test -n "$(PYTHON)" || { echo "make: no Python found: install Python $$(cat .python-version)" >&2; exit 1; }
	@$(call timed,environment,$(PYTHON) tools/environment.py)

lock: ## update tools/requirements-dev.lock after a requirement changed; other pins stay
	@test -x $(BIN)/uv || $(MAKE) --no-print-directory env
	@$(BIN)/python tools/lock.py $(ARGS)

upgrade: ## move every pin in tools/requirements-dev.lock to the newest release, and install them
	@$(MAKE) --no-print-directory lock env ARGS=--upgrade

servers: env ## install the servers that tests use (as root), or say which are missing
	@$(call timed,servers,$(BIN)/python -m tools.install_servers)

demo: env ## watch an unmodified Celery program work on the engine, without any server
	@$(call timed,$@,$(BIN)/python examples/demo/run.py)

demo-web: env ## serve the dashboard of a sample app with live traffic
	@$(BIN)/taskmq web --demo

check: lint contracts typecheck ## the quick loop: lint, types and the unit tests that need no server
	$(call step,unit tests,$(BIN)/pytest -q -n auto -m "unit and not system and not extended" tests/engine tests/docs $(ARGS),a test failed (see above))

docs: env ## build the manual into build/site
	@$(BIN)/pip install --quiet --disable-pip-version-check --group docs
	@$(BIN)/mkdocs build

test: ## style, layers, types, unit tests, most of conformance and of the codemod, and the main job on each store
	+$(with_costs)

# Collecting first compiles the test modules once, not in each of pytest's workers. mypy leaves a CPU free for that.
test-stages: lint contracts servers
	@$(BIN)/pytest --collect-only >/dev/null 2>&1 & $(MAKE) --no-print-directory typecheck; status=$$?; wait; exit $$status
	$(call pytest,tests of the engine,$(ENGINE_RUN) -m "$(QUICK)")
	$(call pytest,tests of the shim and the tools,$(SHIM_RUN) -m "$(QUICK)")

test-system: ## all other tests: live workers, kills, outages, comparisons with Celery, frameworks, installers
	+$(with_costs)

test-system-stages: env servers
	$(call pytest,system tests of the engine,$(ENGINE_RUN) -m "system and not extended")
	$(call pytest,system tests of the shim and the tools,$(SHIM_RUN) -m "system and not extended")

test-full: ## both, with every combination, seed and size, and with the coverage floor
	+$(with_costs)

test-full-stages: lint contracts typecheck servers
	$(call pytest,tests of the engine,$(ENGINE_RUN) --cov --cov-report= --cov-fail-under=0)
	$(call pytest,tests of the shim and the tools,$(SHIM_RUN) --cov --cov-append --cov-report=term)

test-versions: env servers ## quick tests and a live worker of each API on the oldest and the newest Python
	@$(call timed,$@,PYTHONPATH=. $(BIN)/python tools/test_versions.py $(ARGS))

durations: env ## record the last run's long test files, so that they start first
	@$(BIN)/python tools/costs.py durations

test-web: env servers ## the dashboard in Chromium; installs Playwright, and as root on Debian Chromium
	@$(BIN)/pip install --quiet --disable-pip-version-check --group browser
	@test -n "$$CHROMIUM" || command -v chromium >/dev/null \
		|| { apt-get update -qq && apt-get install -y -qq --no-install-recommends chromium; } \
		|| { echo "make $@: install Chromium, or set CHROMIUM to its path" >&2; exit 1; }
	@$(BIN)/pytest tests/browser/browser_*.py $(ARGS)

test-windows: env servers ## Windows' Python under Wine; installs it with micromamba, and as root on Debian Wine
	$(call step,installing Python for Windows,PYTHONPATH=. $(BIN)/python tools/windows_environment.py,the installation failed)
	@$(BIN)/pytest tests/windows/wine_*.py $(ARGS)

test-all: env servers ## run the tests on every Python from 3.10 to 3.15 found here
	@$(BIN)/python tools/test_all.py $(ARGS)

matrix: env servers ## the conformance suite on the oldest and newest drivers and on current servers
	@$(BIN)/python tools/test_matrix.py $(ARGS)

installs: env ## install over Celery and roll back, with every installer, source and Celery release
	@ALL_INSTALLS=1 $(BIN)/pytest tests/install $(ARGS)

soak: env servers ## 20 minutes of mixed jobs with kills, restarts and clock skew, on three stores at once
	@$(BIN)/python -m tests.soak $(ARGS)

soak-shop: env servers ## an hour of the example shop on PostgreSQL and Redis, with deploys, kills and server restarts
	@$(BIN)/python -m tests.soak.shop $(ARGS)

compat: env servers ## other people's test suites on the shim and on the real Celery, and the report
	@cd compat-suite && "$(CURDIR)/$(BIN)/python" -m compat all $(ARGS)

compat-ci: env servers ## the part of them that CI runs, on the shim alone
	@$(call timed,$@,cd compat-suite && "$(CURDIR)/$(BIN)/python" -m compat ci $(ARGS))

addons: env servers ## 25 add-ons on live workers, compared with what they do on the real Celery
	@cd compat-suite && "$(CURDIR)/$(BIN)/python" -m compat run addons $(ARGS)

swap: env servers ## replace Celery in running deployments under load, then roll back
	@PYTHONPATH=compat-suite $(BIN)/python -m swap $(ARGS)

swap-ci: env servers ## the short form of swap, which CI runs
	@$(call timed,$@,PYTHONPATH=compat-suite $(BIN)/python -m swap --short --first producers --setup redis-tls $(ARGS))

faults: env servers ## one Celery program under load and outages: is the shim ever worse than Celery?
	@PYTHONPATH=compat-suite $(BIN)/python -m faults $(ARGS)

faults-ci: env servers ## the short form of faults, which CI runs
	@$(call timed,$@,PYTHONPATH=compat-suite $(BIN)/python -m faults --short $(ARGS))

inventory: env servers ## the effect of each signal, setting and option, on the real Celery and on the shim
	$(call step,on Celery,INVENTORY_ON=celery $(BIN)/pytest $(PARALLEL) tests/inventory $(ARGS),a test does not hold on Celery)
	$(call step,on the shim,$(BIN)/pytest $(PARALLEL) tests/inventory $(ARGS),the shim differs from Celery)
	@$(BIN)/python -m tests.inventory

last-step: env servers ## Celery projects before and after the codemod's last step: is any difference unmarked?
	@$(BIN)/python -m tests.last_step $(ARGS)

differential: env servers ## random canvases on the real Celery and on the shim: what differs
	@$(BIN)/python -m tests.differential --examples 2000 $(ARGS)

differential-outside: env servers ## random programs on both: what brokers, monitors and result readers see
	@$(BIN)/python -m tests.differential.outside --programs 2000 $(ARGS)

differential-conversion: env servers ## random projects on the real Celery and at both ends of their conversion
	@$(BIN)/python -m tests.differential.conversion $(ARGS)

lint: env ## ruff: rules and formatting
	$(call step,ruff check,$(BIN)/ruff check --quiet .,ruff found problems (make format mends some))
	$(call step,ruff format,$(BIN)/ruff format --check .,a file is not formatted (make format mends it))

contracts: env ## import-linter: the layers of the architecture
	$(call step,import contracts,$(BIN)/lint-imports --no-logo,an import breaks a contract of pyproject.toml)

typecheck: env ## mypy, on source only
	$(call step,mypy,$(BIN)/mypy,mypy found problems)

format: env ## mend style and formatting in place
	@$(BIN)/ruff check --quiet --fix . ; $(BIN)/ruff format --quiet .

coverage: test-full ## test-full, then write htmlcov/index.html
	@$(BIN)/coverage html

bench: env ## measure the engine (tests/bench)
	@$(BIN)/python -m tests.bench $(ARGS)

dist: env ## build the sdists of all four distributions, and their wheels from them, into dist/
	@rm -rf dist
	@for folder in . taskmq_core taskmq_celery migrate; do \
		$(BIN)/python -m build --no-isolation --outdir dist "$$folder" >dist.log 2>&1 \
		|| { tail -n 1 dist.log; echo "make dist: $$folder does not build (see dist.log)" >&2; exit 1; }; \
	done; rm -f dist.log; ls dist

clean: ## remove what the other targets made
	@rm -rf .cache compat-suite/.cache .venv .venvs dist dist.log build htmlcov .coverage .coverage.* \
		.hypothesis .import_linter_cache .mypy_cache .pytest_cache .ruff_cache
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
