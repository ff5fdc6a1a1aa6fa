from flask import Flask

from celery import Celery, Task


def celery_init_app(web: Flask) -> Celery:
    class InContext(Task):
        def __call__(self, *args, **kwargs):
            with web.app_context():
                return self.run(*args, **kwargs)

    jobs = Celery(web.name, task_cls=InContext)
    jobs.config_from_object(web.config["CELERY"])
    jobs.set_default()
    web.extensions["celery"] = jobs
    return jobs
