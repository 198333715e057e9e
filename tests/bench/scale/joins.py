"""`./dev bench --scale --join [--hosts N]`: hosts join a swarm through the enrolment port of a real manager.

Each host runs the network part of `swarm join`: it fetches the CA, connects again and calls `Join`. The manager signs
its certificate and writes the node to the Raft log. Keys are generated before the clock starts. The hosts open no sessions.
"""

import asyncio
import random
import time

from swarm.enrolment.joining import send_request
from swarm.identity.keys import check_issued, new_key_and_request
from swarm.identity.tokens import parse_token
from swarm.rpc.loop import run
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import control_pb2 as control
from swarm.v1.enrolment_pb2 import JoinRequest

from tests.bench.scale.swarm import LIMIT, PORT, PREFIX, address_of, cpu_of, large_swarm

CONCURRENCY = 40  # hosts that join at the same time


async def join_all(token, hosts):
    """`hosts` are pairs of a number and keys. Returns the responses."""
    target, slots = f"{PREFIX}.0.1:{PORT + 1}", asyncio.Semaphore(CONCURRENCY)

    async def join(number, keys):
        request = JoinRequest(
            secret=token.secret,
            csr_pem=keys.csr_pem,
            hostname=f"n{number}",
            address=address_of(number),
            request_id=f"join-{number}",
            feature_level=SUPPORTED,
        )
        async with slots:
            return await send_request([target], token, request, random.Random(number))

    return await asyncio.gather(*(join(*host) for host in hosts))


def measure(hosts, managers):
    keys = [new_key_and_request(f"n{number}") for number in range(hosts)]
    numbered, responses, cpu = list(enumerate(keys)), [], []
    with large_swarm(0, managers) as swarm:
        leader = swarm.leader()
        token = parse_token(leader.api.GetJoinTokens(control.GetJoinTokensRequest(), timeout=LIMIT).worker)

        async def join_in_halves():
            for half in (numbered[: hosts // 2], numbered[hosts // 2 :]):
                before = cpu_of(leader.process)
                responses.extend(await join_all(token, half))
                cpu.append(cpu_of(leader.process) - before)

        began, own_cpu = time.monotonic(), time.process_time()
        run(join_in_halves())
        yield "all hosts join, s", time.monotonic() - began
        yield "  leader's CPU to join, s", sum(cpu)
        yield "  for the second half of the hosts, s", cpu[1]
        yield "  all hosts' CPU to join, s", time.process_time() - own_cpu
        assert leader.info().nodes == hosts + managers
    for key, response in zip(keys, responses, strict=True):
        check_issued(key.key_pem, response.certificate_pem, response.ca_pem)
