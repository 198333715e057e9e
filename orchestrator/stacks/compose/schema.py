"""The JSON schema of Compose files, for editors. It is made from the table in `keys`.

It accepts whatever the loader accepts, and leaves the finer checks to it. Any scalar may be a text, because of `${VARIABLE}`.
"""

from functools import cache
from typing import Any

from swarm.specs import services

from orchestrator.stacks.compose import keys, shapes, syntaxes

type Schema = dict[str, Any]
_SCALAR = ("string", "number", "boolean", "null")


def compose_schema() -> Schema:
    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Compose file for swarmctl",
        **_described(keys.MODEL),
    }


def _described(shape: shapes.Shape) -> Schema:
    schema = _structure(shape)
    if shape.refusal or shape.warning:
        schema["description"] = f"Refused: {shape.refusal}" if shape.refusal else f"Ignored: {shape.warning}"
    elif description := shape.description or _help_of_flags().get(shape.flag):
        schema["description"] = description
    if shape.refusal or shape.warning or shape.is_for_manifests:
        schema["doNotSuggest"] = True  # a keyword of the YAML language server
    return schema


@cache
def _help_of_flags() -> dict[str, str]:
    return {flag.name: flag.help for flag in services.flags(new=True)}


def _structure(shape: shapes.Shape) -> Schema:
    schema: Schema
    match shape:
        case shapes.Record():
            schema = _record(shape)
        case shapes.Hosts() | syntaxes.Retention():
            schema = {}  # each is a text, a list or a mapping
        case shapes.Table():
            types = ["object", "array", "null"] if shape.listed else ["object", "null"]
            schema = {"type": types, "additionalProperties": _described(shape.item)}
        case shapes.Items():
            schema = {
                "type": ["array", *_SCALAR] if shape.alone else ["array", "null"],
                "items": _described(shape.item),
            }
        case shapes.Command() | shapes.LineOrWords():
            schema = {"type": ["array", *_SCALAR]}
        case shapes.Text() if shape.choices:
            schema = {"anyOf": [{"enum": list(shape.choices)}, {"type": ["string", "null"], "pattern": r"\$"}]}
        case shapes.Text():
            schema = {"type": list(_SCALAR)}
        case _:
            schema = {}
    return schema


def _record(shape: shapes.Record) -> Schema:
    properties = {key: _described(each) for key, each in shape.fields.items()}
    if isinstance(shape, syntaxes.Declaration):
        properties["external"]["type"].append("object")
    return {
        "type": ["object", *_SCALAR] if shape.short else ["object", "null"],
        "properties": properties,
        "required": list(shape.required),
        "patternProperties": {"^x-": {}},
        "additionalProperties": False,
    }
