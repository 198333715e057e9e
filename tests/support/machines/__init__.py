"""Emulated Debian machines, for the tests that need a kernel of their own."""
