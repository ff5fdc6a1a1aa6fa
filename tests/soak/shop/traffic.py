"""The shop's customers and its warehouse, over HTTP."""

import contextlib
import itertools
import time

import httpx
import psycopg

STOCKS = [1_000_000, 1_000_000, 1_000_000, 0]
"""Of each product. Orders for the last one are sold out."""
PACK_EVERY, MAILING_EVERY = 3, 15
RUSH_MAILINGS, RUSH_EMAILS = 3, [f"reader-{number}@example.com" for number in range(25)]


class Traffic:
    def __init__(self, shop):
        self.shop = shop
        self.stocks = {shop.add_product(stock): stock for stock in STOCKS}
        self.failed_requests = 0

    def run(self, stopped):
        """Place an order each second, until the event is set."""
        for second, product in enumerate(itertools.cycle(self.stocks)):
            began = time.monotonic()
            self._request(self.shop.place_order, product)
            if second % MAILING_EVERY == 0:
                self._request(self.shop.start_mailing)
            if second % PACK_EVERY == 0:
                self.pack_paid_orders()
            if stopped.wait(began + 1 - time.monotonic()):
                return

    def pack_paid_orders(self):
        """Go by the rows, because a request that failed may have committed."""
        with contextlib.suppress(psycopg.OperationalError):
            for (order,) in self.shop.query(
                "SELECT id FROM shop_order WHERE status = 'paid'"
                " AND NOT EXISTS (SELECT FROM shop_parcel WHERE order_id = shop_order.id)"
            ):
                self._request(self.shop.pack, order)

    def rush(self):
        """Give both workers jobs, so that the next fault interrupts some."""
        for _ in range(RUSH_MAILINGS):
            self._request(self.shop.post, "/mailings", text="Sale", emails=RUSH_EMAILS)

    def _request(self, send, *args, **kwargs):
        try:
            send(*args, **kwargs)
        except httpx.HTTPError:
            self.failed_requests += 1
