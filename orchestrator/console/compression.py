"""Compresses responses. The page of a large swarm has more than a megabyte, and users often read it through a tunnel."""

import zlib
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace

from swarm.http.messages import Document, Request

_LEVEL = 1  # the quickest; higher ones gain little
_GZIP = 31  # the value of `wbits` for this format


def compressed(document: Document, request: Request) -> Document:
    """The same document in gzip format, if the browser accepts it."""
    if "gzip" not in request.headers.get("accept-encoding", ""):
        return document
    packer = zlib.compressobj(_LEVEL, wbits=_GZIP)
    body = document.body
    packed = packer.compress(body) + packer.flush() if isinstance(body, bytes) else _each(body, packer)
    return replace(document, body=packed, headers={**document.headers, "Content-Encoding": "gzip"})


async def _each(parts: AsyncGenerator[bytes], packer: zlib._Compress) -> AsyncGenerator[bytes]:
    """Compresses each part so that the browser can read it at once."""
    async with aclosing(parts):
        async for part in parts:
            yield packer.compress(part) + packer.flush(zlib.Z_SYNC_FLUSH)
