"""The rows and tables of a ``db+`` backend, for a program from Celery 5.6 or from 5.7."""

import collections
import dataclasses
import datetime as dt
import decimal
import fractions
import os
import pathlib
import pickle
import threading
import uuid
from zoneinfo import ZoneInfo

import pytest
import sqlalchemy as sa
from kombu.exceptions import ContentDisallowed, EncodeError
from sqlalchemy.orm import Session
from tests.waiting import PATIENCE

from celery import chord
from celery.app.task import Context
from celery.backends.database import retry
from celery.backends.database.models import Task, TaskExtended

OLD_COLUMNS = {
    *("id", "task_id", "status", "result", "date_done", "traceback"),
    *("name", "args", "kwargs", "worker", "retries", "queue"),
}
STANDARD_VALUES = [
    dt.datetime(2024, 1, 2, 3, tzinfo=ZoneInfo("Europe/Oslo")),
    dt.datetime(2024, 1, 2, 3, tzinfo=dt.timezone(dt.timedelta(hours=2))),
    *(dt.date(2024, 1, 2), dt.time(3, 4), dt.timedelta(5), decimal.Decimal("1.10"), uuid.uuid4()),
    *({1}, frozenset({2}), b"\x80", bytearray(b"a"), 1j, range(3), fractions.Fraction(1, 3)),
    *(collections.OrderedDict(a=1), collections.defaultdict(list, a=[1]), collections.deque([1])),
    *(collections.Counter("aab"), pathlib.Path("/a"), {1: (2, 3)}),
]


@dataclasses.dataclass
class Row:
    number: int


class Call:
    """Loading its pickle calls a function."""

    def __init__(self, function, *args):
        self.call = function, args

    def __reduce__(self):
        return self.call


@pytest.fixture
def url(tmp_path):
    return f"sqlite:///{tmp_path}/results.db"


@pytest.fixture
def app_from(make_app, url):
    def make(release, database=url, **settings):
        return make_app(backend=f"db+{database}", taskmq_replaces=release, **settings)

    return make


def execute(url, statement, **values):
    with sa.create_engine(url, poolclass=sa.pool.NullPool).begin() as connection:
        result = connection.execute(sa.text(statement), values)
        return list(result) if result.returns_rows else None


def columns(url):
    engine = sa.create_engine(url, poolclass=sa.pool.NullPool)
    return {each["name"] for each in sa.inspect(engine).get_columns("celery_taskmeta")}


# -- with "5.6" ------------------------------------------------------------------------------


@pytest.mark.parametrize("value", [{1: (2, 3)}, {1, 2}, Row(1), b"\x80\x05", None])
def test_a_value_is_pickled_as_it_was_returned(app_from, url, work, value):
    app = app_from("5.6", result_compression="gzip")
    result = app.task(name="value", shared=False)(lambda: value).delay()
    work(app)
    ((stored,),) = execute(url, "SELECT result FROM celery_taskmeta")
    assert (stored and pickle.loads(stored)) == value  # noqa: S301  # its own
    assert (result.get(timeout=PATIENCE), result.children) == (value, None)


def test_a_replacement_returns_any_value(app_from, work):
    app = app_from("5.6")
    row = app.task(name="row", shared=False)(lambda *_: Row(1))
    total = app.task(name="total", shared=False)(lambda values: sum(map(sum, values)))
    pair = app.task(name="pair", shared=False)(lambda: (1, 2))
    canvases = [row.s(), row.s() | row.si(), pair.s() | row.s(), chord([pair.s()], total.s())]

    @app.task(bind=True, shared=False)
    def replaced(self, index):
        return self.replace(canvases[index])

    results = [replaced.delay(index) for index in range(4)]
    work(app)
    assert [each.get(timeout=PATIENCE) for each in results] == [Row(1), Row(1), Row(1), 3]


def test_a_converted_task_stores_its_value_as_it_was_returned(app_from, url, work):
    app = app_from("5.6")

    @app.engine.task
    def annotated() -> Row:
        return Row(1)

    @app.engine.task
    def plain():
        return {1: {2}}

    results = [annotated.submit(), plain.submit(), annotated.delay()]
    in_store = annotated.call().options(key="once").submit()
    work(app)
    values = [Row(1), {1: {2}}, Row(1)]
    assert [each.get(timeout=PATIENCE) for each in results] == values
    assert [app.backend.get_result(each.id) for each in results] == values
    assert in_store.get(timeout=PATIENCE) == Row(1)


def test_a_value_that_cannot_be_pickled_fails_its_task(app_from, work):
    app = app_from("5.6")
    result = app.task(name="lock", shared=False)(lambda: threading.Lock()).delay()
    work(app)
    with pytest.raises(EncodeError, match="cannot be pickled"):
        result.get(timeout=PATIENCE)


def test_the_engine_answers_for_a_lost_row_only_with_an_unchanged_value(app_from, url, work):
    app = app_from("5.6")
    same = app.task(name="same", shared=False)(lambda: {"a": [1]}).delay()
    changed = app.task(name="changed", shared=False)(lambda: {1: (2,)}).delay()
    work(app)
    execute(url, "DELETE FROM celery_taskmeta")
    assert (same.result, changed.state) == ({"a": [1]}, "PENDING")


def test_only_a_newer_program_adds_columns(app_from, url):
    app_from("5.6", result_extended=True).backend.mark_as_done("t", 1)
    assert columns(url) == OLD_COLUMNS
    app_from("5.7").backend.mark_as_done("u", 1)
    assert columns(url) == OLD_COLUMNS | {"children", "stamps"}


@pytest.mark.parametrize("serializer", ["json", "pickle"])
@pytest.mark.parametrize("compression", [None, "gzip"])
def test_the_rows_of_a_newer_program_are_read(app_from, serializer, compression):
    settings = {"result_serializer": serializer, "accept_content": [serializer]}
    newer = app_from("5.7", result_compression=compression, **settings)
    backend = app_from("5.6", **settings).backend
    group = newer.GroupResult("g", [newer.AsyncResult("t")])
    newer.backend.mark_as_done("t", {"a": [1]})
    newer.backend.mark_as_failure("f", KeyError("k"))
    group.save()
    assert backend.get_result("t") == {"a": [1]}
    assert repr(backend.get_result("f")) == "KeyError('k')"
    assert backend.restore_group("g") == group


@pytest.mark.parametrize("model", [Task, TaskExtended])
def test_the_models_work_in_a_programs_own_session(app_from, url, model):
    backend = app_from("5.6").backend
    backend.mark_as_done("t", Row(1))
    with Session(sa.create_engine(url, poolclass=sa.pool.NullPool)) as session:
        stored = session.query(model).one()
        assert stored.result == stored.to_dict()["result"] == Row(1)
        assert "children" not in stored.to_dict()
        added = model("u")
        added.status, added.result = "SUCCESS", {1, 2}
        session.add(added)
        session.commit()
    assert backend.get_result("u") == {1, 2}


@pytest.mark.parametrize(("release", "hours"), [("5.6", -10), ("5.4", 0), ("5.7", 0)])
def test_dates_are_in_the_zone_of_the_release_and_expire_in_it(app_from, release, hours):
    backend = app_from(release, timezone="Pacific/Honolulu", result_expires=3600).backend
    backend.mark_as_done("t", 1)
    backend.cleanup()
    done = backend.get_task_meta("t")["date_done"].replace(tzinfo=dt.timezone.utc)
    assert round((done - dt.datetime.now(dt.timezone.utc)) / dt.timedelta(hours=1)) == hours


def test_an_unfinished_task_has_no_date(app_from):
    app = app_from("5.6")
    app.backend.mark_as_started("t")
    assert app.AsyncResult("t").date_done is None


@pytest.mark.parametrize(("release", "state"), [("5.6", "ARCHIVED"), ("5.7", "SUCCESS")])
def test_a_write_after_a_success(app_from, work, release, state):
    app = app_from(release)
    task = app.task(name="one", shared=False)(lambda: 1)
    task_id = task.delay().id
    work(app)
    task.update_state(task_id, "ARCHIVED")
    assert app.AsyncResult(task_id).state == state


def test_a_redelivery_replaces_a_success_only_with_another(app_from):
    backend = app_from("5.6").backend
    again = Context(id="t", delivery_info={"redelivered": True})
    backend.mark_as_done("t", 1)
    for state in ("STARTED", "PROGRESS"):
        backend.store_result("t", {}, state, request=again)
    backend.mark_as_failure("t", KeyError(), request=again)
    assert (backend.get_state("t"), backend.get_result("t")) == ("SUCCESS", 1)
    backend.mark_as_done("t", 2, request=again)
    assert backend.get_result("t") == 2


# -- old rows in a newer program -------------------------------------------------------------


@pytest.mark.parametrize("serializer", ["json", "pickle"])
def test_old_rows_with_standard_types_are_read(app_from, serializer):
    old, app = (app_from(each, result_serializer=serializer) for each in ("5.6", "5.7"))
    old.backend.mark_as_done("t", STANDARD_VALUES)
    old.backend.mark_as_failure("f", KeyError(dt.date(2024, 1, 2)))
    old.GroupResult(
        "g", [old.AsyncResult("t"), old.GroupResult("h", [old.AsyncResult("t")])]
    ).save()
    assert repr(app.backend.get_result("t")) == repr(STANDARD_VALUES)
    assert repr(app.backend.get_result("f")) == "KeyError(datetime.date(2024, 1, 2))"
    group = app.GroupResult.restore("g")
    assert group.get(timeout=PATIENCE) == [STANDARD_VALUES, [STANDARD_VALUES]]
    assert group[0].backend is app.backend


def test_other_classes_and_functions_are_refused(app_from, tmp_path):
    old, backend = app_from("5.6").backend, app_from("5.7").backend
    refused = {
        "Row": Row(1),
        "mkdir": Call(os.mkdir, str(tmp_path / "made")),
        "getattr": Call(getattr, tmp_path, "rmdir"),
    }
    for name, value in refused.items():
        old.mark_as_done(name, value)
        old.save_group(name, value)
        for read in (backend.get_result, backend.restore_group):
            with pytest.raises(ContentDisallowed, match=f"{name}.*taskmq_replaces"):
                read(name)
    assert not (tmp_path / "made").exists()
    accepting = app_from("5.7", result_accept_content=["json", "pickle"])
    assert accepting.backend.get_result("Row") == Row(1)


def test_an_old_group_is_read_whatever_its_backends_options(app_from):
    old = app_from("5.6", database_engine_options={"json_serializer": repr})
    old.GroupResult("g", [old.AsyncResult("t")]).save()
    assert app_from("5.7").GroupResult.restore("g").results == ["t"]


@pytest.mark.parametrize("release", ["5.6", "5.7"])
@pytest.mark.parametrize("extended", [False, True])
def test_old_tables_work_without_the_right_to_alter_them(app_from, postgres_url, release, extended):
    owner = sa.make_url(postgres_url).set(drivername="postgresql+psycopg")
    app_from("5.6", owner.render_as_string(False)).backend.mark_as_done("old", 1)
    user = f"user_{uuid.uuid4().hex}"
    execute(owner, f"CREATE USER {user}")
    for kind in ("TABLES", "SEQUENCES"):
        execute(owner, f"GRANT ALL ON ALL {kind} IN SCHEMA public TO {user}")
    limited = owner.set(username=user).render_as_string(False)
    app = app_from(release, limited, result_extended=extended)
    request = Context(task="add", args=[1], kwargs={}, stamped_headers=["s"], stamps={"s": 1})
    request.children.append(app.AsyncResult("child"))
    app.backend.store_result("t", {}, "STARTED", request=request)
    app.backend.mark_as_done("t", 2, request)
    result = app.AsyncResult("t")
    assert (result.result, result.children, result.args) == (2, None, [1] if extended else None)
    assert app_from(release, limited, result_extended=extended).backend.get_result("old") == 1
    result.forget()
    app.backend.cleanup()
    assert execute(owner, "SELECT task_id FROM celery_taskmeta") == [("old",)]
    assert columns(owner) == OLD_COLUMNS


def test_a_newer_program_stores_json_and_children(app_from, url):
    app = app_from("5.7")
    request = Context()
    request.children.append(app.AsyncResult("child"))
    app.backend.mark_as_done("t", (1,), request)
    assert execute(url, "SELECT result FROM celery_taskmeta") == [(b"[1]",)]
    assert app.AsyncResult("t").children == ["child"]


def test_an_empty_msgpack_map_is_no_pickle(app_from):
    pytest.importorskip("msgpack")
    backend = app_from("5.7", result_serializer="msgpack", accept_content=["msgpack"]).backend
    backend.mark_as_done("t", {})
    assert backend.get_result("t") == {}


def test_the_retry_decorator_resets_the_backends_connections(app_from):
    backend, engines = app_from("5.6").backend, []

    @retry
    def query(self):
        engines.append(self.session_manager.get_engine(self.url))
        raise sa.exc.OperationalError("SELECT", {}, Exception("gone"))

    with pytest.raises(sa.exc.OperationalError):
        query(backend)
    assert len(set(engines)) == 3
