from flask import current_app

from celery import shared_task


@shared_task(ignore_result=False)
def greet(name):
    return f"{current_app.config['GREETING']} {name}"
