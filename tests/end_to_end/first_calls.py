"""A program that makes each kind of first call from several threads, each in a fresh fork.

    python first_calls.py API URL

For each, it prints a JSON list of failures. The threads pause in constructors and set-up
functions, so that they overlap there.
"""

import json
import os
import sys
import threading
import time
import traceback

THREADS = 4
PAUSES = {"__init__", "bind", "register", "configure", "_load_config", "find_injected"}


def celery_calls(url):
    import celery

    class Settings:
        broker_url = url
        result_backend = url if url.startswith("redis") else "cache+memory://"
        task_default_queue = "first"

    app = celery.Celery("first")
    app.config_from_object(Settings)

    def body(*_): ...

    own = app.task(name="own", autoretry_for=(OSError,))(body)
    shared = celery.shared_task(name="shared")(lambda *_: None)

    def settings():
        assert app.conf.task_default_queue == "first"

    def bound_task():
        assert own.serializer == "json"
        assert own._get_current_object() is app.tasks["own"]

    def chain_after_a_read():
        app.AsyncResult("earlier").state  # noqa: B018  # builds the engine without any task
        (own.si() | own.si()).delay()

    return [
        settings,
        bound_task,
        chain_after_a_read,
        lambda: own.delay(),
        lambda: app.send_task("own"),
        lambda: celery.chord([own.si(), shared.si()], shared.s()).delay(),
    ]


def native_calls(url):
    import taskmq
    from taskmq.compat import ConvertedApp

    set_ups = []
    plain = taskmq.App(taskmq.Config(transport=url), setup=lambda: set_ups.append(object()))
    converted = ConvertedApp(broker=url)
    converted.on_after_configure.connect(
        lambda **_: time.sleep(0.02) or converted.conf.update(task_default_queue="first")
    )

    def body(number: int = 0): ...

    own, other = plain.task(name="own")(body), converted.task(name="other")(body)

    def load():
        plain.load()
        assert len(set_ups) == 1

    def configured_submit():
        job = converted.submit(other.call())
        assert converted.transport.get([job.id])[0].queue == "first"

    return [
        load,
        configured_submit,
        lambda: plain.submit(own.call(1)).state,
        lambda: plain.submit_many([own.call(), own.call()]),
    ]


def pause(frame, event, _):
    if event == "call" and frame.f_code.co_name in PAUSES:
        time.sleep(0.0005)


def race(call):
    barrier, failures = threading.Barrier(THREADS), []

    def run():
        barrier.wait()
        sys.setprofile(pause)
        try:
            call()
        except Exception:
            failures.append(traceback.format_exc())

    threads = [threading.Thread(target=run) for _ in range(THREADS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return failures


if __name__ == "__main__":
    api, url = sys.argv[1:]
    for each in {"celery": celery_calls, "taskmq": native_calls}[api](url):
        if os.fork() == 0:
            print(json.dumps(race(each)[:1]), flush=True)
            os._exit(0)
        os.wait()
