"""The Django settings of ``with_django`` and ``with_tenants``."""

import os
from urllib.parse import urlsplit

url = urlsplit(os.environ["TEST_BACKEND"])
database = {"HOST": url.hostname, "PORT": url.port, "USER": url.username, "NAME": url.path[1:]}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {"default": database}

if os.environ["PROGRAM"] == "with_tenants":
    database["ENGINE"] = "django_tenants.postgresql_backend"
    INSTALLED_APPS = SHARED_APPS = TENANT_APPS = ["django.contrib.contenttypes", "customers"]
    TENANT_MODEL = "customers.Customer"
else:
    database["ENGINE"] = "django.db.backends.postgresql"
    INSTALLED_APPS = ["django_celery_beat", "django_celery_results", "django_structlog"]
    DJANGO_STRUCTLOG_CELERY_ENABLED = True
