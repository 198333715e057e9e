"""Tests of volumes that span several packages of the agent and the orchestrator, so they mirror none."""
