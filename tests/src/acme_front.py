"""Stands in front of pebble, and adds what that lacks: renewal information, and a rate limit while the file `limit` exists."""

import base64
import http.client
import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

ADDRESS = sys.argv[1]
asked = []


class Front(BaseHTTPRequestHandler):
    def reply(self, status, headers, body):
        self.send_response(status)
        for name, value in [*headers, ("Content-Length", len(body))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path.startswith("/renewal/"):
            asked.append(self.path.removeprefix("/renewal/"))
            year = 2000 if asked[-1] == asked[0] else 2999
            window = {"start": f"{year}-01-01T00:00:00Z", "end": f"{year}-01-02T00:00:00Z"}
            return self.reply(200, [("Retry-After", 3600)], json.dumps({"suggestedWindow": window}).encode())
        if self.path == "/order-plz":
            if Path("limit").exists():
                problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders", "status": 429}
                return self.reply(429, [("Retry-After", 18000)], json.dumps(problem).encode())
            order = json.loads(base64.urlsafe_b64decode(json.loads(body)["payload"] + "=="))
            if order.get("replaces") in asked[:1]:
                print("it replaces the first certificate", flush=True)
        pebble = http.client.HTTPSConnection(ADDRESS, 14000, context=ssl.create_default_context(cafile="root.pem"))
        pebble.request(self.command, self.path, body or None, dict(self.headers))
        answer = pebble.getresponse()
        body = answer.read()
        if self.path == "/dir":
            body = json.dumps(json.loads(body) | {"renewalInfo": f"https://{ADDRESS}:14001/renewal"}).encode()
        headers = [it for it in answer.getheaders() if it[0] not in ("Content-Length", "Transfer-Encoding")]
        return self.reply(answer.status, headers, body)

    do_GET = do_HEAD = do_POST


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("acme.pem", "acme.key")
server = ThreadingHTTPServer((ADDRESS, 14001), Front)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
