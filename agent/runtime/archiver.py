"""Only for upgrades: a running `swarmd` of an earlier release starts `agent.exec.archiver` by this name."""

import runpy

if __name__ == "__main__":
    runpy.run_module("agent.exec.archiver", run_name="__main__")
