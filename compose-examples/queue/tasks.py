"""A long job, and a short one that the scheduler sends every ten seconds."""

import socket
import time

from celery import Celery
from celery.utils.log import get_task_logger

logger = get_task_logger(__name__)
app = Celery(broker="redis://redis")
app.conf.update(
    beat_schedule={"tick": {"task": "tasks.tick", "schedule": 10}},
    # A job stays in Redis until it has finished. If its worker dies, another one gets it after the visibility timeout.
    task_acks_late=True,
    worker_prefetch_multiplier=1,
    broker_connection_max_retries=None,
    broker_transport_options={
        "visibility_timeout": 15 * 60,  # longer than any job
        # A dead host closes no connections, so the client has to notice that Redis is gone.
        "socket_connect_timeout": 5,
        "socket_keepalive": True,
        "socket_keepalive_options": {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_USER_TIMEOUT: 10_000},
    },
)


@app.task
def report(seconds):
    logger.info("Started")
    time.sleep(seconds)
    logger.info("Finished")


@app.task
def tick():
    logger.info("Tick")
