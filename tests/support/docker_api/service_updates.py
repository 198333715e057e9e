"""Reads a service's spec and sends it back, as Docker's client does for an update."""

import json

from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import ServiceSummary

from orchestrator.docker.info import NEWEST
from orchestrator.docker.loose import parse
from orchestrator.docker.parts import Json
from orchestrator.docker.service_spec import shown_spec, with_policies
from orchestrator.docker.service_updates import updated_spec


def plain(summary: ServiceSummary) -> Json:
    return with_policies(shown_spec(summary.service.spec))


def sent(document: Json, summary: ServiceSummary, api: tuple[int, int] = NEWEST) -> types.ServiceSpec:
    networks = [types.Network(id="back", spec={"name": "s_back"})]
    return updated_spec(parse(json.dumps(document).encode()), summary, networks, api)
