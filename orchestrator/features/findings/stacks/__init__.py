"""Findings about the delivery of stacks: releases, deployments from Git and trial restores. Begin with `releases`."""
