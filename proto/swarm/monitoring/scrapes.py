"""The way from Prometheus over a manager and an agent to the metrics of a task: its paths and its limits."""

TASK_TARGETS, TASK_METRICS = "/sd/relayed-tasks", "/metrics/task"  # paths of the monitoring port
TASKS_JOB = "tasks"  # in Prometheus's settings
SCRAPE_INTERVAL = 15  # seconds between two scrapes, and between two entries of a history
MAX_SAMPLES = 50_000  # of one port of one task
MAX_PAGE_MIB = 16
MAX_COMPRESSED_MIB = 3  # fits into one message of gRPC
EXPORTER_TIMEOUT = 8.0  # seconds; the manager waits for 9, and Prometheus for 10
