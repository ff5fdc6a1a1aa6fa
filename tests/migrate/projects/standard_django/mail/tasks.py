from celery import shared_task
from celery.utils.log import get_task_logger

logger = get_task_logger(__name__)


@shared_task
def send(address):
    if "@" not in address:
        raise ValueError(address)
    logger.info("mail to %s", address)
    return f"sent to {address}"
