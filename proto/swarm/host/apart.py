"""Only for upgrades. A running daemon of feature level 3 or 4 starts this module from the new files, as
`python -m swarm.host.apart OPERATION` (see `swarm.host.operations`).
"""

from __future__ import annotations

import base64

from swarm.host.operations import Operations, Values, main
from swarm.identity.keys import check_issued, new_key_and_request
from swarm.identity.tls_chain import shown_chain


def _new_key(values: Values) -> Values:
    made = new_key_and_request(values["common_name"])
    return {"key": made.key_pem.decode(), "csr": made.csr_pem.decode()}


def _check_issued(values: Values) -> Values:
    check_issued(values["key"].encode(), values["certificate"].encode(), values["ca"].encode())
    return {}


def _shown_chain(values: Values) -> Values:
    return {"chain": [base64.b64encode(der).decode() for der in shown_chain(values["host"], values["port"])]}


OPERATIONS: Operations = {"new-key": _new_key, "check-issued": _check_issued, "shown-chain": _shown_chain}


if __name__ == "__main__":
    main(OPERATIONS)
