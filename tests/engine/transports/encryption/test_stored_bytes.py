"""No value of a job can be found in the bytes of a store or a file."""

import base64
import re
import zlib
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest
import redis
from tests import services
from tests.engine.transports.encryption.keys import NEW

pytestmark = pytest.mark.integration

TAGS = (
    "argument,async,batch,child,compressed,concurrency,cursor,debounce,dedup,edit,error,fair,"
    "header,history,input,kept,key,large argument,large result,log,loop state,node,outbox,"
    "outbox key,outbox plan,plan,progress,progress state,rate,reason,relayed,relayed key,"
    "relayed plan,replacement,result,schedule,signal,signal key,signal name,spool,spool key,step,"
    "step name,trace,unique"
)


def tags_in(data):
    """Also inside hex, base64 and zlib."""
    found = {tag.decode() for tag in re.findall(rb"PLANTED<([a-z ]+)>", data)}
    for text in set(re.findall(rb"[A-Za-z0-9+/_-]{16,}", data)):
        with suppress(ValueError):
            found |= tags_in(bytes.fromhex(text.decode().removeprefix("x")))
        with suppress(ValueError, zlib.error):
            decoded = base64.urlsafe_b64decode(text + b"==")
            found |= tags_in(decoded)
            found |= tags_in(zlib.decompress(decoded))
    return found


def server_bytes(store, url):
    if store == "redis":  # the append-only file has everything that was ever written
        with redis.Redis.from_url(url) as client:
            return file_bytes(Path(client.config_get("dir")["dir"]))
    if store == "sqlite":
        return b""
    with psycopg.connect(url) as database:
        tables = database.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'taskmq'")
        query = psycopg.sql.SQL("SELECT t::text FROM taskmq.{} AS t")
        queries = [query.format(psycopg.sql.Identifier(name)) for (name,) in tables]
        return "\n".join(row for each in queries for (row,) in database.execute(each)).encode()


def file_bytes(folder):
    return b"\n".join(bytes(p) + p.read_bytes() for p in folder.rglob("*") if p.is_file())


@pytest.fixture
def plant(request, launcher, start_service, store):
    def run(keys, pool):
        url = "sqlite:///data/jobs.db"
        if store == "redis":
            url = start_service(services.Redis, {"appendonly": "yes"}).url
        elif store == "postgres":
            url = request.getfixturevalue("postgres_url")
        env = {"TASKMQ_TRANSPORT": url, "TASKMQ_ENCRYPTION_KEYS": keys, "TASKMQ_POOL": pool}
        if pool in ("fork", "spawn"):
            env |= {"TASKMQ_POOL": "processes", "TASKMQ_START_METHOD": pool}
        (launcher.folder / "data" / "payloads").mkdir(parents=True)
        (launcher.folder / "data" / "shop.db").touch()
        launcher.write(Path(__file__).with_name("planting.py").read_text())
        worker = launcher.python("-m", "taskmq", "worker", "-A", "proj", env=env)
        worker.wait_for(" ready: ")
        ids = launcher.ask("import json, proj; print(json.dumps(proj.with_a_worker()))", env)
        assert worker.stop() == 0
        assert launcher.ask(f"import proj; proj.without_a_worker(*{ids}); print(1)", env) == 1
        return file_bytes(launcher.folder / "data") + server_bytes(store, url)

    return run


@pytest.mark.pairs("store", "pool")
@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
@pytest.mark.parametrize("pool", ["solo", "threads", "asyncio", "fork", "spawn"])
def test_no_marker_is_stored(plant, store, pool):
    data = plant(NEW, pool)
    assert tags_in(data) == set()
    assert NEW.encode() not in data


@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_the_search_finds_every_marker_without_keys(plant, store):
    assert tags_in(plant("", "threads")) == set(TAGS.split(","))
