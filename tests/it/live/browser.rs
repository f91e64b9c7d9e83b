//! A minimal DevTools protocol client for headless Chromium, used by the report tests.

use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use serde_json::{Value, json};
use tungstenite::{Message, WebSocket};

use crate::wait::block_until;

/// Binary names of Chromium on PATH.
const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "chrome"];
const TIMEOUT: Duration = Duration::from_secs(90);

/// A browser with one page.
pub(crate) struct Browser {
    socket: WebSocket<TcpStream>,
    session: Option<String>,
    calls: u64,
    events: Vec<Value>,
    child: Child,
    _home: tempfile::TempDir,
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Browser {
    /// Starts the first Chromium on PATH. Panics if there is none.
    pub(crate) fn start() -> Self {
        let dirs = env::var_os("PATH").unwrap_or_default();
        let mut binaries = env::split_paths(&dirs).flat_map(|dir| NAMES.map(|name| dir.join(name)));
        let binary = binaries.find(|binary| binary.is_file());
        Self::launch(binary.unwrap_or_else(|| panic!("this test needs one of {NAMES:?} on PATH; see CONTRIBUTING.md")))
    }

    fn launch(binary: PathBuf) -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new(binary);
        command.args([
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--remote-debugging-port=0",
        ]);
        // Chromium's sandbox does not work as root.
        if nix::unistd::getuid().is_root() {
            command.arg("--no-sandbox");
        }
        let child = command
            .arg(format!("--user-data-dir={}", home.path().display()))
            .arg("about:blank")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // Chromium writes its port and WebSocket path to this file.
        let file = home.path().join("DevToolsActivePort");
        let (port, path) = block_until("the browser listens", || {
            let text = fs::read_to_string(&file).ok()?;
            let (port, path) = text.trim().split_once('\n')?;
            Some((port.parse::<u16>().ok()?, path.to_owned()))
        });
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (socket, _) = tungstenite::client(format!("ws://127.0.0.1:{port}{path}"), stream).unwrap();
        let mut browser = Self {
            socket,
            session: None,
            calls: 0,
            events: Vec::new(),
            child,
            _home: home,
        };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let to = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = browser.call("Target.attachToTarget", to);
        browser.session = Some(attached["sessionId"].as_str().unwrap().to_owned());
        for domain in ["Runtime", "Log", "Network", "Page"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        let mut response = self.request(method, params);
        assert!(response["error"].is_null(), "{method}: {response}");
        response["result"].take()
    }

    /// Returns the response to a request, which has a `result` or an `error`.
    fn request(&mut self, method: &str, params: Value) -> Value {
        self.calls += 1;
        let mut call = json!({ "id": self.calls, "method": method, "params": params });
        if let Some(session) = &self.session {
            call["sessionId"] = session.as_str().into();
        }
        self.socket.send(Message::text(call.to_string())).unwrap();
        loop {
            let Message::Text(text) = self.socket.read().unwrap() else {
                continue;
            };
            let message: Value = serde_json::from_str(&text).unwrap();
            if message["id"] == self.calls {
                return message;
            }
            self.events.push(message);
        }
    }

    pub(crate) fn open(&mut self, url: &str) {
        let opened = self.call("Page.navigate", json!({ "url": url }));
        assert!(opened["errorText"].is_null(), "{url}: {opened}");
    }

    /// Sets the viewport size in pixels.
    pub(crate) fn resize(&mut self, width: u32, height: u32) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    /// Evaluates a JavaScript expression in the page. Panics if it throws.
    #[track_caller]
    pub(crate) fn evaluate(&mut self, expression: &str) -> Value {
        let mut response = self.try_evaluate(expression);
        let has_succeeded = response["error"].is_null() && response["result"]["exceptionDetails"].is_null();
        assert!(has_succeeded, "{expression}: {response}");
        response["result"]["result"]["value"].take()
    }

    fn try_evaluate(&mut self, expression: &str) -> Value {
        self.request(
            "Runtime.evaluate",
            json!({ "expression": expression, "returnByValue": true }),
        )
    }

    /// Starts to go back to the previous page.
    pub(crate) fn go_back(&mut self) {
        // The page may be gone before it has responded.
        self.try_evaluate("history.back()");
    }

    /// Waits until `expression` is true. Until then, it may throw or be interrupted by a navigation. On timeout, panics
    /// with the value of `diagnostic`.
    #[track_caller]
    pub(crate) fn wait_for(&mut self, expression: &str, diagnostic: &str) {
        block_until(expression, || {
            let holds = self.try_evaluate(expression)["result"]["result"]["value"] == true;
            holds.ok_or_else(|| self.try_evaluate(diagnostic)["result"]["result"]["value"].take())
        });
    }

    /// Clicks the center of the first element that matches `selector`.
    #[track_caller]
    pub(crate) fn click(&mut self, selector: &str) {
        let center = self.evaluate(&format!(
            "(() => {{ const one = document.querySelector({selector:?}); one?.scrollIntoView({{ block: 'center' }}); \
             const box = one?.getBoundingClientRect(); return box && [box.x + box.width / 2, box.y + box.height / 2]; \
             }})()"
        ));
        assert!(center.is_array(), "no element matches {selector}");
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": center[0], "y": center[1], "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// Drags the mouse horizontally across the middle of the first element that matches `selector`, between two
    /// fractions of its width.
    pub(crate) fn drag(&mut self, selector: &str, from: f64, to: f64) {
        let element = format!("document.querySelector({selector:?})");
        self.evaluate(&format!("{element}.scrollIntoView({{ block: 'center' }})"));
        let frame = self.evaluate(&format!("{element}.getBoundingClientRect().toJSON()"));
        let [x, y, width, height] = ["x", "y", "width", "height"].map(|key| frame[key].as_f64().unwrap());
        for (kind, fraction) in [("mousePressed", from), ("mouseMoved", to), ("mouseReleased", to)] {
            let (x, y) = (x + fraction * width, y + height / 2.0);
            let event = json!({ "type": kind, "x": x, "y": y, "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// Replaces the text of the input field that matches `selector`, as by typing.
    pub(crate) fn type_text(&mut self, selector: &str, text: &str) {
        self.click(selector);
        self.evaluate("document.activeElement.select()");
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Presses and releases the key with this name, such as `Enter` or `[`.
    pub(crate) fn press(&mut self, key: &str, has_shift: bool) {
        let modifiers = if has_shift { 8 } else { 0 };
        for kind in ["rawKeyDown", "keyUp"] {
            self.call(
                "Input.dispatchKeyEvent",
                json!({ "type": kind, "key": key, "modifiers": modifiers }),
            );
        }
    }

    /// Scrolls the page with a finger that starts on the first element that matches `selector`.
    pub(crate) fn swipe(&mut self, selector: &str) {
        let element = format!("document.querySelector({selector:?})");
        self.evaluate(&format!("{element}.scrollIntoView({{ block: 'center' }})"));
        let frame = self.evaluate(&format!("{element}.getBoundingClientRect().toJSON()"));
        let [x, y] = ["x", "y"].map(|key| frame[key].as_f64().unwrap() + 120.0);
        self.call("Emulation.setTouchEmulationEnabled", json!({ "enabled": true }));
        for (kind, rise) in [("touchStart", 0.0), ("touchMove", 40.0), ("touchMove", 90.0)] {
            let points = json!([{ "x": x, "y": y - rise }]);
            self.call(
                "Input.dispatchTouchEvent",
                json!({ "type": kind, "touchPoints": points }),
            );
        }
        self.call(
            "Input.dispatchTouchEvent",
            json!({ "type": "touchEnd", "touchPoints": [] }),
        );
        self.call("Emulation.setTouchEmulationEnabled", json!({ "enabled": false }));
    }

    /// Returns console errors and warnings, and requests to any origin other than `origin`.
    pub(crate) fn problems(&mut self, origin: &str) -> Vec<String> {
        // A round trip collects all pending events.
        self.evaluate("0");
        let wrong = |event: &&Value| {
            let params = &event["params"];
            let kind = params["type"].as_str().unwrap_or_default();
            let url = params["request"]["url"].as_str().unwrap_or_default();
            match event["method"].as_str().unwrap_or_default() {
                "Runtime.exceptionThrown" => true,
                "Runtime.consoleAPICalled" => ["error", "warning", "assert"].contains(&kind),
                "Log.entryAdded" => params["entry"]["level"] != "verbose" && params["entry"]["level"] != "info",
                "Network.requestWillBeSent" => !url.starts_with(origin) && !url.starts_with("data:"),
                _ => false,
            }
        };
        self.events.iter().filter(wrong).map(Value::to_string).collect()
    }
}
