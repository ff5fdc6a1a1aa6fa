"""The types and sizes of arguments and results."""

from tests.last_step.situation import Named, observed

VALUES = """
    import collections
    import dataclasses
    import decimal
    import enum
    import pathlib
    import uuid

    class Colour(str, enum.Enum):
        RED = "red"

    class Level(enum.Enum):
        HIGH = 2

    @dataclasses.dataclass
    class Point:
        x: int

    class Money:
        def __json__(self):
            return {"cents": 5}

    VALUES = {
        "tuple": (1, (2, 3)),
        "named tuple": collections.namedtuple("Pair", "a b")(1, 2),
        "keys": {1: "a", None: "b", 2.5: "c", False: "d"},
        "large integer": 2**70,
        "floats": [1.0, 1e300, -0.0],
        "not finite": [float("nan"), float("inf")],
        "text": "\\u00e9\\x00\\U0001f600",
        "surrogate": "\\udc80",
        "bytes": [b"text", b"\\xff\\x00"],
        "naive datetime": datetime.datetime(2030, 1, 2, 3, 4, 5, 6),
        "aware datetime": datetime.datetime(2030, 1, 2, tzinfo=datetime.timezone.utc),
        "date and time": [datetime.date(2030, 1, 2), datetime.time(3, 4)],
        "decimal": decimal.Decimal("1.10"),
        "uuid": uuid.UUID(int=5),
        "text enum": Colour.RED,
        "ordered dict": collections.OrderedDict(b=1, a=2),
        "own json": Money(),
    }
    REFUSED = {
        "set": {1},
        "enum": Level.HIGH,
        "dataclass": Point(1),
        "timedelta": datetime.timedelta(seconds=1),
        "path": pathlib.PurePosixPath("/a"),
        "object": object(),
    }

    @app.task
    def describe(value):
        return ascii(value)

    @app.task
    def look_up(key):
        return {**VALUES, **REFUSED}[key]

    def as_argument(value):
        try:
            return outcome(describe.delay(value).id)
        except Exception:
            return "refused"

    def as_result(key):
        found = outcome(look_up.delay(key).id)  # a native job fails only for its reader
        return "FAILURE" if found.startswith("FAILURE") or "UnstorableResult" in found else found
"""

ACCEPTED = {
    "set": "[1]",
    "enum": "2",
    "dataclass": "{'x': 1}",
    "timedelta": "datetime.timedelta(seconds=1)",
}
"""The values that Celery refuses, as a native task gets them."""
LENIENT = "a set or dataclass as a value"

for name, table in {"": "VALUES", "_that_celery_refuses": "REFUSED"}.items():
    observed(
        f"argument_types{name}",
        f"""{VALUES}
    def observe():
        return {{key: as_argument(value) for key, value in {table}.items()}}
    """,
        named={key: Named(LENIENT, f"SUCCESS: {text!r}") for key, text in ACCEPTED.items()},
    )
    observed(
        f"result_types{name}",
        f"""{VALUES}
    def observe():
        return {{key: as_result(key) for key in {table}}}
    """,
        named={key: Named(LENIENT, f"SUCCESS: {text}") for key, text in ACCEPTED.items()},
    )

observed(
    "annotations_convert_nothing",
    """
    import uuid

    @app.task
    def number(value: int):
        return repr(value)

    @app.task
    def identifier(value: uuid.UUID, day: datetime.date = None):
        return repr([value, day])

    @app.task
    def pair() -> tuple[int, int]:
        return 1, 2

    @app.task
    def wrong() -> int:
        return "text"

    @app.task
    def ratio(value: float) -> float:
        return value

    def observe():
        return {
            "text for int": outcome(number.delay("5").id),
            "None for int": outcome(number.delay(None).id),
            "text for UUID": outcome(identifier.delay(str(uuid.UUID(int=5)), "2030-01-02").id),
            "tuple result": outcome(pair.delay().id),
            "wrong result": outcome(wrong.delay().id),
            "int for float": outcome(ratio.delay(1).id),
        }
    """,
)

observed(
    "arguments_named_like_options",
    """
    @app.task
    def send(queue=None, priority=None, timeout=None, key=None, eta=None, headers=None):
        return [queue, priority, timeout, key, eta, headers]

    def observe():
        values = {"queue": "q", "priority": 77, "timeout": -1, "key": "k", "eta": "x", "headers": 1}
        return {
            "delay": outcome(send.delay(**values).id),
            "apply_async": outcome(send.apply_async(kwargs=values).id),
        }
    """,
)

observed(
    "large_payloads",
    """
    @app.task
    def measure(text):
        return len(text)

    @app.task
    def produce(size):
        return "x" * size

    def observe():
        return {
            "argument": outcome(measure.delay("x" * 20_000_000).id),
            "result": len(produce.delay(20_000_000).get(timeout=30)),
            "in a chain": outcome(chain(produce.s(5_000_000), measure.s()).delay().id),
        }
    """,
)

observed(
    "very_large_payloads",
    """
    @app.task
    def measure(text):
        return len(text)

    @app.task
    def produce(size):
        return "x" * size

    def observe():
        return {
            "result": outcome(produce.delay(70_000_000).id, 60)[:12],
            "argument": outcome(measure.delay("x" * 70_000_000).id, 60),
        }
    """,
)
