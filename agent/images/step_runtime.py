"""Wraps the OCI runtime when buildah creates the container of a `RUN` step: `step_runtime.py CONFINEMENT WORD...`.

buildah writes its own container configuration. This script replaces parts of it with the restrictions of tasks and
then executes the real runtime. `steps` wrote the restrictions to the file CONFINEMENT.

It also rejects mounts from outside the build. Up to version 1.35, buildah lets `RUN --mount=type=bind,source=LINK` and
`id=../..` reach any directory of the host.

This script runs for each step, without our packages, so it imports only the standard library.
"""

# ruff: noqa: PTH118, PTH123 – pathlib takes longer to import than all the rest
import json
import os
import sys
from typing import Any

Origin = tuple[str, str]  # (file system as major:minor, path inside it)


def mount_table(mountinfo: str) -> list[tuple[str, Origin]]:
    """Returns (mount point, origin) of all mounts, oldest first. `mountinfo` is the text of /proc/self/mountinfo."""
    found = []
    for line in mountinfo.splitlines():
        _, _, device, root, point, *_ = line.split(" ")
        found.append((_unescaped(point), (device, _unescaped(root))))
    return found


def _unescaped(text: str) -> str:
    for code in ("\\040", "\\011", "\\012", "\\134"):
        text = text.replace(code, chr(int(code[1:], 8)))
    return text


def is_below(path: str, directory: str) -> bool:
    return path == directory or path.startswith(directory.rstrip("/") + "/")


def origin(path: str, mounts: list[tuple[str, Origin]]) -> Origin:
    """Returns the file system of a path and the path inside it. All bind mounts of a file have the same origin.

    `path` must not contain links.
    """
    point, (device, root) = max(
        ((point, where) for point, where in mounts if is_below(path, point)), key=lambda mount: len(mount[0])
    )
    return device, os.path.normpath(os.path.join(root, os.path.relpath(path, point)))


def foreign_mounts(configuration: dict[str, Any], mountinfo: str, places: list[str], layers: str) -> list[str]:
    """Returns the targets of mounts from outside the build.

    Allowed sources are the directories in `places` and the build's containers, which are mounted below `layers`.
    """
    mounts = mount_table(mountinfo)
    # The last mount on a mount point hides the earlier ones.
    visible = list(dict(mounts).items())
    allowed = [origin(os.path.realpath(place), visible) for place in places]
    allowed += [where for point, where in mounts if is_below(point, layers) and point.endswith("/merged")]
    found = []
    for mount in configuration["mounts"]:
        if mount["type"] == "bind" or {"bind", "rbind"} & set(mount.get("options") or ()):
            device, path = origin(os.path.realpath(mount["source"]), visible)
            if not any(device == other and is_below(path, root) for other, root in allowed):
                found.append(mount["destination"])
    return found


def confined(configuration: dict[str, Any], confinement: dict[str, Any]) -> dict[str, Any]:
    """Combines buildah's files, command and user with the namespaces, limits and filters of a task."""
    ours = {mount["destination"]: mount for mount in confinement["mounts"]}
    return {
        **configuration,
        "process": {**configuration["process"], **confinement["process"]},
        "linux": confinement["linux"],
        "mounts": [ours.get(mount["destination"], mount) for mount in configuration["mounts"]],
    }


def main() -> None:
    _, file, *words = sys.argv
    with open(file) as stream:
        confinement = json.load(stream)
    path = os.path.join(words[words.index("--bundle") + 1], "config.json")
    with open(path) as stream:
        configuration = json.load(stream)
    with open("/proc/self/mountinfo") as stream:
        places = [*confinement["places"], os.environ["TMPDIR"]]
        foreign = foreign_mounts(configuration, stream.read(), places, confinement["layers"])
    if foreign:
        sys.exit(f"the mount at {', '.join(foreign)} leads out of the build; mount only what the build contains")
    with open(path, "w") as stream:
        json.dump(confined(configuration, confinement), stream)
    runtime = confinement["runtime"]
    os.execv(runtime[0], [*runtime, *words])


if __name__ == "__main__":
    main()
