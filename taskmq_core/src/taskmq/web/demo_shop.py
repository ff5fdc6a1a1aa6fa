"""The sample app of ``taskmq web --demo``, and its traffic. Its failures are deliberate."""

from __future__ import annotations

import itertools
import logging
import math
import random
import threading
import time
from collections.abc import Callable

from taskmq import App, Config, Retry, current_task
from taskmq.schedule import cron, every
from taskmq.workflow import Workflow

__all__ = ["make_app", "send_traffic"]

logger = logging.getLogger("shop")


def send_receipt(order: int, to: str) -> str:
    logger.info("Sending the receipt for order %d to %s", order, to)
    time.sleep(random.uniform(0.05, 0.3))
    if "@" not in to:
        raise ValueError(f"{to!r} is not an email address")
    return f"receipt for order {order} sent"


def ask_for_review(order: int) -> str:
    return f"review of order {order} requested"


def charge_card(order: int, cents: int) -> int:
    logger.info("Charging %d cents for order %d", cents, order)
    time.sleep(random.uniform(0.1, 0.4))
    if random.random() < 0.15:
        raise TimeoutError("the payment gateway did not answer")
    return cents


def fetch_catalog() -> str:
    for done in range(1, 5):
        time.sleep(0.5)
        current_task().progress("DOWNLOADING", {"done": done, "total": 4})
    return "catalog"


def resize_image(catalog: str, number: int) -> int:
    time.sleep(random.uniform(0.1, 0.5))
    if random.random() < 0.02:
        raise OSError(f"image {number} is truncated")
    return number


def build_index(catalog: str) -> int:
    time.sleep(1)
    return len(catalog)


def publish(images: list[int], index: int) -> str:
    return f"{len(images)} images published"


def fulfil_order(order: int) -> str:
    """Waits for an ``approval`` signal: send it from the job's page."""
    job = current_task()
    job.step("reserve stock", lambda: {"order": order, "warehouse": "north"})
    job.run("report", job.app.tasks["shop.sales_report"].call())
    approval = job.wait_for("approval", timeout="3d")
    job.sleep("cool-off", "1h")
    return f"order {order} shipped, approval: {approval}"


def sales_report() -> str:
    return "report written"


def make_app(url: str) -> App:
    app = App(Config(transport=url, heartbeat_interval=2.0, result_ttl=600.0, job_logs=True))
    queues: tuple[tuple[str, int, list[Callable[..., object]]], ...] = (
        ("email", 1, [send_receipt, ask_for_review]),
        ("payments", 2, [charge_card]),
        ("media", 1, [fetch_catalog, resize_image, build_index, publish]),
        ("orders", 1, [fulfil_order]),
        ("default", 1, [sales_report]),
    )
    for queue, attempts, functions in queues:
        for function in functions:
            name, retry = f"shop.{function.__name__}", Retry(max_attempts=attempts)
            app.task(name=name, queue=queue, retry=retry)(function)
    app.schedule(
        every("shop.sales_report", seconds=30, name="live sales"),
        cron("shop.sales_report", "0 6 * * mon-fri", name="morning report"),
    )
    return app


def send_traffic(app: App, stopped: threading.Event) -> None:
    """Submit orders in waves, and a workflow every 20 seconds, until ``stopped`` is set."""
    app.tasks["shop.fulfil_order"].delay(999)
    orders = itertools.count(1000)
    for tick in itertools.count():
        if tick % 40 == 0:
            _import_catalog(app)
            app.tasks["shop.ask_for_review"].submit(next(orders), eta="15m")
        for order in itertools.islice(orders, round(7 + 5 * math.sin(tick / 10))):
            to = f"order-{order}" + ("" if random.random() < 0.02 else "@example.org")
            app.tasks["shop.charge_card"].delay(order, cents=random.randrange(500, 20_000))
            app.tasks["shop.send_receipt"].delay(order, to=to)
        if stopped.wait(0.5):
            return


def _import_catalog(app: App) -> None:
    flow = Workflow("import catalog")
    catalog = flow.add(app.tasks["shop.fetch_catalog"])
    images = [flow.add(app.tasks["shop.resize_image"], catalog, number) for number in range(24)]
    flow.add(app.tasks["shop.publish"], images, flow.add(app.tasks["shop.build_index"], catalog))
    flow.submit()
