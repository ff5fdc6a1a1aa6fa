"""``django_tenant_outboxes.py write|migrate|drain URL PLACE``: jobs in django-tenants' schemas.

``PLACE`` puts the integration among the ``shared`` apps, the ``tenant`` apps or ``both``.
"""

import sys
from contextlib import redirect_stdout, suppress
from pathlib import Path
from urllib.parse import urlsplit

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction

import taskmq
from taskmq.workflow import chain

_, action, url, place = sys.argv
url, PACKAGE = urlsplit(url), "taskmq.integrations.django"
BASE = ["django_tenants", "customers", "django.contrib.contenttypes"]
Path("customers").mkdir(exist_ok=True)
Path("customers/__init__.py").touch()
Path("customers/models.py").write_text(
    "from django_tenants.models import TenantMixin\nclass Customer(TenantMixin): ...\n"
)
sys.path.insert(0, "")
login = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
settings.configure(
    INSTALLED_APPS=[*BASE, PACKAGE],
    SHARED_APPS=BASE + [PACKAGE] * (place != "tenant"),
    TENANT_APPS=BASE[-1:] + [PACKAGE] * (place != "shared"),
    TENANT_MODEL="customers.Customer",
    DATABASES={"default": {"ENGINE": "django_tenants.postgresql_backend", **login}},
    DATABASE_ROUTERS=["django_tenants.routers.TenantSyncRouter"],
    TASKMQ={"TRANSPORT": "sqlite:///store.db"},
)
django.setup()
runs = []


@taskmq.task(name="note", concurrency_key="one", ordered=True)
def note(text: str) -> None:
    runs.append(text)


@taskmq.task(name="shout")
def shout(text: str) -> str:
    return text.upper()


def leave(schema, submit, **options):
    """Commit jobs in a schema. Their submitter does not get to relay them."""
    connection.set_schema(schema, **options)
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        submit()
    connection.set_schema_to_public()


def add_tenant(name):
    apps.get_model("customers", "Customer")(schema_name=name).save(verbosity=0)


def tables():
    with connection.cursor() as cursor:
        cursor.execute("SELECT schemaname FROM pg_tables WHERE tablename = 'taskmq_django_outbox'")
        return sorted(name for (name,) in cursor.fetchall())


def write():
    call_command("makemigrations", "customers")
    call_command("migrate_schemas", "--shared", verbosity=0)
    for name in ("acme", "Big Co"):
        add_tenant(name)
        leave(name, lambda: note.submit_many([(f"{name} 1",), (f"{name} 2",)]))  # noqa: B023  # called at once
        leave(name, lambda: chain(shout.call(name), note.partial()).submit())  # noqa: B023  # called at once
    leave("public", lambda: note.delay("public"))
    assert tables() == ["Big Co", "acme", "public"]


def migrate():
    leave("acme", lambda: note.delay("before the migration"))
    call_command("migrate_schemas", verbosity=0)
    add_tenant("later")
    assert tables() == ["public"]


def deploy():
    """The release's processes go on after the migration."""
    leave("acme", lambda: note.delay("during the deploy"))


def drain():
    leave("later", lambda: note.delay("without public"), include_public=False)
    call_command("taskmq", "worker", "--until-idle", "--pool", "solo")
    moved = ["acme 1", "acme 2", "ACME", "Big Co 1", "Big Co 2", "BIG CO"]
    others = ["public", "before the migration", "during the deploy", "without public"]
    assert sorted(runs) == sorted(moved + others), runs
    assert [each for each in runs if each.startswith("acme")] == moved[:2]
    call_command("migrate_schemas", "taskmq", "zero", verbosity=0)
    assert tables() == []


with redirect_stdout(sys.stderr):
    {"write": write, "migrate": migrate, "deploy": deploy, "drain": drain}[action]()
