"""Sends any bytes to an HTTP server on loopback, and returns its whole response."""

import asyncio
import ssl


async def ask(port: int, request: bytes, context: ssl.SSLContext | None = None) -> bytes:
    async with asyncio.timeout(10):
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=context, server_hostname="localhost" if context else None
        )
        writer.write(request)
        answer = await reader.read()
        writer.close()
        return answer
