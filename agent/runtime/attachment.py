"""Only for upgrades: a running `swarmd` of an earlier release starts `agent.exec.attachment` by this name."""

import runpy

if __name__ == "__main__":
    runpy.run_module("agent.exec.attachment", run_name="__main__")
