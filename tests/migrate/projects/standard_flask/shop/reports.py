from celery import shared_task


@shared_task(ignore_result=False)
def count(words):
    return len(words)


@shared_task
def sweep():
    return None
