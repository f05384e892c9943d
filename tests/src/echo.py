"""A web server for the scenarios of the ingress. It answers with the request as it has arrived, and the digest of its body."""
import hashlib
import os
import time
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer


class Echo(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def body(self):
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        chunks = []
        while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            chunks.append(chunk)
        return b"".join(chunks)

    def answer(self):
        print(self.command, self.path, flush=True)
        digest = hashlib.sha256(self.body()).hexdigest()
        if self.headers["Upgrade"]:
            self.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
            for line in self.rfile:
                self.wfile.write(line)
        if self.headers["Upgrade"] or self.path == "/hang-up":
            self.close_connection = True
            return
        if self.path == "/events":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
            return
        while self.path == "/held" and not os.path.exists("/tmp/go"):
            time.sleep(0.02)
        text = f"who={os.environ.get('WHO')}\n{self.command} {self.path}\nbody={digest}\n{self.headers}".encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(text), text))

    do_GET = do_POST = do_PUT = answer


ThreadingTCPServer.allow_reuse_address = True
ThreadingTCPServer.request_queue_size = 128
ThreadingTCPServer(("0.0.0.0", int(os.environ.get("PORT", "80"))), Echo).serve_forever()
