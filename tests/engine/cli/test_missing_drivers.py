"""A missing package or a deeply nested input is the user's to fix, not a bug to report."""

import subprocess
import sys

import pytest

APP = "from taskmq import App, Config\napp = App(Config({}))\napp.task(name='t')(lambda x: x)\n"
SQLITE = "transport='sqlite:///jobs.db'"
WORKER = "worker --until-idle"


def taskmq(folder, words, settings=SQLITE, without="no_such_module"):
    (folder / "proj.py").write_text(APP.format(settings))
    program = (
        f"import sys\nsys.modules[{without!r}] = None\n"
        "from taskmq.cli.main import main\nsys.exit(main())"
    )
    command = [sys.executable, "-c", program, "-A", "proj:app", *words]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(
    ("module", "settings", "command"),
    [
        ("redis", "transport='redis://127.0.0.1:1/0'", "status"),
        ("redis", "transport='redis://127.0.0.1:1/0'", WORKER),
        ("redis", "transport='amqp://127.0.0.1:1/?state=redis://127.0.0.1:1/0'", "status"),
        ("psycopg", "transport='postgresql://127.0.0.1:1/db'", "status"),
        ("psycopg", f"{SQLITE}, outbox='postgresql://127.0.0.1:1/db'", WORKER),
        ("kombu", "transport='amqp://127.0.0.1:1/?state=sqlite:///jobs.db'", "status"),
        ("fsspec", f"{SQLITE}, payload_store='memory://payloads'", WORKER),
        ("opentelemetry", SQLITE, f"{WORKER} --events otel"),
        ("prometheus_client", SQLITE, f"{WORKER} --metrics 0"),
        ("uvloop", f"{SQLITE}, pool='asyncio', event_loop='uvloop'", WORKER),
        ("watchfiles", SQLITE, "worker --reload"),
        ("starlette", SQLITE, "web"),
    ],
)
def test_a_missing_driver_says_what_to_install(tmp_path, module, settings, command):
    ran = taskmq(tmp_path, command.split(), settings, without=module)
    assert ran.returncode == 2, ran.stderr
    assert "pip install" in ran.stderr
    assert "report it" not in ran.stderr


@pytest.mark.parametrize("depth", [400, 100_000])
@pytest.mark.parametrize("suffix", ["json", "toml"])
def test_a_deeply_nested_workflow_file_is_not_called_a_bug(tmp_path, suffix, depth):
    deep = "[" * depth + "]" * depth
    text = f'{{"nodes": {{"a": {{"task": "t", "args": {deep}}}}}}}'
    if suffix == "toml":
        text = f'[nodes.a]\ntask = "t"\nargs = {deep}'
    (tmp_path / f"flow.{suffix}").write_text(text)
    ran = taskmq(tmp_path, ["workflow", "submit", f"flow.{suffix}"])
    assert ran.returncode in ((0, 2, 8) if depth == 400 else (2,)), ran.stderr
    assert "report it" not in ran.stderr
