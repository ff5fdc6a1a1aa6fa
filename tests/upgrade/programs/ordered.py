"""A worker or an operator that does not know ``ordered``: python ordered.py run|bury URL"""

import sys
from contextlib import closing

from taskmq.envelope import load
from taskmq.plugins import open_transport
from taskmq.records import Failure, JobFilter
from taskmq.transport import Ack, Reservation, RetryLater

action, url = sys.argv[1:]
failure = Failure(type="OSError", message="")
wanted = Reservation(queues={"q": 1}, worker="old", lease=60.0, limit=9)

with closing(open_transport(url)) as store:
    store.find(JobFilter())
    store.maintain()
    if action == "bury":
        store.bury([job.id for job in store.find(JobFilter(dead=True))])
    while action != "bury" and (deliveries := store.reserve(wanted)):
        (only,) = deliveries
        if only.attempt == 1:
            store.settle([RetryLater(only, 0.0, failure)])
        else:
            store.settle([Ack(only)])
            print(load(only.envelope).id)
