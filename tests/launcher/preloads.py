"""The modules that each fork server imports.

The product looks in ``sys.modules`` for Celery, Django, SQLAlchemy and others, so an entry names
only the frameworks that its programs use.
"""

ENGINE = (
    "email.parser",  # for entry points
    "taskmq.pools.aio",
    "taskmq.pools.processes",
    "taskmq.pools.solo",
    "taskmq.pools.threads",
    "taskmq.scheduler",
    "taskmq.transports.postgres",
    "taskmq.transports.redis",
    "taskmq.transports.sqlite",
    "taskmq.worker",
    "taskmq.workflow",
)
NATIVE = (*ENGINE, "taskmq.cli.main", "taskmq.cli.run")
CELERY = (
    *ENGINE,
    "celery._bridge.execution.outages",
    "celery._bridge.publishing.publish",
    "celery.app.amqp",
    "celery.app.control",
    "celery.app.trace",
    "celery.apps.worker",
    "celery.backends.redis",
    "celery.bin.celery",
    "celery.canvas",
    "celery.concurrency.prefork",
    "celery.result",
    "kombu.transport.pyamqp",
    "kombu.transport.redis",
    "taskmq_celery.wire.broker",
    "taskmq_celery.wire.redis",
)
DJANGO = ("django.core.management", "django.db.migrations", "django.db.models", "django.urls")

PRELOADS = {
    "taskmq": NATIVE,
    "celery": CELERY,
    "taskmq_migrate": ("taskmq_migrate.cli.main",),
    # For the source of a release.
    "drivers": ("argparse", "click", "kombu.transport.redis", "msgspec", "psycopg", "sqlite3"),
    "django": (*NATIVE, *DJANGO),
    "fastapi": (*NATIVE, "fastapi", "sqlalchemy.dialects.postgresql", "sqlalchemy.ext.asyncio"),
}
