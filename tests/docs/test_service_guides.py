"""The FastAPI guide and the Compose guide, run from their own code blocks."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import psycopg
import pytest
import yaml
from tests import services
from tests.docs.pages import DOCS, POSTGRES, TOP, Page, code_of
from tests.launcher import Process, run_command
from tests.servers import fresh_name
from tests.services.ports import free_port
from tests.waiting import wait_for, wait_for_success

FASTAPI, COMPOSE = DOCS / "howto/fastapi.md", DOCS / "howto/compose.md"
EMAILS = [f"user{number}@example.org" for number in range(1700)]
STOP_AT_A_ROW = """
CREATE FUNCTION stop() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN PERFORM pg_advisory_xact_lock_shared(7); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER stop AFTER INSERT ON contacts DEFERRABLE INITIALLY {}
    FOR EACH ROW WHEN (NEW.email = 'user1200@example.org') EXECUTE FUNCTION stop();
"""


@pytest.fixture(scope="module")
def server(require_server):
    require_server(services.Postgres.program)
    with services.Postgres() as postgres:
        yield postgres


@pytest.fixture(scope="module")
def guide(server, tmp_path_factory):
    """The FastAPI guide after its last command. Its web server still runs."""
    addresses = {POSTGRES: server.create_database(fresh_name()), "8000": str(free_port())}
    with Page(FASTAPI, tmp_path_factory.mktemp("guide"), addresses) as page:
        page.run()
        with psycopg.connect(addresses[POSTGRES], autocommit=True) as database:
            wait_for(lambda: emails_in(database) == ["ann@example.org"], "the guide's import")
        assert page.running["taskmq worker"].stop() == 0
        yield page


def emails_in(database):
    return [email for (email,) in database.execute("SELECT email FROM contacts ORDER BY id")]


def start_import(port):
    """Returns a function that waits for the import, and gives its count."""
    url, text = f"http://127.0.0.1:{port}/imports", "\n".join(["email", *EMAILS])
    reply = httpx.post(url, content=text, headers={"Content-Type": "text/csv"})
    return lambda: wait_for(lambda: httpx.get(f"{url}/{reply.json()['job']}").json()["count"])


@pytest.mark.every_environment
@pytest.mark.parametrize("when", ["IMMEDIATE", "DEFERRED"], ids=["in a chunk", "at its commit"])
def test_the_import_writes_each_row_once_when_its_worker_is_killed(guide, when):
    """A commit that has reached the server completes, although the worker never hears of it."""
    worker = [sys.executable, "-m", "taskmq", "worker"]
    place = {"cwd": guide.folder, "env": guide.environ}
    with psycopg.connect(guide.addresses[POSTGRES], autocommit=True) as database:
        database.execute("DROP FUNCTION IF EXISTS stop CASCADE; DELETE FROM contacts")
        database.execute(STOP_AT_A_ROW.format(when))
        database.execute("SELECT pg_advisory_lock(7)")
        count = start_import(guide.addresses["8000"])
        with Process(worker, **place) as first:
            waiting = "SELECT 1 FROM pg_locks WHERE objid = 7 AND NOT granted"
            first.wait_until(lambda: database.execute(waiting).fetchone(), "the third chunk")
            first.kill()
        assert emails_in(database) == EMAILS[:1000]
        database.execute("SELECT pg_advisory_unlock(7)")
        with Process(worker, **place):
            assert count() == len(EMAILS)
        assert emails_in(database) == EMAILS


@pytest.mark.extended
def test_the_test_of_the_guide_passes(guide):
    guide.finish("pytest -q -p no:cacheprovider test_shop.py", "…1 passed…")


@pytest.mark.parametrize("store", ["postgres", pytest.param("sqlite", marks=pytest.mark.extended)])
def test_alembic_leaves_the_tables_of_the_store_alone(guide, store, tmp_path):
    shutil.copytree(guide.folder, tmp_path, dirs_exist_ok=True)
    env, script = dict(guide.environ), tmp_path / "migrations/env.py"
    if store == "sqlite":
        env["DATABASE_URL"] = "sqlite:///shop.db"
        prepare = ["sh", "-c", "alembic upgrade head && taskmq status"]
        run_command(prepare, cwd=tmp_path, env=env, check=True)

    def check(option):
        source = (guide.folder / "migrations/env.py").read_text()
        script.write_text(source.replace("include_name=include_name", option))
        return run_command(["alembic", "check"], cwd=tmp_path, env=env).stdout

    assert "No new upgrade" in check("include_name=include_name, include_schemas=True")
    assert "remove_table" in check("include_schemas=True")


@pytest.mark.extended
def test_compose_accepts_the_file_only_with_a_password(tmp_path):
    if not shutil.which("docker-compose"):
        pytest.skip("docker-compose is not installed")
    (tmp_path / "compose.yaml").write_text(*code_of(COMPOSE, "yaml"))
    command = ["docker-compose", "config", "--format", "json"]
    assert "DB_PASSWORD" in run_command(command, cwd=tmp_path).stderr
    (tmp_path / ".env").write_text("DB_PASSWORD=abc123")
    found = json.loads(run_command(command, cwd=tmp_path, check=True).stdout)["services"]
    assert found["worker"]["environment"]["DATABASE_URL"] == "postgresql://shop:abc123@db/shop"
    assert list(found["worker"]["depends_on"]) == list(found["web"]["depends_on"]) == ["migrate"]
    assert list(found["migrate"]["depends_on"]) == ["db"]


def build_image(context, image, *, installs):
    """Follow the Dockerfile in the folder ``image``. Returns the folder of its programs."""
    programs = image.with_name("venv") / "bin" if installs else Path(sys.executable).parent
    env = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}"}
    (context / "requirements.txt").write_text(*code_of(FASTAPI, "text"))
    (context / "wheels").mkdir(exist_ok=True)
    image.mkdir()
    for line in code_of(COMPOSE, "dockerfile")[0].splitlines():
        instruction, _, rest = line.partition(" ")
        if instruction == "COPY":
            source, target = rest.split()
            copy = shutil.copytree if (context / source).is_dir() else shutil.copy
            copy(context / source, image / target)
        elif instruction == "FROM" and installs:
            python = rest.removesuffix("-slim").replace(":", "")
            if not shutil.which(python):
                pytest.skip(f"{python} is not installed")
            subprocess.run([python, "-m", "venv", programs.parent], cwd=image, check=True)
            wheel = code_of(COMPOSE, "sh")[0].replace("PATH", shlex.quote(str(TOP)))
            run_command(["sh", "-c", wheel], cwd=context, env=env, check=True, timeout=300)
        elif instruction == "RUN" and installs:
            run_command(["sh", "-c", rest], cwd=image, env=env, check=True, timeout=600)
    return programs


@pytest.mark.parametrize(
    "installs", [False, pytest.param(True, marks=[pytest.mark.extended, pytest.mark.timeout(900)])]
)
def test_the_services_of_the_compose_file_run(guide, server, installs, tmp_path):
    programs = build_image(guide.folder, tmp_path / "app", installs=installs)
    (text,), port = code_of(COMPOSE, "yaml"), str(free_port())
    for written, own in {
        "8000": port,
        "8080": f"127.0.0.1:{free_port()}",
        "0.0.0.0": "127.0.0.1",  # noqa: S104  # so that nothing binds to it
        "postgresql://shop:${DB_PASSWORD:?}@db/shop": server.create_database(fresh_name()),
    }.items():
        text = text.replace(written, own)
    db, migrate, web, worker = yaml.safe_load(text)["services"].values()
    path = f"{programs}:{services.find_program('pg_isready').parent}:{os.defpath}"

    def place(service):
        env = {"PATH": path, "PGPORT": str(server.port), **service["environment"]}
        return {"cwd": tmp_path / "app", "env": env}

    def is_healthy(service):
        return run_command(service["healthcheck"]["test"][1:], **place(service)).returncode == 0

    assert is_healthy(db)
    run_command(migrate["command"], **place(migrate), check=True)
    assert not is_healthy(worker)
    with Process(web["command"], **place(web)), Process(worker["command"], **place(worker)) as run:
        count = wait_for_success(lambda: start_import(port), httpx.ConnectError, "the web server")
        assert count() == len(EMAILS)
        assert is_healthy(worker)
        assert run.stop() == 0
