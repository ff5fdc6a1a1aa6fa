from worker import celery


@celery.task
def count(words):
    return len(words)
