"""Only for upgrades: a running `swarmd` of an earlier release starts `agent.exec.port` by this name."""

import runpy

if __name__ == "__main__":
    runpy.run_module("agent.exec.port", run_name="__main__")
