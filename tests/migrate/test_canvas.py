"""Converted canvases return what they returned on Celery 5.7, or are marked."""

import pytest
from tests.migrate.converted import RULES, convert, outcome
from tests.migrate.tools import migrate

IMPORTS = "from celery import chain, chord, group\n"


@pytest.mark.parametrize(
    ("canvas", "expected"),
    [
        ("chain(e.s(n) for n in (1, 2))", [[1], 2]),
        ("(e.s(1) | group(e.s(n) for n in [2]))", [[1], 2]),
        ("chain(group([e.s(1)]), e.s(2))", [[1], 2]),
        ("(group([e.s(1)]) | e.s(2))", [[[1]], 2]),
        ("chain(e.s(1), group([e.s(n) for n in ()]), e.s(2))", [[1], 2]),
        ("chain(e.s(1), chord([e.s(5)], e.s(2)))", [[[[1], 5]], 2]),
        ("chord([], e.s(1))", [[], 1]),
        ("group(e.s(1))", [[1]]),
        ("group(e.s(1), group(e.s(2), e.s(3)))", [[1], [2], [3]]),
        ("group(e.s(1) | e.s(2), e.s(3))", [[[1], 2], [3]]),
        ("(group(e.s(1), e.s(2)) | group(e.s(3), e.s(4)))", [[[[1], [2]], 3], [[[1], [2]], 4]]),
        ("chain(e.s(1), group(e.s(2), e.si(3)), e.s(4))", [[[[1], 2], [3]], 4]),
    ],
)
def test_the_result_of_a_canvas(canvas, expected):
    assert outcome(f"{IMPORTS}out = {canvas}.apply_async().get()") == expected


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("s = []\nfor n in (1, 2):\n    s.append(e.s(n))\nout = group(s)().get()", [[1], [2]]),
        ("s = [e.s(1)]\ns += [e.s(2)]\nc = chain(*s)\nout = c.delay().get()", [[1], 2]),
        ("last = e.s(2)\nout = chord(e.s(n) for n in [1])(last).get()", [[[1]], 2]),
        ("out = (queue.s() | queue.s()).apply_async(queue='a').get()", [["a"], "default"]),
        ("out = chord([queue.s()], queue.s()).apply_async(queue='a').get()", [[["a"]], "a"]),
        (
            "def f():\n    from celery import group\n    return group(e.s(1))().join()\nout = f()",
            [[1]],
        ),
        (
            "from taskmq import task\n@task(bind=True)\ndef whole(self):\n"
            "    raise self.replace(e.s(1) | e.s(2))\napp.register(whole)\n"
            "out = whole.delay().get()",
            [[1], 2],
        ),
    ],
)
def test_canvases_built_at_run_time(code, expected):
    assert outcome(IMPORTS + code) == expected


def test_the_native_names_replace_celerys():
    text = convert(f"{IMPORTS}group(e.s(n) for n in xs).delay()")
    assert text.endswith("\ngroup(e.call(n) for n in xs).submit()\n")


@pytest.mark.parametrize(
    "line",
    [
        "s = [e.s(1)]; go(s); group(s)()",
        "c = e.s(1); c |= e.s(2); c.delay()",
        "return e.s(1)",
        "return list(map(e.s, xs))",
        "xs.append(e.s(1))",
        "chord([e.s(1)]).delay()",
        "group(e.s(1) | group(e.s(), e.s()) for x in xs).delay()",
        "chain(e.s(1), e.s(2)).apply_async(link=xs)",
        "isinstance(xs, group)",
    ],
)
def test_other_uses_are_marked(line):
    assert "TODO(taskmq-migrate TMQ130)" in convert(f"{IMPORTS}def go(xs):\n    {line}")


@pytest.mark.parametrize(
    "line",
    [
        "s = e.s(1); s.set(queue='q'); s.delay()",
        "e.s(1).delay(2)",
        "e.s(1)()",
    ],
)
def test_a_single_signature_stays_for_the_converted_app(line):
    assert convert(f"def go(xs):\n    {line}").endswith(f"def go(xs):\n    {line}\n")


@pytest.mark.parametrize(
    "imports",
    [
        "from celery import chord, shared_task, group, chain\n",
        "from celery import chain, shared_task\nfrom celery import group\n",
        "from celery import chain, shared_task, current_app\nfrom celery import group\n",
    ],
)
def test_unused_imports_go_while_others_are_added(imports):
    code = f"{imports}\n@shared_task\ndef e(): ...\n\nchain(e.s(), e.s()).delay()\n"
    text = migrate({"a.py": code}, to="native", only=("TMQ110", *RULES)).text
    assert {line for line in text.splitlines() if "import" in line and "current" not in line} == {
        "from taskmq import task",
        "from taskmq.workflow import chain",
    }
