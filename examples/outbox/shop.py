"""Save an order and its confirmation job in one transaction, with Redis as the store.

Start a worker with ``taskmq worker --app shop:app``, then run ``python shop.py``.
"""

import os
import sqlite3
from contextlib import closing

from taskmq import App, Config

REDIS_URL = os.environ.get("REDIS_URL", "redis://localhost")

app = App(Config(transport=REDIS_URL, outbox="sqlite:///shop.db"))


@app.task(name="shop.confirm")
def confirm(order: int) -> str:
    return f"order {order} is confirmed"


def main() -> None:
    with app, closing(sqlite3.connect("shop.db")) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS orders (id integer)")

        connection.execute("INSERT INTO orders VALUES (1)")
        abandoned = confirm.call(1).submit(connection=connection)
        connection.rollback()

        connection.execute("INSERT INTO orders VALUES (2)")
        placed = confirm.call(2).submit(connection=connection)
        connection.commit()

        print(placed.get(timeout=30))  # noqa: T201  # the output of the example
        print(f"the job of order 1 is {abandoned.state}")  # noqa: T201  # the output of the example


if __name__ == "__main__":
    main()
