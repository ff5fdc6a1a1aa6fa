"""Signatures of tasks that the caller has registered, as a native workflow on Redis needs."""


def known(app, name, args=None, **options):
    """A signature of a task that some worker runs. The caller gets a task of that name."""
    if name not in app.tasks:
        app.task(name=name, shared=False)(lambda *_, **__: None)
    return app.signature(name, args, **options)
