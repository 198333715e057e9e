"""Turns objects into tables, JSON, templates and text. `output` prints them. Nothing here makes calls or imports commands."""
