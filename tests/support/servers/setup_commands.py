"""Runs `swarmctl` on a site's laptop, with or without a terminal, and checks that a refusal changed nothing."""

import json
import shlex

from tests.support.servers import Host

PASSWORD = "it's $ecret"
# Runs a command on a terminal. The first argument lists texts to wait for, and what to type then.
TYPIST = """
import json, os, pty, sys
script, seen = json.loads(sys.argv[1]), ""
pid, terminal = pty.fork()
if not pid:
    os.execvp(sys.argv[2], sys.argv[2:])
try:
    while data := os.read(terminal, 4096).decode(errors="replace"):
        print(data.replace("\\r", ""), end="")
        seen += data
        if script and script[0][0] in seen:
            seen = ""
            os.write(terminal, script.pop(0)[1].encode())
except OSError:
    pass
print("exit", os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""


def on_terminal(laptop: Host, words: list[str], *script: tuple[str, str]) -> str:
    command = ["python3", "-c", TYPIST, json.dumps(script), "swarmctl", *words]
    shown = laptop.run(shlex.join(command), timeout=500).stdout
    print(shown)
    return shown


def refusal(laptop: Host, *words: str) -> str:
    done = laptop.run(shlex.join(["setsid", "--wait", "swarmctl", *words]), check=False)
    assert done.returncode not in (0, 1), done
    return done.stderr


def is_untouched(host: Host) -> bool:
    return not host.run("ls -d /usr/lib/swarmctl /var/lib/swarm /var/tmp/swarmctl.*", check=False).stdout
