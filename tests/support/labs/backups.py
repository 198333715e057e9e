"""The password of a lab's backups, and a shell in the service `db` whose volume they save."""

from tests.support.lab import TestLab

PASSWORD = "RESTIC_PASSWORD=open sesame\n"


def inside(lab: TestLab, line: str) -> str:
    (task,) = lab.wait_running("db", 1, timeout=90)
    return lab.inside(task.id, "sh", "-c", line).strip()
