"""What a task of the service `postgres` does besides running Patroni: start, hand-over, catch-up, archive, restores.

A restore recovers into a new directory of the first member, and then records its id in etcd. A member that starts and
finds a new id sets its data aside. The first member continues with the recovered directory, and the others clone it.
So a restore that fails changes nothing.

A clone of the stack has one member. It starts from the files of any member, or from the archive, and archives nothing.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import yaml

VOLUME = Path("/var/lib/postgresql")
DATA = VOLUME / "data"
LAST_RESTORE = VOLUME / "last-restore"  # its id, which is its time in seconds
ETCD = "http://postgres-etcd:2379/v2/keys"
PATRONI = "http://127.0.0.1:8008"
TASK_LOG = Path("/proc/1/fd/1")
BACKUP_PERIOD = 24 * 3600
SETTINGS = Path("/etc/postgres-ha/patroni.yaml")
IS_CLONE = os.environ.get("CLONE") == "true"
DISK_TIMEOUT = 20  # seconds
CATCH_UP_TIMEOUT = 10


def etcd(method, path, **fields):
    """The node that etcd returns, or {} if the key does not exist."""
    try:
        with urlopen(Request(f"{ETCD}/{path}", urlencode(fields).encode(), method=method), timeout=5) as response:
            return json.load(response)["node"]
    except HTTPError as error:
        if error.code == 404:
            return {}
        raise


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def start():
    while True:
        try:
            restore_id = int(etcd("GET", "restore?quorum=true").get("value", 0))
            break
        except OSError as error:
            sys.stderr.write(f"Waiting for etcd: {error}\n")
            time.sleep(2)
    last_restore = int(LAST_RESTORE.read_text()) if LAST_RESTORE.exists() else 0
    if restore_id > last_restore:
        aside, recovered = VOLUME / f"before-restore-{restore_id}", VOLUME / f"recovered-{restore_id}"
        if not aside.exists():
            DATA.mkdir(exist_ok=True)
            DATA.rename(aside)
        if recovered.exists():
            recovered.rename(DATA)
        for unused in VOLUME.glob("recovered-*"):  # of restores that were interrupted or repeated
            shutil.rmtree(unused)
        LAST_RESTORE.write_text(str(restore_id))
        os.sync()
    patroni = os.getpid()
    if IS_CLONE:
        # Before a crash recovery, Patroni would send these parts of the log to the original's archive.
        for mark in DATA.glob("pg_wal/archive_status/*.ready"):
            mark.unlink()
    elif os.fork() == 0:
        watch_disk(patroni)
    os.execvp("patroni", ["patroni", settings_of_clone() if IS_CLONE else SETTINGS])


def settings_of_clone():
    """Returns a file with which Patroni needs neither a standby nor the archive."""
    alone = {"synchronous_mode": False, "synchronous_mode_strict": False}
    inherited = DATA / "patroni.dynamic.json"  # Patroni fills an empty etcd from it
    if inherited.exists():
        inherited.write_text(json.dumps(json.loads(inherited.read_text()) | alone))
    settings = yaml.safe_load(SETTINGS.read_text())
    settings["bootstrap"]["dcs"] |= alone
    settings["postgresql"]["parameters"]["archive_mode"] = "off"
    file = Path("/tmp/patroni.yaml")
    file.write_text(yaml.safe_dump(settings))
    return file


def write_to_disk():
    with (VOLUME / "disk-check").open("wb", buffering=0) as file:
        file.write(b"\n")
        os.fsync(file.fileno())


def watch_disk(patroni):
    """Kills Patroni if a write hangs, because it would keep a primary that commits nothing. It never returns.

    PostgreSQL itself notices writes that fail. Seconds are counted, so that a pause of the container is no timeout."""
    writer = ThreadPoolExecutor(1)
    while True:
        write = writer.submit(write_to_disk)
        for _ in range(DISK_TIMEOUT):
            time.sleep(1)
            if write.done():
                break
        else:
            threading.Timer(1, os.kill, (patroni, signal.SIGKILL)).start()  # the log may hang too
            sys.exit(f"The disk has not finished a write in {DISK_TIMEOUT} seconds, so this server stops")


def is_primary():
    try:
        urlopen(f"{PATRONI}/primary", timeout=20).close()
    except OSError:
        return False
    return True


def has_standby():
    with urlopen(f"{PATRONI}/cluster", timeout=20) as response:
        members = json.load(response)["members"]
    return any(member["role"] != "leader" and member["state"] in ("running", "streaming") for member in members)


def hand_over():
    """Retries, because the synchronous standby may just be changing. The hook's timeout ends the loop."""
    if not is_primary():
        return
    request = json.dumps({"leader": os.environ["PATRONI_NAME"]}).encode()
    while is_primary():
        try:
            if not has_standby():  # the whole service stops
                os.kill(1, signal.SIGTERM)  # or the swarm would wait until all clients have disconnected
                return
            output("psql", "-c", "CHECKPOINT")  # shortens the shutdown, during which nobody can write
            urlopen(f"{PATRONI}/switchover", request, timeout=30).close()
        except OSError:
            time.sleep(1)
    TASK_LOG.write_text("Handed the primary over\n")


def catch_up():
    """Delays a promotion while the old primary still sends its log. It must not fail, or Patroni would not promote.

    Patroni 3.0 hands over before the last record has arrived. Each server that has it would need a rewind, and commits
    would wait for that."""
    ask = ["psql", "-Atc", "SELECT last_msg_receipt_time > now() - interval '2s' FROM pg_stat_wal_receiver"]
    deadline = time.monotonic() + CATCH_UP_TIMEOUT
    while time.monotonic() < deadline and subprocess.run(ask, capture_output=True, check=False).stdout == b"t\n":
        time.sleep(0.1)


def archive():
    """Checks the archive. Each new primary gets a backup, because the old one may not have archived all of its log."""
    subprocess.run(["pgbackrest", "stanza-create"], check=True)
    subprocess.run(["pgbackrest", "check"], check=True)
    (stanza,) = json.loads(output("pgbackrest", "info", "--output=json"))
    backups = stanza["backup"]  # the oldest first
    last_full = max((backup["timestamp"]["start"] for backup in backups if backup["type"] == "full"), default=0)
    timeline = output("psql", "-Atc", "SELECT pg_walfile_name(pg_current_wal_lsn())")[:8]
    backup = ["pgbackrest", "backup", "--start-fast", "--process-max=1"]  # more would take the database's CPUs
    if last_full < time.time() - BACKUP_PERIOD:
        subprocess.run([*backup, "--type=full"], check=True)
    elif not backups[-1]["archive"]["stop"].startswith(timeline):
        subprocess.run([*backup, "--type=incr"], check=True)


def timeline_of(moment):
    """The newest timeline that contains this time. A restore to a time leaves the history after that time behind."""
    files = json.loads(output("pgbackrest", "repo-ls", "archive/db", "--recurse", "--filter=history$", "--output=json"))
    timeline = 1
    for name in sorted(name for name in files if name.endswith(".history")):
        if files[name]["time"] > moment.timestamp():
            reason = output("pgbackrest", "repo-get", f"archive/db/{name}").split("\t")[-1]
            if reason.startswith(("before", "after")):  # a failover has "no recovery target specified"
                break
        timeline = int(Path(name).stem, 16)
    return timeline


def target_options(target):
    if target == "latest":
        return []
    try:
        moment = datetime.fromisoformat(target)
    except ValueError:
        moment = None
    if moment is None or moment.tzinfo is None:
        sys.exit(f'"{target}" is no time with a zone; write it like "2026-12-23 09:30:00+00", or say "latest"')
    return [
        "--type=time",
        f"--target={moment:%Y-%m-%d %H:%M:%S.%f%z}",
        f"--target-timeline={timeline_of(moment)}",
        "--target-action=promote",
    ]


def recover(directory, options):
    """Fills the directory from the archive, and replays the log up to the target."""
    subprocess.run(["pgbackrest", "restore", f"--pg1-path={directory}", *options], check=True)
    # Without an archive command the new timeline stays here, until this is the primary.
    settings = ["listen_addresses=", "archive_command=", f"hba_file={directory}/pg_hba.conf"]
    with subprocess.Popen(["postgres", "-D", directory, *(f"--{setting}" for setting in settings)]) as server:
        ask = ["psql", "-Atc", "SELECT pg_is_in_recovery()"]
        while subprocess.run(ask, capture_output=True, text=True, check=False).stdout != "f\n":
            if server.poll() is not None:
                raise subprocess.CalledProcessError(server.returncode, ["postgres", "recovery"])
            time.sleep(1)
        for name in ("restore_command", "recovery_target_time", "recovery_target_timeline", "recovery_target_action"):
            output("psql", "-c", f"ALTER SYSTEM RESET {name}")
        server.terminate()


def restore(target):
    members = etcd("GET", "service/db/members?quorum=true").get("nodes", [])
    if any(json.loads(member["value"])["state"] != "stopped" for member in members):
        sys.exit("The database still runs; stop it with `swarmctl service stop`, and try again in 20 seconds")
    options = target_options(target)
    restore_id = int(time.time())
    directory = VOLUME / f"recovered-{restore_id}"
    try:
        recover(directory, options)
    except subprocess.CalledProcessError:
        shutil.rmtree(directory, ignore_errors=True)
        sys.exit("Nothing was restored or changed. A time must lie between a backup and the last archived commit")
    system_id = re.search(r"system identifier: +(\d+)", output("pg_controldata", directory))[1]
    etcd("PUT", "restore", value=restore_id)
    etcd("PUT", "service/db/initialize", value=system_id)
    for key in ("leader", "members", "sync", "status", "history", "failover"):
        etcd("DELETE", f"service/db/{key}?recursive=true")
    sys.stdout.write("Restored. Continue with `swarmctl service start`\n")


def restore_clone():
    """Fills the empty volume of a clone. It only reads the archive."""
    if not IS_CLONE:
        sys.exit('restore-clone is only for clones of the stack; say "restore latest"')
    recover(DATA, ["--archive-mode=off"])


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["start"]:
                start()
            case ["hand-over"]:
                hand_over()
            case ["catch-up"]:
                catch_up()
            case ["archive"]:
                archive()
            case ["restore", target]:
                restore(target)
            case ["restore-clone"]:
                restore_clone()
            case _:
                sys.exit('Usage: restore "2026-12-23 09:30:00+00", or restore latest')
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"{sys.argv[1]} failed: {error}")
