"""A web server for the scenarios of the ingress. It answers with the request as it has arrived, and the digest of its body."""
import hashlib
import os
import ssl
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

    def handle_expect_100(self):
        return self.path in ("/refuse", "/silent") or super().handle_expect_100()

    def reply(self, head, text=b""):
        self.wfile.write(b"HTTP/1.1 %s\r\nContent-Length: %d\r\n\r\n%s" % (head, len(text), text))

    def decide(self):
        """As the service of `forward_auth`: the cookie `session=ann` has logged in."""
        if "session=ann" in self.headers.get("Cookie", ""):
            self.reply(b"200 OK\r\nRemote-User: ann\r\nX-Team: red\r\nSet-Cookie: renewed=1")
        else:
            asked = " ".join(self.headers[f"X-Forwarded-{name}"] for name in ("Method", "Proto", "Host", "Uri"))
            self.reply(b"302 Found\r\nLocation: /login", asked.encode())

    def answer(self):
        print(self.command, self.path, flush=True)
        if self.path == "/refuse":
            self.close_connection = True
            return self.reply(b"413 Too Large\r\nConnection: close", b"too large")
        if self.path == "/decide":
            return self.decide()
        digest = hashlib.sha256(self.body()).hexdigest()
        # The request names the head of its answer.
        if self.headers["X-Answer"]:
            received = "\n".join([self.requestline, f"body={digest}", *map(": ".join, self.headers.raw_items())]).encode("latin-1")
            return self.reply(bytes.fromhex(self.headers["X-Answer"]), received)
        if self.path == "/hints":
            self.wfile.write(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n")
        if self.path.startswith("/lines/"):
            text = "".join(f"{number}\n" for number in range(1, int(self.path[7:]) + 1)).encode()
            return self.reply(b'200 OK\r\nContent-Type: text/plain\r\nETag: "1"\r\nServer: echo', text)
        if self.path == "/first-line":
            return self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\nfirst\n")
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
        text = f"who={os.environ.get('WHO')}\n{self.command} {self.path}\nbody={digest}\npeer={self.client_address[0]}\n{self.headers}".encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(text), text))

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = do_PROPFIND = answer


ThreadingTCPServer.allow_reuse_address = True
ThreadingTCPServer.request_queue_size = 128
server = ThreadingTCPServer((os.environ.get("ADDRESS", "0.0.0.0"), int(os.environ.get("PORT", "80"))), Echo)
if os.path.exists("/own.pem"):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/own.pem")
    server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
