"""The responses that HAProxy makes itself. Pure."""


def error_file(status: str, body: str, content_type: str = "text/plain") -> str:
    """An HTTP response as an error file of HAProxy, which sends the body as it is."""
    headers = f"content-type: {content_type}\r\ncache-control: no-cache\r\ncontent-length: {len(body.encode())}"
    return f"HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}"


def answer(status: int, text: str, rule: str = "http-request") -> str:
    """A rule without its condition."""
    return f'{rule} return status {status} content-type text/plain string "{text}\\n"'
