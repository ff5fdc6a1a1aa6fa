"""Settings that change how a worker finds, runs and reports tasks."""

import pytest

shows = pytest.mark.shows

TASKS = """
    import datetime
    import redis
    from celery.utils import worker_direct

    app.conf.task_annotations = {
        "fail": {"on_failure": lambda self, exc, *_: note("annotated", str(exc))}
    }

    @app.task(name="fail")
    def fail(text):
        raise ValueError(text)

    @app.task(name="priority", bind=True)
    def priority(self, *_):
        return self.request.delivery_info["priority"]

    @app.task(name="eta", bind=True)
    def eta(self):
        return self.request.eta

    @app.task(name="delegate")
    def delegate():
        return priority.delay().id

    @app.task(name="errback")
    def errback(request, exc, traceback):
        note("errback", request.id)

    def frames_of(result):
        import traceback
        try:
            result.get(60)
        except ValueError as error:
            return [frame.name for frame in traceback.extract_tb(error.__traceback__)]
"""


@pytest.fixture(scope="module")
def site(deploy_for_module):
    site = deploy_for_module(
        TASKS,
        imports=["from_imports"],
        include=["from_include"],
        enable_utc=False,
        task_track_started=True,
        task_inherit_parent_priority=True,
        task_allow_error_cb_on_chord_header=True,
        task_remote_tracebacks=True,
        worker_direct=True,
    )
    for name in ("from_imports", "from_include", "from_option"):
        module = f"from proj import app\n@app.task\ndef name():\n    return {name!r}\n"
        (site.folder / f"{name}.py").write_text(module)
    site.environment["TZ"] = "Asia/Tokyo"
    site.worker("--include", "from_option")
    return site


@pytest.mark.parametrize(
    "module",
    [
        pytest.param("from_imports", marks=shows("setting:imports")),
        pytest.param("from_include", marks=shows("setting:include")),
        pytest.param("from_option", marks=shows("option:worker --include")),
    ],
)
def test_worker_runs_the_tasks_of_a_named_module(site, module):
    assert site.client(f"app.send_task('{module}.name').get(60)") == module


@shows("setting:enable_utc")
def test_eta_is_in_local_time_without_utc(site):
    assert site.client("eta.apply_async(countdown=0.01).get(60)").endswith("+09:00")


@shows("setting:task_track_started")
def test_running_task_is_started(site):
    site.client("running = block.delay()")
    (pid,) = site.notes("gate", 1)
    observed = site.client("running.state, running.info")
    site.open_gate()
    assert observed == ["STARTED", {"pid": pid, "hostname": "w@test"}]


@shows("setting:task_inherit_parent_priority")
@pytest.mark.parametrize(
    "result",
    [
        "app.AsyncResult(delegate.apply_async(priority=6).get(60))",
        "(echo.s().set(priority=6) | priority.s()).delay()",
        "chord([echo.s().set(priority=6)], priority.s()).delay()",
    ],
)
def test_child_inherits_the_priority(site, result):
    assert site.client(f"{result}.get(60)") == 6


@shows("setting:task_annotations")
def test_annotation_replaces_a_method(site):
    site.client("fail.delay('annotated').get(60, propagate=False); echo.delay().get(60)")
    assert "annotated" in site.notes("annotated", 1)


@shows("setting:task_allow_error_cb_on_chord_header")
def test_errback_of_a_chord_is_called_for_its_header(site):
    site.client("""
        canvas = chord([fail.s("header").set(task_id="header"), echo.s()], echo.s())
        canvas.link_error(errback.s())
        canvas.delay()
    """)
    assert "header" in site.notes("errback", 2)


@shows("setting:task_remote_tracebacks")
def test_exception_has_the_frames_of_the_worker(site):
    assert "fail" in site.client("frames_of(fail.delay('remote'))")


@shows("setting:worker_direct")
def test_worker_consumes_its_own_queue(site):
    assert site.client("echo.apply_async((1,), queue=worker_direct('w@test')).get(60)") == 1


@pytest.fixture(scope="module")
def without_results(deploy_for_module):
    site = deploy_for_module(
        TASKS
        + """
    @app.task(name="last", ignore_result=False)
    def last():
        pass
        """,
        task_ignore_result=True,
        task_store_errors_even_if_ignored=True,
    )
    site.worker()
    return site


@pytest.mark.parametrize(
    ("task", "state"),
    [
        pytest.param("echo", "PENDING", marks=shows("setting:task_ignore_result")),
        pytest.param("fail", "FAILURE", marks=shows("setting:task_store_errors_even_if_ignored")),
    ],
)
def test_only_errors_are_stored(without_results, task, state):
    without_results.client(f"task_id = {task}.delay('text').id; last.delay().get(60)")
    assert without_results.client("app.AsyncResult(task_id).state") == state


@pytest.mark.parametrize(
    ("is_disabled", "runs"),
    [
        pytest.param(False, 1, marks=shows("setting:task_default_rate_limit")),
        pytest.param(True, 3, marks=shows("setting:worker_disable_rate_limits")),
    ],
)
def test_default_rate_limit_holds_tasks_back(deploy, is_disabled, runs):
    code = """
        @app.task(name="limited")
        def limited():
            note("limited")

        @app.task(name="unlimited", rate_limit=0)
        def unlimited():
            pass
    """
    site = deploy(code, task_default_rate_limit="1/h", worker_disable_rate_limits=is_disabled)
    site.worker()
    site.client("[limited.delay() for _ in range(3)]; unlimited.delay().get(60)")
    assert len(site.notes("limited", 1)) == runs
