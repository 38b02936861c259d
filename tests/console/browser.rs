//! Controls a headless Chromium with its DevTools protocol: JSON messages that end with a zero byte. The browser reads them
//! from file descriptor 3 and writes to 4, so no port is open.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ringd_testkit::PATIENCE;
use serde_json::{Value, json};

/// Passes the pipes of the standard streams on as descriptors 3 and 4.
const START: &str = r#"exec "$@" 3<&0 4>&1 </dev/null >/dev/null"#;
const WITHOUT_NETLINK: &str = include_str!("without_netlink.py");
/// Sets `leavesFor` from the change of the URL until the page reacts to it. In between, the page still shows the old view.
const TRACK_VIEWS: &str = "
    navigation.addEventListener('navigate', event => { if (event.hashChange) window.leavesFor = event.destination.url; });
    addEventListener('hashchange', event => { if (event.newURL === window.leavesFor) window.leavesFor = null; });";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const FLAGS: [&str; 10] = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--hide-scrollbars",
];

/// A browser with one page.
pub struct Browser {
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    last_id: u64,
    session: String,
    /// Errors in the page's console, and exceptions.
    pub errors: Vec<String>,
    /// The URLs of all requests.
    pub requests: Vec<String>,
    /// The time limit of each wait.
    pub patience: Duration,
    _profile: tempfile::TempDir,
}

impl Browser {
    pub fn start() -> Self {
        ringd_testkit::program_in_path("chromium");
        let profile = tempfile::tempdir().expect("a profile directory");
        let mut command = Command::new("sh");
        command.args(["-c", START, "sh"]);
        // The browser is killed, so it doesn't remove its temporary files.
        command.env("TMPDIR", profile.path());
        if std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0) {
            // Only as root do other tests change the network, and Chromium doesn't start as root with its sandbox.
            command.args(["python3", "-c", WITHOUT_NETLINK, "chromium", "--no-sandbox"]);
        } else {
            command.arg("chromium");
        }
        command.args(FLAGS).arg(format!("--user-data-dir={}", profile.path().display()));
        // The processes of the browser are one group, so that all of them can be killed.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().expect("a shell");
        let (input, output) = (process.stdin.take().expect("a pipe"), process.stdout.take().expect("a pipe"));
        let (session, errors, requests) = Default::default();
        let output = BufReader::new(output);
        let (patience, _profile) = (PATIENCE, profile);
        let mut browser = Self { process, input, output, last_id: 0, session, errors, requests, patience, _profile };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attached = browser.call("Target.attachToTarget", json!({"targetId": target["targetId"], "flatten": true}));
        attached["sessionId"].as_str().expect("a session").clone_into(&mut browser.session);
        for domain in ["Page", "Runtime", "Log", "Network"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser.call("Page.addScriptToEvaluateOnNewDocument", json!({"source": TRACK_VIEWS}));
        // The certificates of tests are self-signed.
        browser.call("Security.setIgnoreCertificateErrors", json!({"ignore": true}));
        // Otherwise the clipboard can't be used.
        browser.call("Emulation.setFocusEmulationEnabled", json!({"enabled": true}));
        browser
    }

    /// Calls a method of the protocol. Panics if it fails.
    pub fn call(&mut self, method: &str, parameters: Value) -> Value {
        let mut message = self.send(method, parameters);
        assert!(message["error"].is_null(), "{method}: {message}");
        message["result"].take()
    }

    /// Sends a message, and records events until the response arrives.
    fn send(&mut self, method: &str, parameters: Value) -> Value {
        self.last_id += 1;
        let mut message = json!({"id": self.last_id, "method": method, "params": parameters});
        if !self.session.is_empty() && !method.starts_with("Browser.") {
            message["sessionId"] = json!(self.session);
        }
        self.input.write_all(format!("{message}\0").as_bytes()).expect("the browser runs");
        loop {
            let mut bytes = Vec::new();
            self.output.read_until(0, &mut bytes).expect("the browser runs");
            assert_eq!(bytes.pop(), Some(0), "the browser has ended");
            let message: Value = serde_json::from_slice(&bytes).expect("JSON");
            if message["id"] == self.last_id {
                return message;
            }
            self.record(&message);
        }
    }

    fn record(&mut self, message: &Value) {
        let event = &message["params"];
        match message["method"].as_str().unwrap_or_default() {
            "Runtime.exceptionThrown" => self.errors.push(event["exceptionDetails"].to_string()),
            "Runtime.consoleAPICalled" if event["type"] != "log" => self.errors.push(event["args"].to_string()),
            "Log.entryAdded" if event["entry"]["level"] == "error" => self.errors.push(event["entry"].to_string()),
            "Network.requestWillBeSent" => {
                self.requests.push(event["request"]["url"].as_str().unwrap_or_default().to_owned());
            }
            _ => {}
        }
    }

    /// The value of a JavaScript expression, or the error. Waits for promises.
    fn try_evaluate(&mut self, expression: &str) -> Result<Value, String> {
        let parameters =
            json!({"expression": expression, "awaitPromise": true, "returnByValue": true, "userGesture": true});
        let mut message = self.send("Runtime.evaluate", parameters);
        let result = &mut message["result"];
        // There is no result if the page is replaced in the meantime.
        if result.is_null() || !result["exceptionDetails"].is_null() {
            return Err(message.to_string());
        }
        Ok(result["result"]["value"].take())
    }

    /// The value of a JavaScript expression. Waits for promises.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        self.try_evaluate(expression).unwrap_or_else(|error| panic!("{expression}: {error}"))
    }

    /// Waits until a JavaScript expression is true. Errors count as false, because the page may still be loading.
    pub fn wait_for(&mut self, expression: &str) {
        let (condition, begun) = (format!("!window.leavesFor && Boolean({expression})"), Instant::now());
        while !self.try_evaluate(&condition).is_ok_and(|value| value == true) {
            if begun.elapsed() > self.patience {
                let text = self.try_evaluate("document.body.innerText");
                panic!("timed out waiting for {expression}; errors: {:#?}; the page shows:\n{text:?}", self.errors);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the page shows a text.
    pub fn wait_for_text(&mut self, text: &str) {
        self.wait_for(&format!("document.body.innerText.includes({})", json!(text)));
    }

    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({"url": url}));
    }

    /// Loads the page again. Later waits only see the new page.
    pub fn reload(&mut self) {
        self.evaluate("window.leavesFor = location.href");
        self.call("Page.reload", json!({}));
    }

    /// Clicks the last visible link, button or summary with this text or title.
    pub fn click(&mut self, text: &str) {
        let wanted = json!(text);
        let find = format!(
            "[...document.querySelectorAll('a, button, summary')].findLast((one) => one.checkVisibility() && !one.disabled && \
             (one.innerText.trim() === {wanted} || one.title === {wanted}))"
        );
        // One step, because the page can replace the element at any time.
        self.wait_for(&format!("({find}.click(), true)"));
    }

    /// Selects an element, and replaces its text as a user would.
    pub fn fill(&mut self, selector: &str, text: &str) {
        self.wait_for(&format!("(document.querySelector({}).select(), true)", json!(selector)));
        self.call("Input.insertText", json!({"text": text}));
    }

    /// Presses a key such as `Enter` or `Tab`.
    pub fn press(&mut self, key: &str) {
        let code = match key {
            "Tab" => 9,
            "Enter" => 13,
            "ArrowDown" => 40,
            _ => panic!("{key} has no code here"),
        };
        for kind in ["keyDown", "keyUp"] {
            let text = if key == "Enter" { "\r" } else { "" };
            let event = json!({"type": kind, "key": key, "code": key, "windowsVirtualKeyCode": code, "text": text});
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Sets the width of the page in CSS pixels, and the preferred colors.
    pub fn resize(&mut self, width: u32, is_dark: bool) {
        let size = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", size);
        let theme = if is_dark { "dark" } else { "light" };
        let features = json!([{"name": "prefers-color-scheme", "value": theme}]);
        self.call("Emulation.setEmulatedMedia", json!({"features": features}));
    }

    /// Asserts that there were no errors, and no requests to other hosts than `origin`.
    pub fn assert_clean(&mut self, origin: &str) {
        self.evaluate("0");
        assert!(self.errors.is_empty(), "errors in the console: {:#?}", self.errors);
        let is_foreign =
            |url: &&String| !url.starts_with(origin) && !url.starts_with("data:") && !url.starts_with("blob:");
        let foreign: Vec<_> = self.requests.iter().filter(is_foreign).collect();
        assert!(foreign.is_empty() && !self.requests.is_empty(), "requests to other hosts: {foreign:?}");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let group = rustix::process::Pid::from_child(&self.process);
        let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        let _ = self.process.wait();
    }
}
