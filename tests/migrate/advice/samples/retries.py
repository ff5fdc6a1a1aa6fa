"""Advice about retries."""

from tests.migrate.advice.sample import Sample

SAMPLES = [
    Sample(
        "forms_of_a_retry",
        [
            "raise the retry, outside of any try that catches it",
            "remove its options, and write the rest as keywords",
        ],
        """
        @app.task(bind=True, default_retry_delay=0)
        def again(self, limit):
            count = self.request.retries
            if count == 0:
                later = self.retry
                raise later()
            if count == 1:
                try:
                    raise self.retry()
                except Exception:
                    return None
            if count == 2:
                raise self.retry(queue="celery")
            if count == 3:
                raise self.retry(max_retries=limit)
            return count

        def observe():
            return again.delay(4).get()
        """,
        {
            (
                "try:\n"
                "            raise self.retry()\n"
                "        except Exception:\n"
                "            return None"
            ): "raise self.retry()",
            'queue="celery"': "",
        },
        4,
    ),
    Sample(
        "own_and_automatic_retries",
        ["give max_retries only to the decorator", "pass countdown="],
        """
        @app.task(bind=True, autoretry_for=(KeyError,), retry_kwargs={"max_retries": 5})
        def limited(self):
            if self.request.retries < 5:
                raise self.retry(countdown=0)
            return self.request.retries

        @app.task(bind=True, autoretry_for=(KeyError,), retry_backoff=True)
        def delayed(self):
            if not self.request.retries:
                raise self.retry()
            return self.request.retries

        def observe():
            return [limited.delay().get(), delayed.delay().get()]
        """,
        {
            '"retry_kwargs": {"max_retries": 5}': '"max_retries": 5',
            "self.retry()": "self.retry(countdown=0)",
        },
        [5, 1],
    ),
    Sample(
        "requeue",
        ["send the task again with delay(...), and return"],
        """
        from celery.exceptions import Reject

        SEEN = []

        @app.task(acks_late=True)
        def busy(value):
            SEEN.append(value)
            if len(SEEN) == 1:
                raise Reject("busy", requeue=True)

        def observe():
            busy.delay(1)
            return SEEN
        """,
        {'raise Reject("busy", requeue=True)': "busy.delay(value)\n        return"},
        [1, 1],
    ),
]
