"""``encryption_keys`` is honoured or refused, and never shown."""

import sys

import pytest
from tests.engine.transports.encryption.keys import NEW, OLD, work

from taskmq import App, Config, ConfigError
from taskmq.integrations.app_settings import read_settings
from taskmq.plugins import open_transport
from taskmq.streams import Streams
from taskmq.transport.wrappers import ForwardingTransport
from taskmq.transports.encryption.transport import EncryptedTransport
from taskmq.worker import Worker

pytestmark = pytest.mark.integration

CARRY_NO_VALUES = """
    bury capabilities close deregister event_source forget keeps_jobs known_capabilities maintain
    memory_limit migrate_schema pause pause_workflow paused paused_workflows purge reclaim register
    clock_offset reopen_specs resume resume_workflow revoke stats storage_usage stream_stats unpark
    workers declare_tasks queue_position reschedule unmet
"""


def test_every_transport_method_is_encrypted_or_known_to_carry_no_values():
    inherited = vars(ForwardingTransport).keys() - vars(EncryptedTransport).keys()
    public = {name for name in inherited if not name.startswith("_")}
    assert public - {"reserve", "settle"} == set(CARRY_NO_VALUES.split())  # those call `exchange`


def test_keys_come_from_code_variables_and_framework_settings():
    given = {"TRANSPORT": "memory://", "ENCRYPTION_KEYS": [NEW, OLD]}
    for config in (
        Config(encryption_keys=[NEW.encode(), OLD]),
        Config.from_env({"TASKMQ_ENCRYPTION_KEYS": f"{NEW}, {OLD}"}),
        read_settings(given, "TASKMQ").config,
    ):
        assert config.encryption_keys == (NEW, OLD)
        assert NEW not in repr(config)


@pytest.mark.parametrize("keys", [NEW, NEW.encode(), None, {NEW}, [NEW[1:]], [NEW, None], [""]])
def test_bad_keys_are_refused_and_not_quoted(keys):
    with pytest.raises(ConfigError, match=r"encryption_keys.* must be") as error:
        Config(encryption_keys=keys)
    assert "QQQ" not in str(error.value)


def test_a_missing_library_is_reported_at_the_start(monkeypatch):
    monkeypatch.delitem(sys.modules, "taskmq.transports.encryption.cipher")
    monkeypatch.setitem(sys.modules, "cryptography.fernet", None)
    with pytest.raises(ConfigError, match="extra 'encryption'"):
        App(Config(transport="memory://", encryption_keys=[NEW]))


def test_keys_for_a_worker_alone_are_refused(app_with):
    with pytest.raises(ConfigError, match="its app's encryption_keys"):
        Worker(app_with(), config=Config(encryption_keys=[NEW]))


def test_eager_mode_runs_jobs(app_with):
    assert app_with(NEW, eager=True).call("echo", 1).submit().get() == 1


def test_a_given_transport_is_encrypted():
    store = open_transport("memory://")
    app = App(Config(encryption_keys=[NEW]), transport=store)
    job = app.call("echo", "PLANTED").submit()
    assert b"PLANTED" not in store.get([job.id])[0].envelope
    assert app._runtime.store_name == "MemoryTransport"


def test_the_dead_letter_of_a_stream_entry_is_encrypted(app_with, redis_url):
    app = app_with(NEW)
    streams = Streams(app, redis_url)

    @streams.subscribe("orders", group="billing")
    def bill(order: dict):
        raise ValueError(order["card"])

    streams.publish("orders", {"card": "PLANTED"})
    work(app)
    assert [each.failure.message for each in app.dead_letters.list()] == ["PLANTED"]
    assert "PLANTED" not in repr(list(app_with().dead_letters.list()))


CELERY = "from celery import Celery; app = Celery(broker=URL); "
CONVERTED = "from taskmq.compat import ConvertedApp; app = ConvertedApp(broker=URL); "
DRAINED = CONVERTED + "app.conf.taskmq_drain_celery = False; "
DELAY = "app.task(name='t')(lambda value: value).delay('PLANTED')"
DJANGO = """
import django, django.conf
package = "taskmq.integrations.django"
apps = [package, package + ".results"]
django.conf.settings.configure(INSTALLED_APPS=apps, TASKMQ={"TRANSPORT": URL})
django.setup()
from taskmq.integrations.django import app
app.load()
"""


@pytest.mark.parametrize(
    ("code", "refusal"),
    [
        (CELERY + DELAY, "a Celery app cannot use"),
        (CELERY + "app.send_task('t')", "a Celery app cannot use"),
        (CONVERTED + DELAY, "turn drain_celery off"),
        (DRAINED + "app.send_task('t')", "cannot encrypt a Celery message"),
        (DJANGO, "remove it from INSTALLED_APPS"),
    ],
    ids=["delay", "send_task", "draining", "converted send_task", "results table"],
)
def test_what_would_be_plaintext_is_refused(launcher, redis_url, code, refusal):
    env = {"TASKMQ_ENCRYPTION_KEYS": NEW}
    assert refusal in launcher.run_python("-c", f"URL = {redis_url!r}\n{code}", env=env).stderr


@pytest.mark.parametrize("store", ["redis"])
def test_a_converted_app_encrypts(launcher, url, app_with):
    code = f"import json; URL = {url!r}; {DRAINED}print(json.dumps({DELAY}.id))"
    job_id = launcher.ask(code, {"TASKMQ_ENCRYPTION_KEYS": NEW})
    assert b"PLANTED" not in app_with().result(job_id).record.envelope
    assert b"PLANTED" in app_with(NEW).result(job_id).record.envelope
