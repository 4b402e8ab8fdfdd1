"""Celery for benches/run outages."""

import orders
from celery import Celery, group

urls = (f"sentinel://{host}:{port}" for host, port in orders.SENTINELS)
app = Celery("with_celery", broker=";".join(urls))
app.conf.broker_transport_options = {"master_name": "mymaster"}
perform = app.task(orders.perform)

if __name__ == "__main__":
    orders.obey(
        plain=perform.delay,
        bulk=lambda *jobs: group(perform.s(job) for job in jobs).delay(),
        scheduled=lambda job: perform.apply_async([job], countdown=2),
    )
