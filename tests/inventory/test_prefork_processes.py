"""What tasks and hooks see of the worker's processes."""

import signal

import pytest
from tests.inventory.deployment import FOLLOWS_5_6, needs_5_7

shows = pytest.mark.shows


@shows(
    "signal:worker_before_create_process",
    "signal:worker_process_init",
    "signal:worker_process_shutdown",
)
def test_each_child_is_forked_from_the_process_that_ran_the_hook(deploy):
    site = deploy("""
        forks = 0

        @signals.worker_before_create_process.connect
        def before(**_):
            global forks
            forks += 1

        @signals.worker_process_init.connect
        def started(sender, **_):
            note("init", [sender, os.getpid()])

        @signals.worker_process_shutdown.connect
        def ended(pid, **_):
            note("shutdown", pid)

        @signals.worker_ready.connect
        def ready(**_):
            note("ran in the worker", forks > 0)

        @app.task(name="look")
        def look():
            return forks, os.getpid()
    """)
    site.worker("--max-tasks-per-child", "1")
    counts, pids = zip(*site.client("[look.delay().get() for _ in range(3)]"), strict=True)
    assert counts == (1, 2, 3)
    sender = None if FOLLOWS_5_6 else "w@test"
    assert site.notes("init", 3)[:3] == [[sender, pid] for pid in pids]
    assert site.notes("shutdown", 2)[:2] == list(pids[:2])
    assert site.notes("ran in the worker", 1) == [True]


@needs_5_7
@shows("variable:FORKED_BY_MULTIPROCESSING")
def test_a_spawned_child_is_announced_and_marked(deploy):
    site = deploy("""
        MARK = os.environ.get("FORKED_BY_MULTIPROCESSING")

        @signals.worker_before_create_process.connect
        def before(**_):
            note("before", os.getpid())

        @app.task(name="look")
        def look():
            print("printed by the child")
            return MARK
    """)
    worker = site.worker("--pool-start-method", "spawn")
    assert site.client("look.delay().get()") == "1"
    assert site.notes("before") == [worker.pid]
    worker.wait_for_output(r"WARNING/SpawnPoolWorker-1\] printed by the child")


@pytest.mark.parametrize(
    ("how", "exit_code", "shutdowns"),
    [
        ("os.kill(os.getppid(), signal.SIGTERM)", 0, [["SIGTERM", "Warm"]]),
        ("os.system(f'kill -TERM {os.getppid()}')", 0, [["SIGTERM", "Warm"]]),
        ("os.kill(os.getppid(), signal.SIGINT)", 1, [["SIGINT", "Warm"]]),
        ("os.kill(os.getppid(), signal.SIGKILL), time.sleep(60)", -signal.SIGKILL, []),
    ],
)
def test_a_signal_to_the_parent_of_a_child_acts_on_the_worker(deploy, how, exit_code, shutdowns):
    site = deploy(f"""
        @signals.worker_shutting_down.connect
        def stopping(sig, how, **_):
            note("stopping", [sig, how])

        @app.task(name="stop")
        def stop():
            note("run")
            {how}
    """)
    worker = site.worker()
    site.client("stop.delay()")
    assert worker.exit_code() == exit_code
    assert site.notes("stopping") == shutdowns
    assert len(site.notes("run")) == 1


def test_a_handler_of_the_worker_gets_a_signal_to_the_parent(deploy):
    site = deploy("""
        @signals.worker_ready.connect
        def ready(**_):
            signal.signal(signal.SIGUSR2, lambda *_: note("handled", os.getpid()))

        @app.task(name="notify")
        def notify():
            os.kill(os.getppid(), signal.SIGUSR2)
            return os.getpid()
    """)
    worker = site.worker()
    child = site.client("notify.delay().get()")
    assert site.notes("handled", 1) == [worker.pid]
    assert site.client("notify.delay().get()") == child


@pytest.mark.parametrize(
    "pids",
    [
        "[child.pid for child in psutil.Process().children()]",
        "[child.pid for child in worker.pool._pool._pool]",
        "worker.pool.info['processes']",
    ],
)
def test_the_worker_can_signal_its_children(deploy, pids):
    site = deploy(f"""
        import psutil

        @signals.worker_init.connect
        def keep(sender, **_):
            global worker
            worker = sender

        @signals.worker_shutting_down.connect
        def tell_children(**_):
            for pid in {pids}:
                os.kill(pid, signal.SIGUSR2)

        @app.task(name="until_told")
        def until_told():
            signal.signal(signal.SIGUSR2, lambda *_: (HERE / "gate").touch())
            block()
    """)
    worker = site.worker()
    site.client("until_told.delay()")
    site.notes("gate", 1)
    assert worker.stop() == 0


def test_a_pool_subclass_that_names_a_billiard_pool_runs_tasks(deploy):
    code = """
        from celery.concurrency.prefork import TaskPool

        class Own(TaskPool):
            class Pool(TaskPool.Pool):
                pass
    """
    site = deploy(code, worker_pool="proj:Own")
    site.worker()
    assert site.client("echo.delay(1).get()") == 1


@pytest.mark.parametrize(
    ("pool", "seen"),
    [
        ("prefork", [["init", None], ["task", "task"]]),
        ("solo", [["init", None], ["task", "task"]]),
        ("threads", [[None, None], ["task", "task"]]),
        ("gevent", [[None, None], [None, None]]),
    ],
)
def test_state_lasts_as_long_as_its_thread(deploy, pool, seen):
    site = deploy("""
        import contextvars, threading
        variable, local = contextvars.ContextVar("variable", default=None), threading.local()

        @signals.worker_process_init.connect
        def started(**_):
            variable.set("init")

        @app.task(name="look")
        def look():
            before = variable.get(), getattr(local, "value", None)
            variable.set("task")
            local.value = "task"
            return before
    """)
    site.worker("-P", pool)
    assert site.client("[look.delay().get() for _ in range(2)]") == seen
