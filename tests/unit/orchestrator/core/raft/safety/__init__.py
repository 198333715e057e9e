"""A scripted test for each safety rule of Raft. `playbook` explains how to write one."""
