import os
from urllib.parse import unquote, urlsplit

DATABASE_URL = os.environ["DATABASE_URL"]
_url = urlsplit(DATABASE_URL)

SECRET_KEY = os.environ.get("SECRET_KEY", "for local use only")
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "mysite.urls"
INSTALLED_APPS = ["shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": _url.hostname,
        "PORT": _url.port,
        "NAME": _url.path[1:],
        "USER": unquote(_url.username or ""),
        "PASSWORD": unquote(_url.password or ""),
        "CONN_MAX_AGE": 60,
        "ATOMIC_REQUESTS": True,
    }
}

PACKING_DELAY = float(os.environ.get("PACKING_DELAY", "5"))
USE_CELERY = os.environ.get("USE_CELERY") == "1"

# Jobs are stored in the shop's database, so a step's record commits with the step's rows.
if USE_CELERY:
    CELERY_BROKER_URL = DATABASE_URL
    CELERY_TASK_ACKS_LATE = True
else:
    INSTALLED_APPS += ["taskmq.integrations.django"]
    TASKMQ = {"TRANSPORT": DATABASE_URL}
