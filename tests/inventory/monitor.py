"""A monitor in a deployment's client process: it notes every event that it receives."""

from tests.waiting import wait_for

CAPTURE = """
import threading

def capture(listening):
    with app.connection_for_read() as connection:
        receiver = app.events.Receiver(connection, handlers={"*": lambda e: note("event", e)})
        receiver.on_iteration = listening.set
        receiver.capture(wakeup=False)

listening = threading.Event()
threading.Thread(target=capture, args=(listening,), daemon=True).start()
listening.wait(60)
"""


class Monitor:
    def __init__(self, site):
        self.site = site
        assert site.client(CAPTURE)

    def seen(self, kind, **fields):
        wanted = {"type": kind, **fields}.items()
        return [event for event in self.site.notes("event") if wanted <= event.items()]

    def wait_for(self, kind, **fields):
        """The first event of this type with these fields."""
        return wait_for(lambda: self.seen(kind, **fields), f"{kind} with {fields}")[0]
