from flask import Flask

from .jobs import celery_init_app
from .views import pages


def create_app() -> Flask:
    web = Flask(__name__)
    web.config["GREETING"] = "hello"
    web.config["CELERY"] = {
        "broker_url": "redis://localhost:6379/0",
        "result_backend": "redis://localhost:6379/0",
        "task_ignore_result": True,
        "timezone": "Europe/Oslo",
        "beat_schedule": {"sweep": {"task": "shop.reports.sweep", "schedule": 3600}},
    }
    celery_init_app(web)
    web.register_blueprint(pages)
    return web
