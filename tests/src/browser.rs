//! Debian's Chromium on a host, driven by WebDriver.

use std::process::Command;

use serde_json::{Value, json};

use crate::host::{Host, Running};
use crate::machine::Place;
use crate::server::Server;
use crate::wait::{WAIT_TIMEOUT, eventually};

/// WebDriver's code of the key.
pub const ENTER: &str = "\u{e007}";

/// The address that `orch ui` prints.
#[track_caller]
#[must_use]
pub fn address(ui: &Running) -> String {
    ui.prints("\n");
    ui.stdout().trim().to_owned()
}

/// A browser with one tab.
#[derive(Debug)]
pub struct Browser<'a> {
    host: &'a Host,
    session: String,
    _driver: Server,
}

impl<'a> Browser<'a> {
    /// Opens an address.
    #[track_caller]
    pub fn open(host: &'a Host, url: &str) -> Self {
        let driver = Server::start(host, Command::new("chromedriver").arg("--port=9515"));
        let mut browser = Self { host, session: "http://127.0.0.1:9515/session".to_owned(), _driver: driver };
        // Chromium's own services get no address.
        let no_names = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
        let arguments = [
            "--headless",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--window-size=1280,1000",
            no_names,
        ];
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {"args": arguments},
            "goog:loggingPrefs": {"browser": "SEVERE", "performance": "ALL"},
        }}});
        let session = eventually(WAIT_TIMEOUT, "Chromium starts", || browser.post("", &wanted));
        browser.session += &format!("/{}", session["sessionId"].as_str().unwrap_or_default());
        browser.visit(url);
        browser
    }

    /// Loads an address, and again if Chromium has dropped a request because an interface of the host has changed.
    #[track_caller]
    pub fn visit(&self, url: &str) {
        eventually(WAIT_TIMEOUT, "the page loads", || {
            self.post("/url", &json!({"url": "about:blank"}))?;
            self.post("/url", &json!({"url": url}))?;
            let has_token =
                self.post("/execute/sync", &json!({"script": "return !!sessionStorage.token", "args": []}))?;
            if has_token == true { Ok(()) } else { Err("its script has not run".to_owned()) }
        });
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value, String> {
        let arguments = ["-sS", "--noproxy", "*", "--json", &body.to_string(), &format!("{}{path}", self.session)];
        let text = self.host.run(Place::Host, "curl", &arguments).map_err(|error| error.to_string())?;
        let value = serde_json::from_str::<Value>(&text).map_err(|error| error.to_string())?["value"].take();
        if value["error"].is_string() { Err(value["message"].to_string()) } else { Ok(value) }
    }

    #[track_caller]
    fn command(&self, path: &str, body: &Value) -> Value {
        self.post(path, body).unwrap_or_else(|error| panic!("{path} {body}: {error}"))
    }

    /// The value of an expression in the page.
    #[track_caller]
    pub fn evaluate(&self, expression: &str) -> Value {
        self.command("/execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    /// Waits until the page shows all of `present` and none of `absent`.
    #[track_caller]
    pub fn shows(&self, present: &[&str], absent: &[&str]) {
        eventually(WAIT_TIMEOUT, &format!("the page shows {present:?} without {absent:?}"), || {
            let text = self.evaluate("document.body.innerText").as_str().unwrap_or_default().to_owned();
            let has = |part: &&str| text.contains(part);
            if present.iter().all(has) && !absent.iter().any(has) { Ok(()) } else { Err(text) }
        });
    }

    /// Clicks the first link or button with this text, once it is there.
    #[track_caller]
    pub fn click(&self, text: &str) {
        let query = json!({"using": "xpath", "value": format!("(//a|//button[not(@disabled)])[text()='{text}']")});
        eventually(WAIT_TIMEOUT, &format!("{text} is clicked"), || {
            let found = self.post("/element", &query)?;
            let id = found.as_object().and_then(|found| found.values().next()?.as_str()).unwrap_or_default();
            self.post(&format!("/element/{id}/click"), &json!({}))
        });
    }

    /// Presses a key for each character.
    #[track_caller]
    pub fn press(&self, keys: &str) {
        let strokes = keys.chars().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": strokes.collect::<Value>()});
        self.command("/actions", &json!({"actions": [keyboard]}));
    }

    /// Checks that no script has failed, and that the page has asked only its own server.
    ///
    /// # Panics
    /// Otherwise.
    #[track_caller]
    pub fn has_stayed_on_loopback_without_errors(&self) {
        let log = |kind| self.command("/se/log", &json!({"type": kind})).as_array().cloned().unwrap_or_default();
        // Requests that the content security policy has blocked are among these.
        let errors: Vec<Value> = log("browser").into_iter().filter(|entry| entry["source"] != "network").collect();
        assert!(errors.is_empty(), "{errors:#?}");
        let url = |entry: &Value| {
            let event: Value = serde_json::from_str(entry["message"].as_str()?).ok()?;
            let request = &event["message"]["params"];
            let is_of_page = request["documentURL"].as_str()?.starts_with("http");
            request["request"]["url"].as_str().filter(|_| is_of_page).map(str::to_owned)
        };
        let urls: Vec<String> = log("performance").iter().filter_map(url).collect();
        assert!(!urls.is_empty() && urls.iter().all(|url| url.starts_with("http://127.0.0.1:")), "{urls:#?}");
    }
}
