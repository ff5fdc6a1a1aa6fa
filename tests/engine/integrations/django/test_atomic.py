"""Jobs that are submitted inside atomic() follow the transaction, wherever the store is."""

import sys
from urllib.parse import urlsplit

import pytest
from tests import services
from tests.launcher import run_command


def database_at(url):
    parts = urlsplit(url)
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": parts.path[1:],
        "USER": parts.username,
        "HOST": "localhost",
        "PORT": parts.port,
    }


@pytest.fixture
def database(request):
    """The settings of Django's default database."""
    if request.param == "sqlite":
        return {}
    if request.param == "postgres":
        return database_at(request.getfixturevalue("postgres_url"))
    parts = urlsplit(request.getfixturevalue("mariadb_url"))
    place = {"NAME": parts.path[1:], "USER": "root", "HOST": parts.hostname, "PORT": parts.port}
    return {"ENGINE": "django.db.backends.mysql", **place}


@pytest.mark.parametrize("file", ["jobs.db", "shop.db"])
def test_atomic_works_with_a_sqlite_store(project, file):
    project.configure(TASKMQ={"TRANSPORT": f"sqlite:///{file}"})
    project.pass_cases("cases_atomic.py")


def test_atomic_works_with_a_postgres_store_in_the_same_database(project, postgres_url):
    project.configure(TASKMQ={"TRANSPORT": postgres_url}, DATABASE=database_at(postgres_url))
    project.pass_cases("cases_atomic.py")


@pytest.mark.parametrize("database", ["sqlite", "postgres", "mariadb"], indirect=True)
def test_atomic_works_with_a_redis_store(project, redis_url, database):
    project.configure(TASKMQ={"TRANSPORT": redis_url}, DATABASE=database)
    project.pass_cases("cases_outbox.py", "cases_atomic.py")


@pytest.mark.extended
def test_the_outbox_works_with_a_postgres_store_elsewhere(project, postgres_url):
    project.configure(TASKMQ={"TRANSPORT": postgres_url})
    project.pass_cases("cases_outbox.py", "cases_atomic.py")


def test_atomic_works_with_a_redis_store_and_the_outbox_setting(project, redis_url, postgres_url):
    project.configure(
        TASKMQ={"TRANSPORT": redis_url, "OUTBOX": postgres_url}, DATABASE=database_at(postgres_url)
    )
    project.pass_cases("cases_atomic.py")


ORDER = """
from django.db import transaction
from shop.models import Order
from shop.tasks import ship
with transaction.atomic():
    print(ship.delay(Order.objects.create().pk).id)
"""


@pytest.mark.extended_cases("postgres", "rabbitmq")
@pytest.mark.parametrize("kind", ["redis", "postgres", "rabbitmq"])
def test_a_job_that_commits_in_a_store_outage_runs_later(project, start_service, request, kind):
    url = urlsplit(request.getfixturevalue(f"{kind}_url"))
    proxy = start_service(services.Proxy, request.getfixturevalue(f"{kind}_server"))
    store = url._replace(netloc=url.netloc.replace(str(url.port), str(proxy.port))).geturl()
    store += "?state=sqlite:///jobs.db" * (kind == "rabbitmq")
    project.configure(TASKMQ={"TRANSPORT": store, "PUBLISH_TIMEOUT": 1})
    project.manage("migrate", "--run-syncdb")
    proxy.refuse()
    job_id = project.manage("shell", "-c", ORDER).split()[-1]
    proxy.heal()
    project.manage("taskmq", "worker", "--until-idle")
    assert "SUCCEEDED" in project.manage("taskmq", "inspect", job_id)
    assert "0 jobs to be stored" in project.manage("taskmq", "outbox", "list")


def test_a_missing_migration_fails_only_the_submit(project):
    assert "no issues" in project.manage("check")
    done = project.run("manage.py", "shell", "-c", ORDER.replace("Order.objects.create().pk", "1"))
    assert "needs the outbox table taskmq_django_outbox: run manage.py migrate" in done.stderr
    assert "No changes" in project.manage("makemigrations", "--check", "taskmq")
    project.manage("taskmq", "worker", "--until-idle")
    project.manage("migrate")


BACKFILL = """
from django.db import migrations
from shop.tasks import echo

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda *_: print(echo.delay("backfill").id), atomic=True)]
"""


@pytest.mark.parametrize("database", ["sqlite", "postgres", "mariadb"], indirect=True)
def test_a_data_migration_can_submit_to_a_new_database(project, database):
    folder = project.folder / "backfills"
    folder.mkdir()
    (folder / "__init__.py").touch()
    (folder / "0001_backfill.py").write_text(BACKFILL)
    project.configure(DATABASE=database, MIGRATION_MODULES={"shop": "backfills"})
    (job_id,) = project.manage("migrate", "-v", "0").split()
    assert "QUEUED" in project.manage("taskmq", "inspect", job_id)
    assert "No planned migration" in project.manage("migrate", "--plan")
    assert "CREATE TABLE" in project.manage("sqlmigrate", "taskmq", "0001")


def test_a_router_does_not_keep_the_table_from_a_migrated_database(project):
    (project.folder / "routers.py").write_text(
        "class OnlyDefault:\n    def allow_migrate(self, db, *_, **__): return db == 'default'\n"
    )
    project.configure(DATABASE_ROUTERS=["routers.OnlyDefault"])
    project.manage("migrate", "--run-syncdb")
    both = ORDER.replace("with ", "with transaction.atomic('other'), ")
    jobs = [project.manage("shell", "-c", both).split()[-1]]  # `other` has no table yet
    project.manage("migrate", "--database", "other")
    jobs += project.manage("shell", "-c", ORDER.replace("atomic()", "atomic('other')")).split()[-1:]
    listed = project.manage("taskmq", "jobs")
    assert all(job in listed for job in jobs)


def test_a_worker_does_not_relay_the_rows_of_a_replica(project, start_service):
    primary = start_service(services.Postgres)
    project.configure(DATABASE=database_at(primary.url))
    project.manage("migrate", "--run-syncdb")
    crash = ORDER.replace("    print", "    transaction.on_commit(sys.exit)\n    print")
    project.manage("shell", "-c", f"import sys{crash}")
    replica = start_service(services.Standby, primary)
    for server, has_run in ((replica, False), (primary, True)):
        project.configure(DATABASE=database_at(server.url))
        project.manage("taskmq", "worker", "--until-idle")
        assert ("ship" in project.manage("taskmq", "jobs")) is has_run


REQUESTS = """
from contextlib import suppress
from django.db import transaction
from django.test import Client
from shop.tasks import echo
from taskmq.integrations.django import app
from taskmq.records import JobFilter

client = Client(raise_request_exception=False)
for query in ("key=first", "key=declined&fail", "key=second"):
    client.get(f"/order?{query}")
with suppress(ZeroDivisionError), transaction.atomic("reports"), transaction.atomic():
    transaction.on_commit(lambda: 1 / 0)  # the submitter dies right after the commit
    echo.submit(1, key="left")
with transaction.atomic("reports"):
    job = echo.submit(1, key="only-reads")
    assert job.state == "UNKNOWN"
for outbox in app._runtime.outboxes:
    outbox.flush()
keys = ["first", "declined", "second", "left", "only-reads"]
print(*(key for key in keys if app.transport.find(JobFilter(key=key))))
"""
READ_ONLY = {
    "sqlite-mode": {"NAME": "file:shop.db?mode=ro"},
    "sqlite-pragma": {"OPTIONS": {"init_command": "PRAGMA query_only = 1"}},
    "postgres-setting": {"OPTIONS": {"options": "-c default_transaction_read_only=on"}},
    "postgres-role": {"OPTIONS": {"options": "-c role=pg_read_all_data"}},
    "mariadb-session": {"OPTIONS": {"init_command": "SET SESSION TRANSACTION READ ONLY"}},
}


@pytest.mark.every_environment
@pytest.mark.parametrize(
    ("database", "kind"), [(x.partition("-")[0], x) for x in READ_ONLY], indirect=["database"]
)
def test_a_read_only_alias_does_not_hold_the_job(project, database, kind):
    sqlite = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}
    default = (database or sqlite) | {"ATOMIC_REQUESTS": True}
    aliases = [("default", default), ("reports", default | READ_ONLY[kind])]
    project.configure(DATABASE=database)
    project.manage("migrate", "--run-syncdb")
    for order in (aliases, aliases[::-1]):
        store = {"TRANSPORT": f"sqlite:///{order[0][0]}.db"}
        project.configure(DATABASE=database, DATABASES=dict(order), TASKMQ=store)
        keys = project.manage("shell", "-c", REQUESTS).splitlines()[-1]
        assert keys == "first second left only-reads"


TURNS_READ_ONLY = """
from django.db import connections, transaction
from shop.tasks import echo
for statement in ("SELECT 1", "SET TRANSACTION READ ONLY"):
    with transaction.atomic("reports"):
        connections["reports"].cursor().execute(statement)
        with transaction.atomic():
            job = echo.delay(1)
        connections["reports"].cursor().execute("SELECT 1")
    print(job.state)
"""


def test_a_job_outlives_an_alias_that_turns_read_only(project, postgres_url):
    project.configure(DATABASES=dict.fromkeys(["default", "reports"], database_at(postgres_url)))
    project.manage("migrate")
    assert project.manage("shell", "-c", TURNS_READ_ONLY).split()[-2:] == ["QUEUED"] * 2


PLAIN = """
import django
from contextlib import suppress
from taskmq import App, Config

app = App(Config(transport={store!r}, publish_timeout=0.1))
note = app.task(name="note")(lambda: None)
django.setup()
from asgiref.sync import async_to_sync
from django.db import transaction

async def submit():
    return await note.adelay()

jobs = []
for is_undone in (True, False):
    with transaction.atomic():
        jobs += [async_to_sync(submit)(), note.delay(), *note.submit_many([()])]
        assert jobs[-1].state == "UNKNOWN"
        transaction.set_rollback(is_undone)
with suppress(ZeroDivisionError), transaction.atomic():
    transaction.on_commit(lambda: 1 / 0)
    jobs.append(note.delay())
print(*(job.state for job in jobs))
"""


@pytest.mark.parametrize(
    ("store", "apps", "after_crash"),
    [
        ("jobs.db", ["taskmq.integrations.django"], "QUEUED"),
        ("own.db", ["taskmq.integrations.django"], "UNKNOWN"),  # no worker would relay its rows
        ("shop.db", [], "QUEUED"),
        ("own.db", [], "UNKNOWN"),
    ],
)
def test_a_plain_app_follows_the_transaction(project, store, apps, after_crash):
    project.configure(INSTALLED_APPS=[*apps, "shop"], TASKMQ={"TRANSPORT": "sqlite:///jobs.db"})
    project.manage("migrate")
    done = project.run("-c", PLAIN.format(store=f"sqlite:///{store}"))
    assert done.stdout.split() == ["UNKNOWN"] * 3 + ["QUEUED"] * 3 + [after_crash], done.stderr


def test_a_plain_app_without_the_outbox_fails_before_the_commit_in_an_outage(
    project, start_service, redis_server
):
    proxy = start_service(services.Proxy, redis_server)
    proxy.refuse()
    project.configure(INSTALLED_APPS=[])
    error = project.run("-c", PLAIN.format(store=proxy.url)).stderr
    assert "TransportUnavailable" in error
    assert "in submit\n" in error


CONVERTED = """
from django.db import transaction
from taskmq.integrations.django import ConvertedDjangoApp
from taskmq.worker import Worker

app = ConvertedDjangoApp(broker="sqlite:///jobs.db", atomic={atomic})
runs = []
note = app.task(name="note")(lambda value: runs.append(value))
for name in ("first", "undone", "again"):
    with transaction.atomic():
        note.apply_async([name], task_id="reused")
        note.delay_on_commit(name.upper())
        transaction.set_rollback(name == "undone")
    Worker(app, config=app.config.replace(pool="solo")).run_until_idle()
print(*runs)
"""


@pytest.mark.parametrize(
    ("atomic", "runs"),
    [(False, "first FIRST undone again AGAIN"), (True, "first FIRST again AGAIN")],
)
def test_a_converted_app_follows_the_transaction_only_on_request(project, atomic, runs):
    if atomic:
        project.manage("migrate")
    (project.folder / "converted.py").write_text(CONVERTED.format(atomic=atomic))
    assert project.manage("shell", "-c", "import converted").splitlines()[-1] == runs


BEFORE_MIGRATE = """
import django, taskmq
from django.conf import settings
from django.db import connection, transaction

settings.configure(
    INSTALLED_APPS=["taskmq.integrations.django"],
    TASKMQ={"TRANSPORT": "sqlite:///shop.db?busy_timeout=0.1"},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}},
)
django.setup()
with transaction.atomic():
    connection.cursor().execute("CREATE TABLE orders (id)")
    taskmq.task(name="ship")(lambda: None).delay()
"""


def test_a_first_submit_that_is_locked_out_by_its_own_block_asks_for_migrate(tmp_path):
    command = [sys.executable, "-c", BEFORE_MIGRATE]
    ran = run_command(command, cwd=tmp_path, preload="taskmq django")
    assert "run manage.py migrate first" in ran.stderr.splitlines()[-1]
