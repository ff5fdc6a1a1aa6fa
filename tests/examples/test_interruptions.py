"""An interrupted flow of the example shop leaves the same rows as one that ran straight through.

Each fault point gets an order or a mailing of its own. For a deploy or a kill, all these jobs wait
at their points, so that one restart of the worker interrupts them all.
"""

from contextlib import contextmanager

import httpx
import pytest
from tests.examples import rows
from tests.examples.running_shop import QUANTITY, STOCK, FaultyShop
from tests.examples.variants import VARIANTS

pytestmark = pytest.mark.faults

IN_CI = ["celery-threads-sentry"]

TRANSACTIONAL = ["before", "written", "committing", "committed", "after"]
NOT_TRANSACTIONAL = ["before", "called", "after"]
WAIT = ["before", "suspending", "after"]
FLOWS = {
    "order": {
        "reserve": TRANSACTIONAL,
        "charge": NOT_TRANSACTIONAL,
        "invoice": TRANSACTIONAL,
        "revenue": NOT_TRANSACTIONAL,
        "delay": ["before", "after"],  # a slow worker finds that the sleep has already ended
        "packed": WAIT,
        "label": WAIT,
        "print": TRANSACTIONAL,
        "ship": TRANSACTIONAL,
    },
    "sold out": {"reserve": ["before", "after"]},
    "mailing": {"deliver": TRANSACTIONAL},
}
SLOTS = sum(len(moments) for flow in FLOWS.values() for moments in flow.values()) + 2
"""One for each point, and two for the jobs that do not wait at any."""


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(name, marks=() if name in IN_CI else pytest.mark.extended) for name in VARIANTS
    ],
)
def variant(request):
    return VARIANTS[request.param]


@pytest.fixture(scope="module")
def shop(variant, new_database, tmp_path_factory):
    with FaultyShop(variant, tmp_path_factory.mktemp("shop"), new_database()) as shop:
        shop.open()
        shop.start_worker(SLOTS)
        yield shop


@pytest.fixture(scope="module")
def straight(shop):
    """The rows of each flow without a fault."""
    started = {(flow, None): start(shop, flow) for flow in FLOWS}
    shop.finish_jobs()
    return {flow: found for (flow, _), found in rows_of(shop, started).items()}


@pytest.fixture(autouse=True)
def _no_faults_left_for_the_next_test(shop):
    yield
    for name in shop.pending_faults():
        (shop.folder / "faults" / name).unlink()


def start(shop, flow):
    if flow == "mailing":
        return shop.start_mailing()
    return shop.place_order(shop.add_product(stock=STOCK if flow == "order" else QUANTITY - 1))


def start_with_faults(shop, fault):
    """Start each flow once for each of its points. A mailing fails at its third recipient."""
    started = {}
    for flow, operations in FLOWS.items():
        for operation, moments in operations.items():
            if operation == "revenue" and shop.variant.example == "fastapi":
                continue  # there it is part of the step "invoice"
            for point in (f"{operation}:{moment}" for moment in moments):
                table, visit = ("shop_mailing", 3) if flow == "mailing" else ("shop_order", 1)
                shop.plan_fault(fault, point, shop.next_id(table), visit)
                started[flow, point] = start(shop, flow)
    return started


def rows_of(shop, started):
    orders, products = rows.orders(shop), dict(shop.query("SELECT id, product_id FROM shop_order"))
    return {
        (flow, point): rows.mailing(shop, row_id)
        if flow == "mailing"
        else orders[row_id] | rows.product(shop, products[row_id])
        for (flow, point), row_id in started.items()
    }


def finish_and_compare(shop, started, straight):
    shop.finish_jobs()
    assert shop.pending_faults() == []
    found = rows_of(shop, started)
    wrong = [f"{case}: {each}" for case, each in found.items() if each != straight[case[0]]]
    assert not wrong, "\n".join(wrong)


def test_a_straight_run_leaves_the_expected_rows(shop, straight):
    assert straight == {
        "order": rows.SHIPPED | rows.PRODUCT_AFTER_ONE_ORDER,
        "sold out": rows.SOLD_OUT | {"stock": QUANTITY - 1, "revenue": 0},
        "mailing": rows.SENT,
    }
    if shop.variables["USE_SENTRY"] == "1":
        shop.wait_until((shop.folder / "sentry-reported").exists, "a report to Sentry")


def retry_at_each_point(shop):
    return start_with_faults(shop, "retry")


def deploy_at_each_point(shop):
    started = start_with_faults(shop, "deploy")
    shop.wait_at_all_points()
    shop.stop_worker()
    shop.start_worker(SLOTS)
    return started


def kill_at_each_point(shop):
    """SIGKILL ends the process that runs the job: a child process, or else the whole worker."""
    if shop.variant.pool in ("processes", "prefork"):
        started = start_with_faults(shop, "child_kill")
    else:
        started = start_with_faults(shop, "kill")
        shop.wait_at_all_points()
        shop.kill_worker()
        shop.start_worker(SLOTS)
    return started


@pytest.mark.pairs("variant", "interrupt")
@pytest.mark.parametrize(
    "interrupt", [retry_at_each_point, deploy_at_each_point, kill_at_each_point]
)
def test_an_interrupted_flow_leaves_the_rows_of_a_straight_run(shop, straight, interrupt):
    finish_and_compare(shop, interrupt(shop), straight)


@contextmanager
def refused_commits(shop):
    """Make PostgreSQL fail the COMMIT of each request that submits a job or a signal."""
    shop.db.execute(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql"
        " AS $$ BEGIN RAISE 'the commit is refused'; END $$"
    )
    for table in ("shop_order", "shop_parcel", "shop_mailing"):
        shop.db.execute(
            f"CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON {table}"
            " INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION refuse()"
        )
    try:
        yield
    finally:
        shop.db.execute("DROP FUNCTION refuse CASCADE")


def test_a_request_that_is_rolled_back_leaves_no_job_and_no_signal(shop, straight):
    """A job without its row would fail, and so would the label of a parcel without its row."""
    product = shop.add_product()
    order = shop.place_order(product)
    with refused_commits(shop):
        for request in (
            lambda: shop.place_order(product),
            lambda: shop.pack(order),
            shop.start_mailing,
        ):
            with pytest.raises(httpx.HTTPStatusError, match="500"):
                request()
    finish_and_compare(shop, {("order", None): order}, straight)
