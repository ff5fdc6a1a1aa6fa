"""The usual ways to make an app reach the last step, and the result runs."""

import sys

import pytest
from tests.launcher import run_command
from tests.migrate.test_plan import APP, convert

pytestmark = pytest.mark.system

JOBS = "from celery import app\n\n@app.shared_task\ndef double(x):\n    return 2 * x\n"
SETTINGS = 'dict(broker_url="redis://127.0.0.1:1", task_always_eager=True)'
IN_CONTEXT = """
        Base = %(app)s.Task

        class Scoped(Base):
            abstract = True

            def __call__(self, *args, **kwargs):
                return Base.__call__(self, *args, **kwargs) + 1

        %(app)s.Task = Scoped
"""
MAINS = {
    "alias": f"""from celery import current_app as running
def make():
        made = running
        made.config_from_object({SETTINGS}){IN_CONTEXT % {"app": "made"}}
        return made
app = make()
""",
    "direct": f"""import celery
def make():
    celery.current_app.conf.update({SETTINGS})
    return celery.current_app
app = make()
assert make() is app
""",
    "global": f"from celery import current_app\napp = current_app\napp.conf.update({SETTINGS})\n",
    "extension": f"""import celery, flask
def make(web):
        made = celery.Celery(web.name)
        made.conf.update(web.config){IN_CONTEXT % {"app": "made"}}
        made.web = web
        made.finalize()
        web.extensions["celery"] = made
web = flask.Flask("shop")
web.config.update({SETTINGS})
make(web)
app = web.extensions["celery"]
""",
    "subclass": f"""from celery import Celery
class Queue(Celery):
    def __init__(self, *args, **kwargs):
        super(Queue, self).__init__(*args, **kwargs)
        self.wrap()
    def wrap(self):{IN_CONTEXT % {"app": "self"}}
    def init_app(self, settings):
        self.settings = settings
        self.config_from_object(settings)
app = Queue("shop")
app.init_app({SETTINGS})
""",
}
VIEWS = """from celery import current_app

def show():
    for name in current_app.tasks:
        found = current_app.tasks.get(name)
        if found and current_app.conf.task_always_eager:
            print(found.name, current_app.tasks[name].delay(2).get())
"""


def printed(files, folder, code):
    run = convert(files)
    assert run.result.plan.finished, run.result.plan.blockers
    for name, text in run.files.items():
        (folder / name).write_text(text)
    done = run_command([sys.executable, "-c", code], cwd=folder, timeout=60, preload="taskmq")
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.parametrize("kind", MAINS)
def test_an_app_is_converted(tmp_path, kind):
    files = {"main.py": MAINS[kind], "jobs.py": JOBS, "views.py": VIEWS}
    files["Procfile"] = "worker: celery -A main.app worker\n"
    value = "5" if "Scoped" in MAINS[kind] else "4"
    code = "import main, jobs, views; views.show()"
    assert printed(files, tmp_path, code) == ["jobs.double", value]


def test_current_app_finds_an_app_that_no_module_holds(tmp_path):
    main = f"from celery import Celery\ndef make():\n    Celery().conf.update({SETTINGS})\n"
    files = {"main.py": main, "jobs.py": JOBS, "views.py": VIEWS}
    code = "import main, jobs, views; main.make(); views.show()"
    assert printed(files, tmp_path, code) == ["jobs.double", "4"]


@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        ("alias", "return made", "made.steps.clear(); return made"),
        ("extension", "made.finalize()", "made.steps.clear()"),
        ("extension", "made.finalize()", "made.tasks.pop(1)"),
        ("extension", "made.finalize()", "made.steps.clear(); made = None"),
        ("subclass", "self.wrap()", "self.steps.clear()"),
        ("subclass", "def wrap", "def on_configure"),
        ("subclass", "self.settings =", "self.config ="),
        ("subclass", '"shop"', "loader=Own"),
    ],
)
def test_a_use_of_celerys_internals_holds_the_last_step_back(kind, old, new):
    run = convert({"main.py": MAINS[kind].replace(old, new), "jobs.py": JOBS})
    assert {each.rule for each in run.result.plan.blockers} & {"TMQ100", "TMQ118"}


def test_a_library_that_changes_the_current_app_does_not_get_its_own():
    setup = "from celery import current_app\ndef ready():\n    current_app.conf.update(a=1)\n"
    assert convert({"setup_app.py": setup, "jobs.py": JOBS}).result.plan.app is None


def test_the_app_of_a_test_is_not_a_second_app():
    fixture = "from celery import Celery\ndef queue():\n    return Celery(broker='memory://')\n"
    run = convert({"main.py": APP, "jobs.py": JOBS, "tests/conftest.py": fixture})
    assert run.result.plan.finished
    assert "ConvertedApp(" in run.files["tests/conftest.py"]


@pytest.mark.parametrize(
    "start",
    [
        "(self):",
        "(self):\n        super().__init__()",
        "(self, *a: int, **k: int) -> None:\n        Task.__init__(self, *a, **k)",
    ],
)
def test_a_task_class_keeps_its_constructor(tmp_path, start):
    jobs = f"""from celery import Task, shared_task
class Counting(Task):
    def __init__{start}
        self.seen = list()
    def __call__(self, *args):
        self.seen.append(self.__module__)
        return Task.__call__(self, *args), *self.seen
@shared_task(base=Counting)
def work(x):
    return x
"""
    code = "import main, jobs; print(*jobs.work.delay(1).get())"
    assert printed({"main.py": MAINS["global"], "jobs.py": jobs}, tmp_path, code) == ["1", "jobs"]


def test_a_result_is_read_in_the_module_of_the_factory(tmp_path):
    factory = MAINS["alias"].replace(
        "app = make()", "def state(x):\n    return AsyncResult(x).state"
    )
    files = {"main.py": f"from celery.result import AsyncResult\n{factory}", "jobs.py": JOBS}
    code = "import main, jobs; main.make(); print(main.state(jobs.double.delay(1).id))"
    assert printed(files, tmp_path, code) == ["SUCCESS"]


def test_a_hook_that_names_its_base_and_formats_the_traceback(tmp_path):
    jobs = """import celery
class Loud(celery.Task):
    def on_failure(self, exc, task_id, args, kwargs, einfo):
        celery.Task.on_failure(self, exc, task_id, args, kwargs, einfo)
        print(f"{einfo}"[:9], f'{einfo}'.split()[-1])
@celery.current_app.task(base=Loud)
def work():
    raise KeyError
"""
    files = {"main.py": MAINS["global"], "jobs.py": jobs}
    assert printed(files, tmp_path, "import jobs, main; jobs.work.delay()") == [
        "Traceback",
        "KeyError",
    ]
