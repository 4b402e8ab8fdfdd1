"""RQ for benches/run outages. This is the worker's configuration, too."""

from datetime import timedelta

import orders
from redis import Sentinel
from rq import Queue

SENTINEL = {"INSTANCES": orders.SENTINELS, "MASTER_NAME": "mymaster"}

if __name__ == "__main__":
    queue = Queue(connection=Sentinel(orders.SENTINELS).master_for("mymaster"))
    orders.obey(
        plain=lambda job: queue.enqueue(orders.perform, job),
        bulk=lambda *jobs: queue.enqueue_many(
            [Queue.prepare_data(orders.perform, [job]) for job in jobs]
        ),
        scheduled=lambda job: queue.enqueue_in(timedelta(seconds=2), orders.perform, job),
    )
