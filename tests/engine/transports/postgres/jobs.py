"""Jobs and reservations that several tests share."""

from taskmq.jobs.envelope import Envelope, Sealed, seal
from taskmq.jobs.ids import new_id
from taskmq.transport import Ack, Reservation


def job(capacity=None, **fields):
    given = {"v": 1, "id": new_id(), "task": "demo.task", "queue": "q", **fields}
    made = seal(Envelope(**given), limit=1_000_000)
    return Sealed(made.envelope, made.data, capacity)


def ids_of(items):
    """The ids of sealed jobs, deliveries or answers."""
    return [each.envelope.id if isinstance(each, Sealed) else each.job_id for each in items]


def wanted(limit=100, queues=("q",)):
    return Reservation(queues=dict.fromkeys(queues, 1), worker="w", lease=60.0, limit=limit)


def drain(store, reservation=None, result=None):
    """Run all that can be reserved now. Returns the deliveries."""
    done = []
    held = store.reserve(reservation or wanted())
    while held:
        done += held
        acks = [Ack(each, result) for each in held]
        held = store.exchange(acks, reservation or wanted()).deliveries
    return done


def state_of(store, sealed):
    (record,) = store.get([sealed.envelope.id])
    return record and record.state.value
