"""After the last step: old messages and results, and the tasks of libraries and other services."""

import signal

import pytest
from tests.real_celery import CELERY_5_7, celery_folder

pytestmark = pytest.mark.integration

TASKS = """
app.conf.update(include=["library"], broker_transport_options={options})

@app.task
def total(*numbers):
    return sum(numbers)

@app.task
def fail():
    raise KeyError("sku")
"""
BEFORE = "from celery import Celery\napp = Celery()\n" + TASKS
AFTER = "from taskmq.compat import ConvertedApp\napp = ConvertedApp()\n" + TASKS
LIBRARY = """
from celery import shared_task

@shared_task
def deliver(text):
    print(f"delivered {text}")
    return text
"""
SCHEDULE = """
app.conf.beat_schedule = {
    "0": {"task": "library.deliver", "schedule": 1},
    "a": {"task": "library.deliver", "schedule": 1, "args": ["on time"]},
    "b": {"task": "billing.charge", "schedule": 1, "args": [2], "options": {"queue": "billing"}},
}
"""
BILLING = """
from celery import Celery

app = Celery()

@app.task
def charge(amount):
    print(f"charged {amount}")
    return amount
"""
STATUS = """
import json
from taskmq.compat import celery_result
from proj import app

def outcome(task_id):
    result = celery_result(app.result(task_id))
    return [repr(result.get(timeout=40, propagate=False)), result.state]
"""


@pytest.fixture(params=["redis", "rabbitmq"])
def options(request, program, redis_url):
    """The transport options. The program has its broker, and Redis as the result backend."""
    url = request.getfixturevalue(f"{request.param}_url")
    program.environment |= {"CELERY_BROKER_URL": url, "CELERY_RESULT_BACKEND": redis_url}
    program.write(LIBRARY, "library.py")
    return {"state": redis_url} if request.param == "rabbitmq" else {"global_keyprefix": "shop:"}


def test_nothing_is_left_behind_by_the_switch(program, options):
    real = {"PYTHONPATH": str(celery_folder(CELERY_5_7))}
    old_options = {name: value for name, value in options.items() if name != "state"}
    program.write(BEFORE.format(options=old_options))
    program.write(f"{BILLING}app.conf.broker_transport_options = {old_options}\n", "billing.py")
    billing = program.worker("-P", "solo", "-Q", "billing", app="billing", **real)
    shim_environment, program.environment = program.environment, program.environment | real
    ids = program.ask("""
        import json
        from proj import app, fail, total
        app.backend.mark_as_done("earlier", [1])
        app.backend.store_result("running", {"done": 3}, "PROGRESS")
        print(json.dumps(["earlier", total.delay(20, 22).id, fail.delay().id]))
    """)
    program.environment = shim_environment

    program.write(AFTER.format(options=options) + SCHEDULE)
    worker = program.taskmq("-A", "proj", "worker", "-c", "1")
    seen = program.ask(f"""{STATUS}
from library import deliver
from proj import total
running = celery_result(app.result("running"))
sent = [deliver.delay("now"), app.send_task("billing.charge", [1], queue="billing")]
print(json.dumps([
    *map(outcome, [*{ids}, total.delay(1).id]),
    [running.state, running.info],
    [each.get(timeout=40) for each in sent],
]))
""")
    assert seen == [
        ["[1]", "SUCCESS"],
        ["42", "SUCCESS"],
        ["KeyError('sku')", "FAILURE"],
        ["1", "SUCCESS"],
        ["PROGRESS", {"done": 3}],
        ["now", 1],
    ]
    worker.wait_for("delivered on time")
    billing.wait_for("charged 2")
    worker.wait_for("schedule '0': a run was rejected .* missing 1 required")


WAITING = """
from taskmq_celery.wire.broker import transport

transport.CONTROL_STARTUP = 0  # Stored revocations are not read: the broadcast has to work.

@app.task(bind=True)
def export(self):
    self.request.progress("PROGRESS", {"done": 1})
    print("exporting")
    import time; time.sleep(600)
"""


def test_an_old_producer_can_follow_and_revoke_its_tasks(program, options):
    def as_old(code):
        environment = program.environment
        program.environment = environment | {"PYTHONPATH": str(celery_folder(CELERY_5_7))}
        try:
            return program.ask(f"import json\nfrom old import app\nprint(json.dumps({code}))")
        finally:
            program.environment = environment

    old_options = {name: value for name, value in options.items() if name != "state"}
    program.write(BEFORE.format(options=old_options), "old.py")
    program.write(AFTER.format(options=options) + WAITING)
    worker = program.taskmq("-A", "proj", "worker", "-c", "1")
    running = as_old("app.send_task('proj.export').id")
    worker.wait_for("exporting")
    native = program.ask(f"""{STATUS}
from proj import total
result = celery_result(app.result({running!r}))
assert (result.state, result.info) == ("PROGRESS", {{"done": 1}}), result.state
print(json.dumps(total.submit(eta=600).id))
""")
    as_old(f"app.control.revoke({[running, native]}, terminate=True)")
    states = program.ask(f"""{STATUS}
states = [outcome(each)[1] for each in {[running, native]}]
app.result({running!r}).forget()
print(json.dumps([*states, celery_result(app.result({running!r})).state]))
""")
    assert states == ["REVOKED", "REVOKED", "PENDING"]


INTERRUPTED = """
import os, time

@app.task(name="export")
def export(marker):
    if os.path.exists(marker):
        return "finished"
    open(marker, "w").close()
    try:
        print("exporting")
        for _ in range(60_000):  # a thread is interrupted only between calls
            time.sleep(0.01)
    finally:
        print("cleaned up")
"""


def send_as_old(program, options, arguments):
    """Call ``send_task`` on the original Celery, and return the task's id."""
    old_options = {name: value for name, value in options.items() if name != "state"}
    program.write(BEFORE.format(options=old_options), "old.py")
    code = f"import json, old; print(json.dumps(old.app.send_task({arguments}).id))"
    return program.ask(code, env={"PYTHONPATH": str(celery_folder(CELERY_5_7))})


def start_a_waiting_message(program, options, pool):
    """Returns a native worker, and the id of the Celery message that it is running."""
    program.write(AFTER.format(options=options) + INTERRUPTED)
    task_id = send_as_old(program, options, "'export', ['begun']")
    worker = program.taskmq("-A", "proj", "worker", "-c", "1", "-P", pool)
    worker.wait_for("exporting")
    return worker, task_id


def test_a_terminated_message_can_clean_up(program, options):
    worker, task_id = start_a_waiting_message(program, options, "processes")
    revoke = f"app.control.revoke({task_id!r}, terminate=True)"
    assert program.ask(f"{STATUS}{revoke}\nprint(json.dumps(outcome({task_id!r})[1]))") == "REVOKED"
    worker.wait_for("cleaned up")


@pytest.mark.pairs("options", "pool")
@pytest.mark.parametrize("pool", ["processes", "threads", "solo", "asyncio"])
def test_a_message_runs_again_after_a_cold_shutdown(program, options, pool):
    worker, task_id = start_a_waiting_message(program, options, pool)
    worker.stop(signal.SIGQUIT)
    assert "cleaned up" in worker.output
    program.taskmq("-A", "proj", "worker", "-c", "1", "-P", pool)
    outcome = program.ask(f"{STATUS}print(json.dumps(outcome({task_id!r})))")
    assert outcome == ["'finished'", "SUCCESS"]


def test_a_message_that_exits_ends_only_its_child(program, options):
    program.write(
        AFTER.format(options=options) + "import sys\napp.task(name='exit')(lambda: sys.exit(3))"
    )
    worker = program.taskmq("-A", "proj", "worker", "-c", "1", "-P", "processes")
    exited = send_as_old(program, options, "'exit'")
    error, state = program.ask(f"{STATUS}print(json.dumps(outcome({exited!r})))")
    assert (error.startswith("WorkerLostError"), state) == (True, "FAILURE")
    later = send_as_old(program, options, "'proj.total', [1, 2]")
    assert program.ask(f"{STATUS}print(json.dumps(outcome({later!r})))") == ["3", "SUCCESS"]
    assert worker.stop() == 0


def test_the_app_starts_its_own_worker(program):
    program.write("""
        from taskmq.compat import ConvertedApp

        jobs = ConvertedApp()

        @jobs.task(name="stop")
        def stop():
            import os, signal
            print('"ran"')
            os.kill(os.getpid(), signal.SIGTERM)
    """)
    code = "from proj import *; stop.delay(); jobs.worker_main(['worker', '-P', 'solo'])"
    assert program.ask(code) == "ran"


DJANGO_SETTINGS = """
INSTALLED_APPS = [{results!r}]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}}}
CELERY_RESULT_BACKEND = "django-db"
"""
DJANGO_APP = """
from {module} import {name}
app = {name}()
app.config_from_object("django.conf:settings", namespace="CELERY")
"""
MIGRATE = """
import django, json
from django.core.management import call_command
from proj import app
django.setup()
call_command("migrate", verbosity=0)
"""


def test_results_in_djangos_rows_carry_across_the_switch(program):
    del program.environment["CELERY_RESULT_BACKEND"]
    program.environment["DJANGO_SETTINGS_MODULE"] = "settings"
    program.write(DJANGO_SETTINGS.format(results="django_celery_results"), "settings.py")
    program.write(DJANGO_APP.format(module="celery", name="Celery"))
    program.ask(f"""{MIGRATE}
app.backend.mark_as_done("done", {{"rows": 3}})
app.backend.mark_as_failure("failed", KeyError("sku"))
print(0)
""")
    settings = DJANGO_SETTINGS.format(results="taskmq.integrations.django.results")
    program.write(settings, "settings.py")
    program.write(DJANGO_APP.format(module="taskmq.integrations.django", name="ConvertedDjangoApp"))
    assert program.ask(f"""{MIGRATE}{STATUS}
print(json.dumps([outcome("done"), outcome("failed"), celery_result(app.result("new")).state]))
""") == [["{'rows': 3}", "SUCCESS"], ["KeyError('sku')", "FAILURE"], "PENDING"]


def test_a_naive_clock_time_is_in_utc_as_for_django_celery_beat(program):
    program.environment["DJANGO_SETTINGS_MODULE"] = "settings"
    settings = DJANGO_SETTINGS.format(results="taskmq.integrations.django.beat")
    program.write(f"{settings}USE_TZ = False\nTIME_ZONE = 'Asia/Shanghai'\n", "settings.py")
    program.write(DJANGO_APP.format(module="taskmq.integrations.django", name="ConvertedDjangoApp"))
    assert (
        program.ask("""
        import datetime, django, json
        from proj import app
        django.setup()
        from taskmq.integrations.django.beat import models, runs
        noon = datetime.datetime(2030, 1, 1, 12)
        clocked = models.ClockedSchedule(clocked_time=noon)
        row = models.PeriodicTask(clocked=clocked, date_changed=noon)
        print(json.dumps(runs.next_run(row, app).isoformat()))
    """)
        == "2030-01-01T12:00:00+00:00"
    )


def test_a_chord_with_results_in_djangos_rows_ends_after_the_switch(program, redis_url):
    del program.environment["CELERY_RESULT_BACKEND"]
    program.environment |= {"DJANGO_SETTINGS_MODULE": "settings", "CELERY_BROKER_URL": redis_url}
    tasks = TASKS.format(options={}).replace("*numbers", "numbers")
    program.write(LIBRARY, "library.py")
    program.write(DJANGO_SETTINGS.format(results="django_celery_results"), "settings.py")
    program.write(DJANGO_APP.format(module="celery", name="Celery") + tasks)
    environment = program.environment
    program.environment = environment | {"PYTHONPATH": str(celery_folder(CELERY_5_7))}
    chord = program.ask(f"""{MIGRATE}
from celery import chord
from proj import total
print(json.dumps(chord([total.s([1]), total.s([2])])(total.s()).id))
""")
    program.environment = environment
    settings = DJANGO_SETTINGS.format(results="taskmq.integrations.django.results")
    program.write(settings, "settings.py")
    converted = DJANGO_APP.format(module="taskmq.integrations.django", name="ConvertedDjangoApp")
    program.write(converted + tasks)
    program.ask(f"{MIGRATE}print(0)")
    program.taskmq("-A", "proj", "worker", "-c", "1")
    assert program.ask(f"""{MIGRATE}{STATUS}
from library import deliver
print(json.dumps([outcome({chord!r}), deliver.delay("mail").get(timeout=40)]))
""") == [["3", "SUCCESS"], "mail"]


HOOKING_LIBRARY = """
import contextvars
from celery import current_app, shared_task, signals

context = contextvars.ContextVar("context", default="outside")

@shared_task
def sweep():
    print(f"swept {context.get()}")
    current_app.tasks["proj.report"].delay()

@current_app.on_after_finalize.connect
def add_sweep(sender, **kwargs):
    sender.add_periodic_task(1, sweep.s(), name="sweep")

@signals.task_prerun.connect
def set_tenant(**kwargs): ...

@signals.worker_process_init.connect
def reconnect(**kwargs):
    print("reconnected")
"""


def test_a_library_keeps_its_schedule_and_the_apps_task_class(program, redis_url):
    program.environment["CELERY_BROKER_URL"] = redis_url
    program.write(HOOKING_LIBRARY, "library.py")
    program.write("""
        import taskmq.compat

        class InContext(taskmq.Task):
            def run(self, *args, **kwargs):
                library.context.set("inside")
                return super().run(*args, **kwargs)

        app = taskmq.compat.ConvertedApp(task_cls=InContext)
        import library

        @app.task
        def report():
            print("reported")
    """)
    worker = program.taskmq("-A", "proj", "worker", "-c", "1")
    worker.wait_for("library.set_tenant is connected to Celery's task_prerun, which is not sent")
    for line in ("reconnected", "swept inside", "reported"):
        worker.wait_for(f"^{line}$")


@pytest.mark.parametrize("pool", ["processes", "threads", "solo"])
def test_the_task_log_handler_gets_a_librarys_records(program, redis_url, pool):
    program.environment["CELERY_BROKER_URL"] = redis_url
    program.write("""
        import logging
        from celery import shared_task
        from celery.utils.log import get_task_logger
        from taskmq.compat import ConvertedApp, worker_signals

        app = ConvertedApp()

        @worker_signals.after_setup_task_logger.connect
        def label(logger, **kwargs):
            logger.handlers[0].setFormatter(logging.Formatter("task log: %(message)s"))

        @shared_task
        def sweep():
            get_task_logger("library").warning("swept")
    """)
    worker = program.taskmq("-A", "proj", "worker", "-c", "1", "-P", pool)
    program.ask("import proj; proj.sweep.delay(); print(0)")
    assert worker.wait_for("swept") == "task log: swept"


REPORTING = """
import sentry_sdk
from taskmq.compat import ConvertedApp, on_signal

def show(event, hint):
    error, trace = event["exception"]["values"][-1]["value"], event["contexts"]["trace"]
    print(f"event {error} {trace['trace_id']}")

sentry_sdk.init(dsn="http://key@127.0.0.1:1/1", before_send=show)
app = ConvertedApp()

@on_signal(app, "task_prerun")
def announce(task, **kwargs):
    print(f"starting {task.name}")

@app.task(throws=(KeyError,))
def fail(is_expected):
    raise KeyError if is_expected else ValueError("sku")

@app.task
def end():
    print("the end")
"""


def test_a_message_passes_middleware_and_sentry_once(program, redis_url):
    program.environment["CELERY_BROKER_URL"] = redis_url
    program.write(REPORTING)
    trace = "a" * 32
    headers = {"sentry-trace": f"{trace}-{trace[:16]}"}
    program.ask(f"""
        from celery import Celery
        app = Celery()
        for is_expected in (True, False):
            app.send_task("proj.fail", [is_expected], headers={headers})
        app.send_task("proj.end")
        print(0)
    """)
    worker = program.taskmq("-A", "proj", "worker", "-P", "solo")
    worker.wait_for("^the end$")
    assert worker.lines.count("starting proj.fail") == 2
    assert [line for line in worker.lines if line.startswith("event")] == [f"event sku {trace}"]


def test_a_failed_message_calls_its_errback_and_the_hook_of_a_killed_task(program, redis_url):
    program.environment["CELERY_BROKER_URL"] = redis_url
    program.write(
        AFTER.format(options={}).replace('"library"', "")
        + """
@app.task
def clean_up(request, exc, traceback):
    print(f"cleaned up {exc!r}")

@app.task(on_failure=lambda task, job, error: print(f"failed with {type(error).__name__}"))
def hang():
    import time; time.sleep(600)
"""
    )
    program.ask("""
        from celery import Celery, signature
        app = Celery()
        app.send_task("proj.fail", link_error=signature("proj.clean_up"))
        app.send_task("proj.hang", time_limit=1)
        print(0)
    """)
    worker = program.taskmq("-A", "proj", "worker", "-c", "1")
    worker.wait_for(r"^cleaned up KeyError\('sku'\)$")
    worker.wait_for("^failed with HardTimeLimit$")


def test_a_django_job_does_not_inherit_a_connection(program):
    program.environment["DJANGO_SETTINGS_MODULE"] = "settings"
    settings = DJANGO_SETTINGS.format(results="django.contrib.contenttypes")
    program.write(f"{settings}DATABASES['default']['CONN_MAX_AGE'] = 600\n", "settings.py")
    converted = DJANGO_APP.format(module="taskmq.integrations.django", name="ConvertedDjangoApp")
    program.write(f"""{converted}
@app.task
def query():
    from django.db import connection
    was_open = connection.connection is not None
    connection.cursor().execute("SELECT 1")
    return was_open
""")
    program.taskmq("-A", "proj", "worker", "-c", "1")
    code = "import json, proj; print(json.dumps([proj.query.delay().get(40) for _ in 'ab']))"
    assert program.ask(code) == [False, False]


def test_children_inherit_what_a_worker_sets_up_beside_a_thread(program):
    """With a second thread, the pool would choose a start method that imports the app again."""
    program.write("""
        import os, threading
        from taskmq.compat import ConvertedApp

        app, importer = ConvertedApp(), os.getpid()
        threading.Thread(target=threading.Event().wait, daemon=True).start()

        @app.task
        def imported_by():
            return importer
    """)
    worker = program.taskmq("-A", "proj", "worker", "-c", "1")
    assert program.ask("import proj; print(proj.imported_by.delay().get(40))") == worker.pid
