"""Plays a release's scenes against the Docker socket that the argument names.

It prints each response as JSON, by the scene and the request: its status, and its body. A scene ends early if it cannot
prepare a step.

It runs in the release's checkout, so its imports name the modules of that release's tests.
"""

import json
import sys

from tests.cluster.differential.engine.recording import IMAGE, Engine
from tests.cluster.differential.engine.test_responses import SCENES, busybox


class Recorder(Engine):
    """Keeps the whole body of each response that the scene asks for, and the fields of each event."""

    def __init__(self, socket_path: str) -> None:
        super().__init__(socket_path)
        self.responses = {}
        self._last = (0, None)

    def send(self, *arguments, **options):
        self._last = super().send(*arguments, **options)
        return self._last

    def note(self, title, value) -> None:
        super().note(title, value)
        title = next(reversed(self.seen))  # without ids, and with a number if it was repeated
        if isinstance(value, dict) and "status" in value and not title.startswith("events of "):
            status, body = self._last
            self.responses[title] = (status, body if isinstance(body, dict | list) else None)


if __name__ == "__main__":
    engine, found = Recorder(sys.argv[1]), {}
    engine.must("POST /images/create", busybox(), fromSrc="-", repo=IMAGE)
    for scene in SCENES:
        engine.responses = {}
        try:
            scene(engine)
            engine.responses["all steps"] = (200, None)
        except Exception as error:  # noqa: BLE001 - the comparison decides whether that is a fault
            engine.responses["all steps"] = (500, {"message": repr(error)})
        found |= {f"{scene.__name__}: {title}": response for title, response in engine.responses.items()}
        engine.clear()
    json.dump(found, sys.stdout)
