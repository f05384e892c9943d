"""The web UI in Chromium."""

import json
import os
import subprocess
from typing import Any

from hosts import OrchHosts

# `shown` gives the time after the first frame in which a condition holds.
WATCH = """
window.shown = holds => new Promise(resolve => new MutationObserver((_, observer) => {
  if (holds()) { observer.disconnect(); setTimeout(() => resolve(performance.now())); }
}).observe(document, {subtree: true, childList: true, characterData: true}));
window.firstView = shown(() => document.querySelector('td'));
"""


class Browser:
    """`orch ui` and Chromium on the first host; they end with that host."""

    def __init__(self, hosts: OrchHosts) -> None:
        self.enter, self.session = hosts.enter(1), "http://127.0.0.1:9515/session"
        env = {"PATH": os.environ["PATH"], "HOME": str(hosts.work), "TMPDIR": str(hosts.work)}
        subprocess.Popen([*self.enter, "chromedriver", "--port=9515", "--silent"], env=env)
        options = {"args": ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--window-size=1280,1000"]}
        self.session += "/" + self.post("", capabilities={"alwaysMatch": {"goog:chromeOptions": options}})["sessionId"]
        self.post("/goog/cdp/execute", cmd="Page.addScriptToEvaluateOnNewDocument", params={"source": WATCH})
        ui = subprocess.Popen([*self.enter, hosts.binary, "ui", "--no-open"], env=hosts.sides[1].env, stdout=subprocess.PIPE, text=True)
        assert ui.stdout
        self.url = ui.stdout.readline().strip()

    def post(self, path: str, **body: object) -> Any:
        curl = ["curl", "-s", "--noproxy", "*", "--retry", "3", "--retry-connrefused", "--json", json.dumps(body), self.session + path]
        return json.loads(subprocess.check_output([*self.enter, *curl]))["value"]
