//! A headless Chromium, asked over its DevTools protocol: only what the tests of the page need of that.

use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use serde_json::{Value, json};
use tungstenite::{Message, WebSocket};

/// What Chromium is called on PATH.
const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "chrome"];
const LIMIT: Duration = Duration::from_secs(90);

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
        // It may be gone already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Browser {
    /// Starts the first Chromium on PATH. Panics if there is none.
    pub(crate) fn start() -> Self {
        let folders = env::var_os("PATH").unwrap_or_default();
        let mut programs = env::split_paths(&folders).flat_map(|folder| NAMES.map(|name| folder.join(name)));
        let program = programs.find(|program| program.is_file());
        Self::of(program.unwrap_or_else(|| panic!("this test needs one of {NAMES:?} on PATH; see CONTRIBUTING.md")))
    }

    fn of(program: PathBuf) -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut command = Command::new(program);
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
        // Root has no sandbox to be put into.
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
        // It writes its port and the path of its socket there.
        let file = home.path().join("DevToolsActivePort");
        let (port, path) = until("the browser listens", || {
            let text = fs::read_to_string(&file).ok()?;
            let (port, path) = text.trim().split_once('\n')?;
            Some((port.parse::<u16>().ok()?, path.to_owned()))
        });
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(LIMIT)).unwrap();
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
            let mut said: Value = serde_json::from_str(&text).unwrap();
            if said["id"] == self.calls {
                assert!(said["error"].is_null(), "{method}: {said}");
                return said["result"].take();
            }
            self.events.push(said);
        }
    }

    pub(crate) fn open(&mut self, url: &str) {
        let opened = self.call("Page.navigate", json!({ "url": url }));
        assert!(opened["errorText"].is_null(), "{url}: {opened}");
    }

    /// Gives the window this size, in pixels.
    pub(crate) fn resize(&mut self, width: u32, height: u32) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size);
    }

    /// The value of an expression in the page.
    pub(crate) fn value(&mut self, expression: &str) -> Value {
        let mut result = self.call(
            "Runtime.evaluate",
            json!({ "expression": expression, "returnByValue": true }),
        );
        result["result"]["value"].take()
    }

    /// Waits until an expression is true, and says what another was last if it never is.
    #[track_caller]
    pub(crate) fn await_true(&mut self, expression: &str, seen: &str) {
        let deadline = Instant::now() + LIMIT;
        while self.value(expression) != true {
            assert!(Instant::now() < deadline, "{expression}: {}", self.value(seen));
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Presses and releases the mouse in the middle of the first element of a selector.
    #[track_caller]
    pub(crate) fn press(&mut self, selector: &str) {
        let place = self.value(&format!(
            "(() => {{ const one = document.querySelector({selector:?}); one?.scrollIntoView({{ block: 'center' }}); \
             const box = one?.getBoundingClientRect(); return box && [box.x + box.width / 2, box.y + box.height / 2]; }})()"
        ));
        assert!(place.is_array(), "{selector} is not there");
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": place[0], "y": place[1], "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// What stands in the console as an error or a warning, and requests to other places than this one.
    pub(crate) fn complaints(&mut self, origin: &str) -> Vec<String> {
        // What was said before the answer has come with it.
        self.value("0");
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

/// Looks until there is a value.
#[track_caller]
pub(crate) fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(value) = look() {
            return value;
        }
        assert!(Instant::now() < deadline, "{what}: not within {LIMIT:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
