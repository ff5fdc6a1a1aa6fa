from urllib.parse import urlsplit

from tests.bench.async_peers.apps.common import CONTESTANT, STORE_URL, STORES_RESULTS

store = urlsplit(STORE_URL)
if store.scheme == "redis":
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "unused.db"}
else:
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": store.hostname,
        "PORT": store.port,
        "USER": store.username,
        "NAME": store.path.lstrip("/"),
        "CONN_MAX_AGE": None,  # or a worker would reconnect for each job
    }

INSTALLED_APPS, options = [__package__], {}
if CONTESTANT == "django-tasks-db":
    package, backend = "django_tasks_db", "DatabaseBackend"
elif CONTESTANT == "django-vtasks" and store.scheme == "redis":
    package, backend = "django_vtasks", "backends.valkey.ValkeyTaskBackend"
    options["BROKER_URL"] = STORE_URL
elif CONTESTANT == "django-vtasks":
    package, backend = "django_vtasks", "backends.db.DatabaseTaskBackend"
    INSTALLED_APPS.append("django_vtasks.db")
else:
    package, backend = "taskmq.integrations.django", "TaskmqBackend"
    TASKMQ = {"TRANSPORT": STORE_URL, "STORE_RESULTS": STORES_RESULTS}

INSTALLED_APPS.append(package)
DATABASES = {"default": database}
TASKS = {"default": {"BACKEND": f"{package}.{backend}", "OPTIONS": options}}
