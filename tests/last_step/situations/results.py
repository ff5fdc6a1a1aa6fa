"""What a caller reads from a result, and what stays in Redis."""

from tests.last_step.situation import Named, observed, situation

STATES = """
    @app.task(bind=True)
    def reports(self):
        self.update_state(state="PROGRESS", meta={"done": 1})
        note("begun")
        wait_at()

    def read(job_id):
        result = app.AsyncResult(job_id)
        return [result.state, result.ready(), result.successful(), result.failed()]

    def observe():
        running, reporting = send_block(), reports.delay().id
        notes("begun", 2)
        queued = send_echo()
        found = {
            "unknown": [*read("unknown"), outcome("unknown", 0.5)],
            "queued": read(queued),
            "running": [*read(running), outcome(running, 0.5)],
            "progress": [*read(reporting), app.AsyncResult(reporting).info],
        }
        open_gate()
        failed = fail.delay().id
        outcome(running), outcome(failed)
        found |= {"succeeded": read(running), "failed": read(failed)}
        app.AsyncResult(running).forget()
        return {**found, "forgotten": read(running)}
"""
observed("result_states", STATES)
observed(
    "result_states_with_track_started", STATES, settings="app.conf.task_track_started = True\n"
)

observed(
    "result_errors",
    """
    class ShopError(Exception):
        pass

    class NeedsTwo(Exception):
        def __init__(self, code, text):
            super().__init__(code, text)
            self.code = code

    ERRORS = {
        "built in": lambda: ValueError("bad", 3),
        "own class": lambda: ShopError({"id": 1}),
        "two arguments": lambda: NeedsTwo(404, "gone"),
        "errno": lambda: FileNotFoundError(2, "absent"),
        "long text": lambda: ValueError("x" * 5000),
        "date argument": lambda: ShopError(datetime.date(2030, 1, 2)),
    }

    @app.task
    def raises(key):
        raise ERRORS[key]()

    def caught(key):
        result = raises.delay(key)
        try:
            result.get(timeout=20)
        except (ValueError, ShopError, NeedsTwo, OSError) as error:
            shown = repr(error)
            return [shown[:60], len(shown), "in raises" in result.traceback]

    def observe():
        returned = fail.delay().get(timeout=20, propagate=False)
        return {"not propagated": repr(returned), **{key: caught(key) for key in ERRORS}}
    """,
)

IGNORED = """
    @app.task({options})
    def quiet(fails):
        note("quiet")
        if fails:
            raise KeyError("k")
        return 5

    def observe():
        ids = {{"success": quiet.delay(False).id, "failure": quiet.delay(True).id}}
        notes("quiet", 2)
        found = {{key: outcome(each, 2) for key, each in ids.items()}}
        chain(quiet.s(False), echo.s()).delay()
        return {{**found, "passed on in a chain": notes("echo", 1, 10)}}
"""
observed(
    "ignore_result_option", IGNORED.format(options="ignore_result=True"), held_back_by="TMQ122"
)
observed(
    "ignore_result_setting",
    IGNORED.format(options="") + "\n    @app.task(ignore_result=False)\n    def chosen(): ...\n",
    settings="app.conf.task_ignore_result = True\n",
    named={
        "success": Named("also with ignore_result", "SUCCESS: None"),
        "failure": Named("also with ignore_result", "FAILURE: raised KeyError"),
    },
)

observed(
    "result_expires",
    """
    def observe():
        ids = {"success": send_echo(1), "failure": fail.delay().id}
        found = {key: [outcome(each)] for key, each in ids.items()}
        deadline = time.monotonic() + 40
        while {state(each) for each in ids.values()} != {"PENDING"} and time.monotonic() < deadline:
            time.sleep(0.5)
        return {key: [*found[key], state(each)] for key, each in ids.items()}
    """,
    settings="app.conf.result_expires = 3\n",
)


@situation(
    """
    @app.task
    def keeps_secret(secret, fails):
        note("run")
        if fails:
            raise KeyError("k")

    def send():
        for number in range(200):
            keeps_secret.delay("x" * 20_000, number % 2)
    """,
    backend=False,
    named={"arguments stay in Redis": Named("A failed job keeps its arguments", True)},
)
def memory_without_a_backend(site):
    def megabytes():
        fields = dict(each.partition(":")[::2] for each in site.redis.cli("INFO", "memory").split())
        return int(fields["used_memory_dataset"]) / 1e6

    worker = site.start()
    before = megabytes()
    site.call("send")
    site.notes("run", 200)
    worker.stop()
    return {"arguments stay in Redis": megabytes() - before > 1.5}


observed(
    "waiting_inside_a_task",
    """
    @app.task
    def waits():
        return echo.delay(1).get(timeout=10)

    def observe():
        return {"outcome": outcome(waits.delay().id)}
    """,
    named={"outcome": Named(r"get\(\) in a task", "SUCCESS: 1")},
)

observed(
    "task_returns_a_handle",
    """
    @app.task
    def starts():
        note("starts")
        return echo.delay(1)

    def observe():
        return {"state": outcome(starts.delay().id).split(":")[0], "ran": notes("echo", 1)}
    """,
)
