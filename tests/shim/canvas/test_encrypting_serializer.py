"""With an encrypting serializer, the store holds none of the users' text in readable form."""

import base64

import pytest
from kombu import serialization
from kombu.utils import json

from celery import Celery, chord
from celery._bridge.engine import engine_for
from celery.exceptions import ChordError
from taskmq.records import Failure, JobFilter
from taskmq_celery.encoded_failures import decode_failure, encode_failure, hiding_serializer

PRIVATE = "card-4242"


def encrypt(value):
    return base64.b32encode(json.dumps(value).encode()).decode()


def decrypt(text):
    return json.loads(base64.b32decode(text))


def without_key(_):
    raise KeyError("no key")


@pytest.fixture(autouse=True)
def _serializers():
    serialization.register("cipher", encrypt, decrypt, "application/x-cipher", "utf-8")
    serialization.register("keyless", without_key, without_key, "application/x-keyless", "utf-8")
    yield
    serialization.unregister("cipher")
    serialization.unregister("keyless")


@pytest.fixture
def app(url, native_canvases):
    made = Celery("proj", broker=url, backend="rpc://", set_as_current=True)
    made.conf.update(
        broker_transport_options={"state": url},  # or rpc:// would refuse chords on Redis
        task_serializer="cipher",
        result_serializer="cipher",
        accept_content=["cipher"],
    )
    yield made
    made.close()


def assert_nothing_is_readable(app):
    records = engine_for(app).transport.find(JobFilter())
    assert records
    assert PRIVATE not in repr(records)


def test_an_error_is_hidden_in_the_store_and_whole_for_the_caller(app, t, work):
    result = t.fail.apply_async([PRIVATE], argsrepr="hidden")
    work()
    assert_nothing_is_readable(app)
    with pytest.raises(ValueError, match=PRIVATE) as raised:
        result.get(timeout=1)
    assert raised.value.args == ("deliberate", PRIVATE)
    assert PRIVATE in result.traceback


def test_the_cause_of_a_retry_is_hidden(app, work):
    @app.task(name="flaky", bind=True, max_retries=1)
    def flaky(self):
        raise self.retry(exc=ValueError(PRIVATE), countdown=0)

    flaky.delay()
    work()
    assert_nothing_is_readable(app)


def test_the_arguments_of_errbacks_are_hidden(app, t, work):
    errback = t.note.si(PRIVATE).set(argsrepr="hidden")
    failing = t.fail.s().on_error(errback)
    result = chord([t.add.s(1, 1), failing], t.total.s().on_error(errback)).delay()
    assert_nothing_is_readable(app)
    work()
    assert t.ran.count(("note", PRIVATE)) == 2
    assert_nothing_is_readable(app)
    assert isinstance(result.result, ChordError)


def test_only_a_serializer_that_hides_text_changes_a_failure():
    assert hiding_serializer(["json", "pickle", None, "not installed"]) is None
    assert hiding_serializer(["json", "application/x-cipher"]) == "cipher"
    assert hiding_serializer(["keyless"]) == "keyless"


def test_a_failure_stays_hidden_without_the_key():
    failure = Failure(
        type="builtins.ValueError", message=PRIVATE, traceback=PRIVATE, args=(PRIVATE,)
    )
    assert decode_failure(encode_failure(failure, "cipher"), ["cipher"]) == failure
    for hidden in (
        encode_failure(failure, "keyless"),
        decode_failure(encode_failure(failure, "cipher"), ["json"]),
    ):
        assert hidden.type == failure.type
        assert PRIVATE not in repr(hidden)
