"""RQ: results, scheduled jobs, and the workers' channels."""

from datetime import timedelta

from ledger import URL, check, rounds, say
from redis import Redis
from rq import Queue, Worker

ECHO = "with_rq.echo"


def echo(name):
    say("did", name)
    return name


def result_of(job):
    while not (result := job.latest_result(timeout=1)):
        pass
    return result.return_value


def produce():
    redis = Redis.from_url(URL)
    queue = Queue(connection=redis)
    for number in rounds():
        plain, later = f"plain {number}", f"scheduled {number}"
        say("expect", plain)
        say("expect", later)
        queue.enqueue_in(timedelta(seconds=1), ECHO, later)
        check(result_of(queue.enqueue(ECHO, plain)), plain)
    check(queue.failed_job_registry.count, 0)
    channels = [worker.pubsub_channel_name for worker in Worker.all(redis)]
    check([count for _, count in redis.pubsub_numsub(*channels)], [1, 1])


if __name__ == "__main__":
    produce()
