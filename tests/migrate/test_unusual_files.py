"""Files in other encodings are converted, and those that would exhaust a parser are refused."""

import codecs
import os
import subprocess
import sys

import pytest
from tests.migrate.test_commands import Call
from tests.migrate.tools import migrate, shim

from taskmq_migrate.environment.source import WHEEL
from taskmq_migrate.requirements.dependencies import SHIM_VERSIONS as PIN

pytestmark = pytest.mark.system

N = 20_000
EXPRESSIONS = {
    "brackets": "[" * N + "]" * N,
    "calls": "f(1, " * N + ")" * N,
    "operators": "1 + " * N + "1",
    "signs": "-" * N + "1",
    "attributes": "a" + ".b()" * N,
    "strings": "(" + "'a'\n" * N + ")",
    "lambdas": "lambda a, b: " * N + "1",
    "field": "f'{" + "[" * N + "]" * N + "}'",
    "branches": "1\nif a: pass\n" + "elif a:\n    if b: pass\n" * N,
}
LAUGHS = "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]\n" for n in range(30))
DEEP = {
    **{f"{name}.py": f"import celery\nx = {text}\n" for name, text in EXPRESSIONS.items()},
    "tests/test_deep.py": f"import celery\nx = {EXPRESSIONS['operators']}\n",
    "pyproject.toml": "celery = " + "[" * N + "]" * N,
    "inline.toml": "celery = " + "{a = " * N + "1" + "}" * N,
    "key.toml": "celery" + ".a" * N + " = 1",
    "table.toml": "[celery" + ".a" * N + "]",
    "flow.yml": "celery: " + "[" * N + "]" * N,
    "block.yml": "- " * N + "celery",
    "laughs.yml": f"a0: &a0 celery\n{LAUGHS}",
    "cycle.yml": "command: &a [celery, *a]",
    "chain.yml": "a0: &a0 celery\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(999)),
}


@pytest.mark.parametrize("target", ["shim", "native"])
def test_each_file_that_is_too_deep_fails_and_the_others_are_converted(tmp_path, target):
    (tmp_path / "tests").mkdir()
    app = "from celery import Celery\napp = Celery()\n@app.task\ndef one(): ...\n"
    for name, text in {**DEEP, "requirements.txt": "celery\n", "app.py": app}.items():
        (tmp_path / name).write_text(text)
    command = [sys.executable, "-m", "taskmq_migrate", "apply", "--to", target, "--jobs", "1"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300)
    assert done.returncode == 2, done.stderr[-2000:]
    failed = {line.partition(":")[0] for line in done.stdout.splitlines() if ": failed " in line}
    assert failed == set(DEEP)
    assert PIN in (tmp_path / "requirements.txt").read_text()


def test_long_but_flat_code_is_converted():
    rows = "    {'a': -1.5, 'b': f(x.y) if x else [z for z in y]},  # (((\n" * 700
    text = (
        f"from celery.task import task\n\nROWS = [\n{rows}]\nTEXT = f'''{'(' * 999}'''\ntask(f)\n"
    )
    assert "shared_task(f)" in shim(text)


@pytest.mark.parametrize("name", ["utf-16-le", "utf-16-be", "utf-32-le"])
def test_requirements_keep_their_encoding(tmp_path, name):
    call, bom = Call(tmp_path), codecs.encode("\ufeff", name)
    call.write(f"wheels/{WHEEL}", "")
    path = tmp_path / "requirements.txt"
    path.write_bytes(bom + "celery==5.4.0\r\n# é\r\n".encode(name))
    assert call("apply", "--to", "shim", "--source", "wheels") == 0, call.output
    assert path.read_bytes() == bom + f"--find-links wheels\r\ncelery{PIN}\r\n# é\r\n".encode(name)


def test_utf_16_without_a_byte_order_mark_is_named():
    run = migrate({"requirements.txt": "celery==5.4.0\n".encode("utf-16-le").decode()})
    assert ["save the file as UTF-8" in each.error for each in run.result.failed] == [True]


def test_the_report_is_printed_on_an_ascii_terminal(tmp_path):
    (tmp_path / "requirements-é.txt").write_text("celery\n")
    command = [sys.executable, "-m", "taskmq_migrate", "apply", "--to", "shim"]
    environ = os.environ | {"PYTHONIOENCODING": "ascii"}
    done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, timeout=300)
    assert (done.returncode, b"requirements-?.txt" in done.stdout) == (0, True)
