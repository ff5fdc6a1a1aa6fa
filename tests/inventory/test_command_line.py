"""The global options of ``celery``, and the environment variables that stand for them."""

import re
from urllib.parse import urlsplit

import pytest
import redis

shows = pytest.mark.shows

LOADER = """
from celery.loaders.app import AppLoader

class Loader(AppLoader):
    def on_worker_init(self):
        import proj
        proj.note("loader")
"""
WORKER = "worker", "-P", "solo", "--without-mingle", "--without-gossip"
WHERE = """
    @app.task(name="where")
    def where():
        return [app.conf.get("origin"), os.path.basename(os.getcwd())]

    @app.task(name="forward")
    def forward():
        echo.delay()
"""


def database(site, number):
    return urlsplit(site.redis_url)._replace(path=f"/{number}").geturl()


def run(site, *arguments, **environment):
    process = site.start(*arguments, **environment)
    return process.exit_code(), process.output


def spelling(*names):
    kind = "option:celery " if names[0].startswith("--") else "variable:"
    return pytest.param(names, id=names[0], marks=shows(*(kind + name for name in names if name)))


@pytest.mark.parametrize(
    "names",
    [
        spelling("--broker", "--result-backend", "--loader", "--config", "--app"),
        spelling("BROKER_URL", "RESULT_BACKEND", "LOADER", "CONFIG_MODULE", "APP"),
        spelling(
            "CELERY_BROKER_URL",
            "CELERY_RESULT_BACKEND",
            "CELERY_LOADER",
            "CELERY_CONFIG_MODULE",
            "",
        ),
    ],
)
def test_worker_uses_the_given_app_servers_loader_and_configuration(deploy, names):
    site = deploy(WHERE)
    (site.folder / "loading.py").write_text(LOADER)
    (site.folder / "chosen.py").write_text("origin = 'chosen'")
    broker, backend = database(site, 1), database(site, 2)
    given = dict(zip(names, [broker, backend, "loading:Loader", "chosen", "proj"], strict=True))
    options = [f"{name or '--app'}={value}" for name, value in given.items() if not name.isupper()]
    variables = {name: value for name, value in given.items() if name.isupper()}
    site.start(*options, *WORKER, **variables)
    call = f"Celery(broker={broker!r}, backend={backend!r}).send_task('where').get(60)"
    assert site.client(call)[0] == "chosen"
    assert site.notes("loader") == [None]


@shows("variable:CELERY_BROKER_READ_URL", "variable:CELERY_BROKER_WRITE_URL")
@shows("option:celery --workdir", "option:celery --quiet")
def test_worker_reads_and_writes_different_brokers_from_its_workdir(deploy):
    site = deploy(WHERE)
    (site.folder / "elsewhere").mkdir()
    read, write = database(site, 1), database(site, 2)
    variables = {"CELERY_BROKER_READ_URL": read, "CELERY_BROKER_WRITE_URL": write}
    worker = site.start("--workdir=elsewhere", "--quiet", "-A", "proj", *WORKER, **variables)
    site.client(f"sender = Celery(broker={read!r}, backend={site.redis_url!r})")
    assert site.client("sender.send_task('where').get(60)") == [None, "elsewhere"]
    site.client("sender.send_task('forward').get(60)")
    with redis.from_url(write) as server:
        assert server.llen("celery") == 1
    assert "[queues]" not in worker.output


def test_worker_options_come_from_variables(deploy):
    site = deploy()
    variables = {"CELERY_WORKER_QUEUES": "chosen", "CELERY_WORKER_HOSTNAME": "named@test"}
    worker = site.start("-A", "proj", *WORKER, CELERY_WORKER_PIDFILE="w.pid", **variables)
    assert site.client("echo.apply_async([1], queue='chosen').get(60)") == 1
    assert int((site.folder / "w.pid").read_text()) == worker.pid
    worker.wait_for_output(r"named@test v\d(?s:.*)\[queues\]")


@pytest.mark.parametrize(
    ("options", "variables", "is_colored"),
    [
        pytest.param([], {}, True, id="default"),
        pytest.param(["--no-color"], {}, False, marks=shows("option:celery --no-color")),
        pytest.param([], {"NO_COLOR": "1"}, False, marks=shows("variable:NO_COLOR")),
    ],
)
def test_log_is_colored_unless_disabled(deploy, options, variables, is_colored):
    site = deploy("""
        import logging
        sys.stderr.isatty = lambda: True

        @signals.worker_ready.connect
        def complain(**_):
            logging.getLogger("proj").error("complaint")
    """)
    site.environment.pop("NO_COLOR", None)
    worker = site.start(*options, "-A", "proj", *WORKER, **variables)
    assert ("\x1b[" in worker.wait_for_output(".*complaint.*")[0]) == is_colored


@shows("option:celery --version")
def test_version_is_printed(deploy):
    site = deploy()
    status, output = run(site, "--version")
    assert status == 0
    assert re.fullmatch(r"5\.\d+\.\d+.* \(.+\)\n", output)


@shows("exception:CeleryCommandException", "signal:user_preload_options")
@pytest.mark.parametrize("command", ["worker", "beat", "events"])
def test_preload_handler_gets_the_option_and_command_exception_sets_the_status(deploy, command):
    site = deploy(f"""
        from click import Option

        def refuse(ctx, param, value):
            if value:
                raise exceptions.CeleryCommandException(f"refused {{value}}", 42)

        app.user_options["preload"].add(Option(["--region"]))
        app.user_options[{command!r}].add(Option(["--own"], callback=refuse))

        @signals.user_preload_options.connect
        def preloaded(app, options, **_):
            note("preload", [app.main, options])
            os._exit(0)
    """)
    status, output = run(site, "-A", "proj", command, "--own=this")
    assert (status, output.splitlines()[-1]) == (42, "Error: refused this")
    assert run(site, "-A", "proj", command, "--region=north")[0] == 0
    assert site.notes("preload") == [["proj", {"region": "north"}]]


DJANGO_SETTINGS = """
from django.core import checks
SECRET_KEY = "test"

@checks.register
def check(**_):
    import proj
    proj.note("checked")
    return []
"""


@pytest.mark.parametrize(
    ("options", "variables", "is_checked"),
    [
        pytest.param([], {}, True, marks=shows("variable:DJANGO_SETTINGS_MODULE")),
        pytest.param(["--skip-checks"], {}, False, marks=shows("option:celery --skip-checks")),
        pytest.param([], {"SKIP_CHECKS": "1"}, False, marks=shows("variable:SKIP_CHECKS")),
        pytest.param(
            [], {"CELERY_SKIP_CHECKS": "1"}, False, marks=shows("variable:CELERY_SKIP_CHECKS")
        ),
    ],
)
def test_django_is_set_up_and_checked(deploy, options, variables, is_checked):
    site = deploy("""
        @signals.worker_ready.connect
        def is_set_up(**_):
            from django.apps import apps
            note("django", apps.ready)
    """)
    (site.folder / "web.py").write_text(DJANGO_SETTINGS)
    site.start(*options, "-A", "proj", *WORKER, DJANGO_SETTINGS_MODULE="web", **variables)
    assert site.notes("django", 1) == [True]
    assert bool(site.notes("checked")) == is_checked
