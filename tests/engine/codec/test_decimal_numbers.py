"""A JSON number keeps its digits for a Decimal, and stays a float for anything else."""

import dataclasses
from contextlib import closing
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar

import msgspec
import pydantic
import pytest
from starlette.testclient import TestClient

from taskmq import App, Config, batch
from taskmq.cli.main import main
from taskmq.streams.decoding import payload_decoder
from taskmq.testing import worker_for
from taskmq.web import create_app

pytestmark = pytest.mark.unit

N = "1234567890.123456780"
EXACT, ROUNDED = Decimal(N), float(N)
T = TypeVar("T")


@dataclasses.dataclass
class Line:
    price: Decimal
    weight: float
    extra: Any = None
    parts: "list[Line]" = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class Box(Generic[T]):
    items: list[T]


class Row(TypedDict):
    price: Decimal


class Pair(NamedTuple):
    weight: float
    price: Decimal


class Charge(msgspec.Struct, rename="camel", tag=True):
    net_amount: Decimal


class Estimate(msgspec.Struct, rename="camel", tag=True):
    net_amount: float


class Compact(msgspec.Struct, array_like=True, tag=True):
    price: Decimal


class Invoice(pydantic.BaseModel, strict=True):
    kind: Literal["invoice"] = "invoice"
    total: Decimal = pydantic.Field(alias="sum")
    rate: float = 0.0
    extra: Any = None


class Quote(pydantic.BaseModel):
    kind: Literal["quote"]
    sum: float


@dataclasses.dataclass
class Order:
    invoice: Invoice


CASES = [
    (Decimal, "N", EXACT),
    (Decimal, "19.90", Decimal("19.90")),
    (Decimal, "1e400", Decimal("1e400")),
    (Decimal | None, "N", EXACT),
    (Annotated[Decimal, "EUR"], "N", EXACT),
    (list[Decimal | None], "[N, null, 1, 0.5]", [EXACT, None, Decimal(1), Decimal("0.5")]),
    (dict[str, list[Decimal]], '{"a": [N]}', {"a": [EXACT]}),
    (tuple[float, Decimal], "[N, N]", (ROUNDED, EXACT)),
    (Row, '{"price": N}', {"price": EXACT}),
    (Pair, "[N, N]", Pair(ROUNDED, EXACT)),
    (Box[Decimal], '{"items": [N]}', Box([EXACT])),
    (
        Line,
        '{"price": N, "weight": N, "extra": [N], "parts": [{"price": N, "weight": 1.0}]}',
        Line(EXACT, ROUNDED, [ROUNDED], [Line(EXACT, 1.0)]),
    ),
    (Charge | Estimate, '{"type": "Charge", "netAmount": N}', Charge(EXACT)),
    (Charge | Estimate, '{"type": "Estimate", "netAmount": N}', Estimate(ROUNDED)),
    (Compact, '["Compact", N]', Compact(EXACT)),
    (Invoice, '{"sum": N, "rate": N, "extra": N}', Invoice(sum=EXACT, rate=ROUNDED, extra=ROUNDED)),
    (Invoice | Quote, '{"kind": "invoice", "sum": N}', Invoice(sum=EXACT)),
    (Order, '{"invoice": {"sum": N}}', Order(Invoice(sum=EXACT))),
    (Decimal | float, "N", ROUNDED),
    (float, "N", ROUNDED),
    (dict, '{"a": N}', {"a": ROUNDED}),
]


def post(app, action, body):
    web = create_app(app, allow_submit=True)
    with TestClient(web, "http://localhost", client=("127.0.0.1", 1)) as client:
        headers = {"content-type": "application/json"}
        response = client.post(f"/api/{action}", content=body.replace("N", N), headers=headers)
    assert response.status_code == 200, response.text


def run(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


@pytest.fixture
def app():
    with closing(App(Config(transport="memory://"))) as made:
        yield made


@pytest.mark.parametrize(("hint", "text", "expected"), CASES)
def test_a_worker_reads_a_stored_number_by_its_annotation(app, hint, text, expected):
    got = []

    def book(value, other):
        got.append((value, other, type(other)))

    book.__annotations__ = {"value": hint}
    app.task(book, name="book")
    app.call("book", msgspec.Raw(text.replace("N", N)), other=msgspec.Raw(N)).submit()
    run(app)
    assert repr(got) == repr([(expected, ROUNDED, float)])


def test_a_batch_keeps_the_digits(app):
    got = []

    @app.task(name="book")
    @batch(size=2, wait=0.01)
    def book(amounts: list[Decimal]):
        got.extend(amounts)

    for text in (N, "19.90"):
        post(app, "jobs/submit", f'{{"task": "book", "args": [{text}]}}')
    run(app)
    assert list(map(str, got)) == [N, "19.90"]


@pytest.mark.parametrize("serializer", ["msgspec", "json", "typed"])
@pytest.mark.parametrize("way", ["http", "http text", "command"])
def test_a_submit_keeps_the_digits(serializer, way):
    got = []
    with closing(App(Config(transport="memory://", serializer=serializer))) as app:

        @app.task(name="book")
        def book(amount: Decimal, rate: float, note):
            got.append((amount, rate, note))

        if way == "command":
            command = ["call", "book", "--args", f"[{N}, {N}, {N}]", "--app", "site"]
            assert main(command, app=app) == 0
        else:
            args = "[N, N, N]" if way == "http" else '"[N, N, N]"'
            post(app, "jobs/submit", f'{{"task": "book", "args": {args}}}')
        run(app)
    assert repr(got) == repr([(EXACT, ROUNDED, ROUNDED)])


def test_a_dashboard_without_the_task_keeps_the_digits_in_each_action(tmp_path):
    config, got = Config(transport=f"sqlite:///{tmp_path}/jobs.db"), []
    with closing(App(config)) as app, closing(App(config)) as bare:

        @app.task(name="book")
        def book(amount: Decimal, password: float = 0.0, note=""):
            got.append((str(amount), password))
            raise ValueError("declined")

        job = app.call("book", amount=msgspec.Raw(N), password=msgspec.Raw("7654.320")).submit()
        run(app)
        web = create_app(bare, allow_submit=True)
        with TestClient(web, "http://localhost", client=("127.0.0.1", 1)) as client:
            page = client.get(f"/api/jobs/{job.id}")
            shown = page.json()["job"]["kwargs"]["text"]
            assert (N in shown, "7654" in page.text) == (True, False)
            for action, body in [
                ("dead-letters/edit", {"id": job.id, "kwargs": shown[:-1] + ', "note": "x"}'}),
                ("jobs/run-again", {"ids": [job.id]}),
                ("jobs/submit", {"task": "book", "args": f"[{N}, 7654.320]"}),
            ]:
                assert client.post(f"/api/{action}", json=body).json()["count"] == 1
                run(app)
    assert got == [(N, 7654.32)] * 4


@pytest.mark.parametrize(("hint", "text", "expected"), [CASES[0], CASES[11], CASES[15]])
def test_a_stream_entry_keeps_the_digits(app, hint, text, expected):
    decode = payload_decoder(hint, "data", app.codecs.adapters)
    assert repr(decode({"fields": {"data": text.replace("N", N)}})) == repr(expected)
