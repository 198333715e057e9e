"""A plugin for a release's pytest, which saves the Compose files that its tests load. Most exist only in memory.

It appends one project a line to the file `RECORDED_LOADS`: the arguments, the variables, and the text of each file.
"""

import dataclasses
import json
import os
from pathlib import Path

from orchestrator.stacks.compose import loading

_load = loading.load


def _recording_load(files, workspace, *arguments, **options):
    texts = {}
    reader = dataclasses.fields(workspace)[2].name

    def read(path):
        text = getattr(workspace, reader)(path)
        if text is not None:
            texts[path if path == "-" else os.path.relpath(path, workspace.directory)] = text
        return text

    try:
        return _load(files, dataclasses.replace(workspace, **{reader: read}), *arguments, **options)
    finally:
        project = {
            "test": os.environ.get("PYTEST_CURRENT_TEST", "").partition("[")[0].removesuffix(" (call)"),
            "chosen": [
                file if file == "-" else os.path.relpath(workspace.directory / file, workspace.directory)
                for file in files
            ],
            "profiles": list(options.get("profiles", ())),
            "variables": {name: value for name, value in workspace.environment.items() if name not in os.environ},
            "texts": texts,
        }
        with Path(os.environ["RECORDED_LOADS"]).open("a") as file:
            file.write(json.dumps(project) + "\n")


loading.load = _recording_load
