"""Stand-ins for the client libraries of Service Bus, Pub/Sub and Storage Queues.

A project imports this module before kombu's transport. Its processes share the file `cloud`.
While a file `deny` exists, our dead-letter queue cannot be created; while `down` exists, every
call fails.
"""

import fcntl
import pickle
import sys
import threading
import time
import uuid
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import datetime, timezone
from pathlib import Path
from types import ModuleType, SimpleNamespace


class Library(ModuleType):
    """Any name that was not given is an exception class of its own."""

    __path__ = ()

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        setattr(self, name, type(name, (Exception,), {}))
        return getattr(self, name)


def provide(name, **members):
    parent, _, child = name.rpartition(".")
    if not isinstance(sys.modules.get(name), Library):
        sys.modules[name] = Library(name)
    if parent:
        setattr(provide(parent), child, sys.modules[name])
    vars(sys.modules[name]).update(members)
    return sys.modules[name]


@contextmanager
def queues():
    if Path("down").exists():
        raise RuntimeError("the service is unavailable")
    stored, draft = Path("cloud"), Path("cloud.new")  # a worker may be killed while it writes
    with Path("cloud.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        state = pickle.loads(stored.read_bytes()) if stored.exists() else {}  # noqa: S301  # ours
        yield state
        draft.write_bytes(pickle.dumps(state))
        draft.replace(stored)


def create(name, lock, route=None):
    if "dead" in name and Path("deny").exists():
        raise RuntimeError(f"not authorized to create {name}")
    with queues() as state:
        state.setdefault(name, SimpleNamespace(lock=lock, route=route, rows=[]))


def append(name, body):
    row = SimpleNamespace(id=uuid.uuid4().hex, body=body, sent=time.time(), until=0, count=0)
    with queues() as state:
        state[name].rows.append(row)


def lock_some(name, limit, wait):
    deadline = time.monotonic() + wait
    while True:
        with queues() as state:
            rows = [row for row in state[name].rows if row.until <= time.time()][:limit]
            for row in rows:
                row.until, row.count = time.time() + state[name].lock, row.count + 1
        if rows or time.monotonic() >= deadline:
            return rows
        time.sleep(0.03)


def settle(name, token, seconds):
    """Delete (None), renew (...) or hide a message. Does nothing once its lock is lost."""
    with queues() as state:
        queue = state[name]
        for row in queue.rows:
            if (row.id, row.count) == token and row.until > time.time():
                row.until = time.time() + (queue.lock if seconds is ... else seconds or 0)
                if seconds is None:
                    queue.rows.remove(row)


def moment(seconds):
    return datetime.fromtimestamp(seconds, timezone.utc)


class Bus:
    """Client, administration client, sender and receiver in one."""

    def __init__(self, name=None):
        self.name, self.in_use = name, threading.Lock()

    @classmethod
    def from_connection_string(cls, text, **options):
        return cls()

    def get_queue_sender(self, queue_name, **options):
        return Bus(queue_name)

    get_queue_receiver = get_queue_sender

    def create_queue(self, queue_name, lock_duration):
        create(queue_name, lock_duration)

    def get_queue_runtime_properties(self, name):
        with queues() as state:
            if name not in state:
                raise azure_errors.ResourceNotFoundError(name)
            return SimpleNamespace(total_message_count=len(state[name].rows))

    def send_messages(self, text):
        append(self.name, text.encode())

    def _alone(self, function, *arguments):
        assert self.in_use.acquire(blocking=False), "a receiver is not thread-safe"
        try:
            return function(self.name, *arguments)
        finally:
            self.in_use.release()

    def receive_messages(self, max_message_count, max_wait_time):
        return [
            SimpleNamespace(
                body=iter([row.body]),
                sequence_number=row.id,
                delivery_count=row.count - 1,
                locked_until_utc=moment(row.until),
                lock_token=(row.id, row.count),
            )
            for row in self._alone(lock_some, max_message_count, max_wait_time)
        ]

    def complete_message(self, message):
        self._alone(settle, message.lock_token, None)

    def abandon_message(self, message):
        self._alone(settle, message.lock_token, 0)

    def renew_message_lock(self, message):
        self._alone(settle, message.lock_token, ...)

    def close(self):
        pass


class Storage:
    """Service client and queue client in one."""

    def __init__(self, queue=None, **options):
        self.queue_name = getattr(queue, "name", queue)

    def list_queues(self):
        with queues():
            return []

    def create_queue(self, name):
        create(name, 30)
        return Storage(name)

    def get_queue_client(self, queue):
        return Storage(queue)

    def get_queue_properties(self):
        count = Bus().get_queue_runtime_properties(self.queue_name).total_message_count
        return SimpleNamespace(name=self.queue_name, approximate_message_count=count)

    def send_message(self, text):
        append(self.queue_name, text)

    def receive_messages(self, messages_per_page, timeout):
        for row in lock_some(self.queue_name, messages_per_page, 0):
            yield SimpleNamespace(content=row.body, token=(row.id, row.count))

    def delete_message(self, message):
        settle(self.queue_name, message.token, None)


class PubSub:
    """Publisher and subscriber in one. No subscription has a dead-letter policy."""

    def topic_path(self, project, name):
        return name

    subscription_path = topic_path

    def get_topic(self, request):
        pass

    def delete_subscription(self, request):
        with queues() as state:
            state.pop(request["subscription"], None)

    def create_subscription(self, request):
        route = request["topic"], request.get("filter", '""').split('"')[1]
        create(request["name"], request["ack_deadline_seconds"], route)

    def publish(self, topic, data, retry, routing_key=""):
        with queues() as state:
            names = [name for name in state if state[name].route == (topic, routing_key)]
        for name in names:
            append(name, data)
        sent = Future()
        sent.set_result("id")
        return sent

    def pull(self, request, retry, timeout):
        received = [
            SimpleNamespace(
                ack_id=(row.id, row.count),
                delivery_attempt=0,
                message=SimpleNamespace(
                    data=row.body, message_id=row.id, publish_time=moment(row.sent)
                ),
            )
            for row in lock_some(request["subscription"], request["max_messages"], timeout)
        ]
        return SimpleNamespace(received_messages=received)

    def modify_ack_deadline(self, request):
        for token in request["ack_ids"]:
            settle(request["subscription"], token, request.get("ack_deadline_seconds"))

    def acknowledge(self, request, retry):
        self.modify_ack_deadline(request)


modes = {name: SimpleNamespace(name=name) for name in ("PEEK_LOCK", "RECEIVE_AND_DELETE")}
azure_errors = provide("azure.core.exceptions")
provide("azure.servicebus.exceptions")
provide("azure.servicebus.management", ServiceBusAdministrationClient=Bus)
provide("azure.servicebus", ServiceBusClient=Bus, ServiceBusMessage=str)
provide("azure.servicebus", ServiceBusReceiveMode=SimpleNamespace(**modes))
provide("azure.storage.queue", QueueServiceClient=Storage)
provide("isodate", Duration=dict, duration_isoformat=lambda duration: duration["seconds"])
provide("google.api_core.exceptions")
provide("google.api_core.retry", Retry=dict)
provide("google.cloud.monitoring_v3")
provide("google.cloud.pubsub_v1", PublisherClient=PubSub, SubscriberClient=PubSub)
for part in ("exceptions", "publisher.exceptions", "subscriber.exceptions", "types"):
    provide(f"google.cloud.pubsub_v1.{part}")
provide("google.protobuf.field_mask_pb2")
provide("google.pubsub_v1.gapic_version", __version__="stand-in")
