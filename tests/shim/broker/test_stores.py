"""Only a store that the settings name is a job store beside a broker."""

import pytest
from kombu.exceptions import OperationalError

from celery import chord
from celery.exceptions import ImproperlyConfigured

pytestmark = pytest.mark.filterwarnings("ignore:The ``noload`` loader")  # in kombu's models


def test_a_named_store_is_served_beside_messages(rabbit, tmp_path):
    rabbit.send("note", "message")
    rabbit.configure(state=f"sqlite:///{tmp_path}/named.db")
    task_id = rabbit.send("note", "job")
    assert rabbit.transport.stats(["celery"])[0].ready == 2
    assert rabbit.transport.get([task_id])[0] is not None
    rabbit.worker()
    assert sorted(rabbit.notes(2)) == ["job", "message"]


def test_a_named_store_does_not_bypass_tls(rabbit, tmp_path):
    rabbit.configure("broker_use_ssl=True", state=f"sqlite:///{tmp_path}/named.db")
    with pytest.raises(OperationalError):  # this server has no TLS
        rabbit.send("note", 1, retry=False)


def notes_chord(app):
    header = [app.signature("note", [number]) for number in (1, 2)]
    return chord(header, app.signature("note"), app=app)


@pytest.mark.parametrize("site", ["rabbit", "sql"], indirect=True)
@pytest.mark.parametrize("backend", [None, "rpc://"])
def test_a_chord_is_refused_without_a_store(site, backend):
    site.configure(f"result_backend={backend!r}")
    with pytest.raises(NotImplementedError, match="chords"):
        notes_chord(site.app).delay()
    assert site.depth() == 0


def test_a_named_store_joins_a_chord_for_rpc(rabbit, tmp_path):
    rabbit.configure("result_backend='rpc://'", state=f"sqlite:///{tmp_path}/named.db")
    rabbit.worker()
    assert notes_chord(rabbit.app).delay().get(timeout=60) == [1, 2]


def test_rpc_saves_no_group_without_a_store(rabbit):
    rabbit.configure("result_backend='rpc://'")
    with pytest.raises(NotImplementedError, match="save_group"):
        rabbit.app.GroupResult("id", []).save()


def test_the_native_wire_is_refused_with_its_replacement(rabbit):
    rabbit.configure("taskmq_wire='native'")
    with pytest.raises(ImproperlyConfigured, match="name a job store"):
        rabbit.send("note", 1)


@pytest.mark.real_start
def test_a_sqla_url_works_without_sqlalchemy(sql):
    sql.configure(code="import sys; sys.modules['sqlalchemy'] = None")
    sql.program.ask("import proj; proj.note.delay('stored'); print(1)")
    sql.worker()
    assert sql.notes(1) == ["stored"]
