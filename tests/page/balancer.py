"""A proxy in front of several nodes, with the limits on headers that nginx has by default."""

from __future__ import annotations

import contextlib
import http.client
import http.server
import threading
from typing import Any, Iterator

# proxy_buffer_size: the status line and all headers of an answer.
ANSWER_HEAD_MAX = 4096
# large_client_header_buffers: one header of a request.
REQUEST_HEADER_MAX = 8192


@contextlib.contextmanager
def proxy(prefix: str, ports: list[int]) -> Iterator[str]:
    """One address for several nodes, which get requests in turn, without the prefix."""
    turns = iter(range(1_000_000))

    class Handler(http.server.BaseHTTPRequestHandler):
        def pass_on(self) -> None:
            if not self.path.startswith(f"{prefix}/"):
                self.send_error(404)
                return
            if "text/event-stream" in self.headers.get("accept", ""):
                self.send_error(503)
                return
            if any(len(f"{n}: {v}\r\n") > REQUEST_HEADER_MAX for n, v in self.headers.items()):
                self.send_error(400, "Request Header Or Cookie Too Large")
                return
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            node = http.client.HTTPConnection("127.0.0.1", ports[next(turns) % len(ports)])
            path = self.path.removeprefix(prefix)
            node.request(self.command, path, body, dict(self.headers.items()))
            answer = node.getresponse()
            text = answer.read()
            node.close()
            head = [f"HTTP/1.1 {answer.status} {answer.reason}", "connection: close", "", ""]
            head += [f"{name}: {value}" for name, value in answer.getheaders()]
            if len("\r\n".join(head)) > ANSWER_HEAD_MAX:
                self.send_error(502, "upstream sent too big header")
                return
            self.send_response(answer.status)
            for name, value in answer.getheaders():
                if name.lower() not in {"content-length", "transfer-encoding", "connection"}:
                    self.send_header(name, value)
            self.send_header("content-length", str(len(text)))
            self.end_headers()
            self.wfile.write(text)

        do_GET = do_POST = pass_on

        def log_message(self, *_: Any) -> None:
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield f"http://127.0.0.1:{server.server_port}{prefix}"
    server.shutdown()
    server.server_close()
