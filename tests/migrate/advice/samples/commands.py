"""Advice about command lines and Flower."""

from tests.migrate.advice.project_tools import TOOLS
from tests.migrate.advice.sample import MAIN, Sample

WEB = "taskmq -A main web --port 0"

SAMPLES = [
    Sample(
        "options_of_a_worker",
        [
            "move this to the app's settings",
            "list the modules in the app's include=",
            "remove the option",
            "taskmq has no such option; remove it",
            "name the app with -A module:app, and apply again",
            "write celery here, and apply again",
            "write out worker or beat, and apply again",
            "set a flag in worker_process_init instead",
            "accept both names here",
            "match both, with '(celery|taskmq)'",
        ],
        """
        import multiprocessing, sys
        import tools
        FLAGS = []

        @app.task
        def where():
            is_child = "PoolWorker" in multiprocessing.current_process().name
            return [is_child, sys.argv[0].find("bin/celery") >= 0, "colorsys" in sys.modules]

        def observe():
            # After the edits, these commands are the same.
            assert all(tools.command(each) == tools.command("a") for each in "bcdefg")
            with tools.started("a") as (worker, _):
                is_found = str(worker.pid) in tools.run("find").split()
                return [*where.delay().get(timeout=40), is_found]
        """,
        {
            " -- worker.concurrency=1": "",
            '["jobs"]': '["jobs", "colorsys"], worker_concurrency=1',
            " -I colorsys": "",
            " --statedb state": "",
            " --executable python": "",
            "e: celery worker": "e: celery -A main worker -l info",
            "$CELERY_BIN": "celery",
            "$ROLE": "worker -l info",
            "-f celery": "-f '(celery|taskmq)'",
            "FLAGS = []": "from celery.signals import worker_process_init\nFLAGS = []\n"
            "worker_process_init.connect(lambda **_: FLAGS.append(1), weak=False)",
            '"PoolWorker" in multiprocessing.current_process().name': "bool(FLAGS)",
            ">= 0": '>= 0 or sys.argv[0].find("bin/taskmq") >= 0',
        },
        [True] * 4,
        more=TOOLS
        | {
            "main.py": MAIN,
            "Procfile": """
            a: celery -A main worker -l info -- worker.concurrency=1
            b: celery -A main worker -l info -I colorsys
            c: celery -A main worker -l info --statedb state
            d: celery -A main worker -l info --executable python
            e: celery worker
            f: $CELERY_BIN -A main worker -l info
            g: celery -A main $ROLE
            find: pgrep -f celery
            """,
        },
    ),
    Sample(
        "other_commands",
        [
            "call the task's delay() with `python -c`",
            "use `taskmq -A APP` with `pause QUEUE`, `resume QUEUE` or `revoke ID`",
            "use `taskmq -A APP purge --queue QUEUE --yes`",
            "use `taskmq -A APP status`, or `celery inspect ping` for probes",
            "set CELERY_BROKER_URL instead",
            "see `taskmq --help`",
            "import the app in a Python shell",
            "start each worker with a service manager, or with --detach",
        ],
        """
        import tools

        @app.task
        def note(name="called"):
            tools.tell("ran", name)

        def observe():
            note.delay("purged")
            tools.run("purge")
            tools.run("revoke", ID=note.delay("revoked").id)
            job = tools.run("call").split()[-1]
            with tools.started("worker"):
                return [
                    tools.heard("ran"),
                    "solo" in tools.run("active"),
                    any(tools.succeeds("status") for _ in range(20)),  # It waits only a second.
                    job in tools.run("result", ID=job),
                    tools.run("shell"),
                ]
        """,
        {
            "celery -A main purge -f": "taskmq -A main purge --queue celery --yes",
            "celery -A main control": "taskmq -A main",
            "celery -A main call jobs.note": "python -c 'import jobs; print(jobs.note.delay().id)'",
            "celery -A main inspect active": "taskmq -A main status",
            "celery -b redis://SERVER": "CELERY_BROKER_URL=redis://SERVER celery",
            "celery -A main result": "taskmq -A main inspect",
            "celery -A main shell": "python -c 'from main import app; print(app.main)'",
            "multi start one": "worker",
        },
        ["called", True, True, True, "shop\n"],
        more=TOOLS
        | {
            "main.py": MAIN,
            "Procfile": """
            purge: celery -A main purge -f
            revoke: celery -A main control revoke $ID
            call: celery -A main call jobs.note
            active: celery -A main inspect active
            status: celery -b redis://SERVER -A main status
            result: celery -A main result $ID
            shell: celery -A main shell
            worker: celery -A main multi start one -P solo -l info
            """,
        },
    ),
    Sample(
        "indirect_commands",
        [
            "check that it starts the converted app, then put `# taskmq-migrate: ignore[TMQ150]` "
            "above this line",
            "call taskmq.__main__.main, with taskmq's arguments",
        ],
        """
        import tools

        def answer(name):
            with tools.started(name):
                return echo.delay(name).get(timeout=40)

        def observe():
            return [answer("managed"), answer("called")]
        """,
        {
            "managed:": "# taskmq-migrate: ignore[TMQ150]\nmanaged:",
            "celery.__main__.main": "taskmq.__main__.main",
            '"--loglevel"': '"--log-level"',
        },
        ["managed", "called"],
        more=TOOLS
        | {
            "main.py": MAIN,
            "manage.py": "import sys\nfrom main import app\n\napp.start(sys.argv[2:])\n",
            "call.py": """
            import pkgutil, sys

            function = pkgutil.resolve_name(sys.argv.pop())
            sys.argv += ["-A", "main", "worker", "-P", "solo", "--loglevel", "info"]
            function()
            """,
            "Procfile": """
            managed: python manage.py celery worker -P solo -l info
            called: python call.py celery.__main__.main
            """,
        },
    ),
    Sample(
        "dashboard_in_place_of_flower",
        [
            "use `taskmq -A APP web`",
            "run `taskmq web` from the project's own image, with the worker's variables",
            "pass its settings as options, then delete it",
            "run the dashboard with `taskmq web`, then remove it",
            "upgrade that pin, or remove flower",
        ],
        """
        import flower
        import tools

        def observe():
            return tools.dashboard("events")
        """,
        {
            "celery -A main events": WEB,
            "image: mher/flower": "build: .",
            "command: celery -A main flower": f"command: uv run {WEB}",
            "port = 0\nbasic_auth = None\n": "",
            "import flower\n": "",
            "starlette==0.20.0": "starlette>=0.40",
        },
        200,
        more=TOOLS
        | {
            "main.py": MAIN,
            "Procfile": "events: celery -A main events\n",
            "flowerconfig.py": "port = 0\nbasic_auth = None\n",
            "requirements.txt": "flower\nstarlette==0.20.0\n",
            "compose.yml": """
            services:
              worker:
                build: .
                command: uv run celery -A main worker
              flower:
                image: mher/flower
                command: celery -A main flower
            """,
        },
    ),
    Sample(
        "options_of_flower",
        [
            "let a reverse proxy provide that",
            "see `taskmq web --help` for its options",
            "write `celery -A APP flower`, and run apply again",
            "pass --basic-auth, or set TASKMQ_WEB_PASSWORD or FLOWER_BASIC_AUTH",
        ],
        """
        import tools

        def observe():
            assert all(tools.command(each) == tools.command("a") for each in "bc")
            return tools.dashboard("a", Authorization="Basic YTpi")
        """,
        {
            " --certfile=site.pem": "",
            " --cookie_secret=x": "",
            "c: flower": "c: celery -A main flower",
            "--port=0": "--port=0 --basic-auth=a:b",
        },
        200,
        more=TOOLS
        | {
            "main.py": MAIN,
            "Procfile": """
            a: celery -A main flower --address=127.0.0.1 --port=0 --certfile=site.pem
            b: celery -A main flower --address=127.0.0.1 --port=0 --cookie_secret=x
            c: flower --address=127.0.0.1 --port=0
            d: celery -A main flower --address=127.0.0.1 --port=0
            """,
        },
        needs_library=True,
    ),
]
