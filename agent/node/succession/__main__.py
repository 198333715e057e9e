"""`python -m agent.node.succession PYTHON [OPTIONS OF SWARMD]` hands the host's processes to the version that PYTHON imports.

On the way back, `system install --use` runs this from the newer version while no `swarmd` runs.
"""

import asyncio
import sys

from swarm.host import logs

from agent.node.children import raise_open_files
from agent.node.options import parse
from agent.node.succession.replacement import replace_outdated

if __name__ == "__main__":
    options = parse(sys.argv[2:])
    logs.set_up()
    raise_open_files()
    asyncio.run(replace_outdated(options.run, options.state, interpreter=sys.argv[1]))
