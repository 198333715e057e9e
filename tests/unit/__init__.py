"""Unit tests. They mirror the source, except `rights`, `volumes` and `test_widget.py`, which span several packages."""
