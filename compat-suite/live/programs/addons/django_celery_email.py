"""Mail that is sent, refused for good, retried, sent by a chain, and in flight at shutdown."""

import common
import django_project
import scenario
from django.core.mail import EmailMessage, send_mass_mail
from django.core.mail.backends.base import BaseEmailBackend

app = django_project.celery_app(
    INSTALLED_APPS=["djcelery_email"],
    EMAIL_BACKEND="djcelery_email.backends.CeleryEmailBackend",
    CELERY_EMAIL_BACKEND=f"{__name__}.Outbox",
    CELERY_EMAIL_TASK_CONFIG={"default_retry_delay": 0, "max_retries": 1},
)
urlpatterns = []
EmailMessage.mixed_subtype = "mixed"  # The add-on reads it, and Django 6 has removed it.


class Outbox(BaseEmailBackend):
    def send_messages(self, messages):
        subject = messages[0].subject
        refused = subject == "fails" or (subject.startswith("retries") and not attempts(subject))
        common.note(subject, "refused" if refused else "sent")
        if refused:
            raise ConnectionError(subject)
        if subject == "slow":
            common.until(scenario.RELEASE.exists)
        return 1


def attempts(subject):
    return [outcome for name, outcome in common.notes() if name == subject]


def main():
    django_project.set_up()
    from djcelery_email.tasks import send_emails
    from djcelery_email.utils import email_to_dict

    def send(*subjects):
        send_mass_mail((each, "text", "from@example.com", ["to@example.com"]) for each in subjects)

    def step(subject):
        return send_emails.si([email_to_dict(EmailMessage(subject, to=["to@example.com"]))])

    worker = scenario.start_worker()
    send("succeeds")
    send("fails")
    send("retries", "retries too")  # one task, which asks for a retry of each message
    (step("first") | step("last")).delay()
    common.until(lambda: attempts("last") and attempts("fails")[1:] and attempts("retries too")[1:])
    send("slow")
    common.until(lambda: attempts("slow"))
    return {**scenario.shut_down(worker), "attempts": sorted(common.notes())}
