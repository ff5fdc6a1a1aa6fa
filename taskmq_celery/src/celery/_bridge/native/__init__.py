"""Native tasks inside a Celery app, for projects that are converted file by file.

Each native task gets a counterpart: a Celery task of the same name that runs the native body. So
it keeps the app's routes, serializer, signals, result backend and canvases. See ADR 17.
"""
