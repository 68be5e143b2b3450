//! Headless Chromium with a mouse and a keyboard, driven by the DevTools protocol over pipes.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};

use sbc_kit::command::in_namespace;
use sbc_tests::three::LONG;
use sbc_tests::wait_for;
use serde_json::{Value, json};

/// Chromium reads the protocol from descriptor 3 and writes it to 4. It goes when the test does.
const START: &str = "exec setpriv --pdeathsig KILL chromium --headless --no-sandbox --disable-gpu \
    --no-first-run --disable-background-networking --disable-component-update --disable-sync \
    --disable-dev-shm-usage --no-proxy-server --hide-scrollbars --remote-debugging-pipe \
    --user-data-dir=chromium about:blank 3<&0 4>&1 </dev/null >&2";

pub(super) struct Chromium {
    child: Child,
    input: ChildStdin,
    messages: Receiver<Value>,
    last_id: u64,
    session: Value,
    /// The errors that the browser would show on its console.
    pub(super) errors: Vec<String>,
    /// The questions that pages have asked, and the answer to the next ones.
    pub(super) questions: Vec<String>,
    pub(super) agrees: bool,
}

impl Chromium {
    pub(super) fn start(ns: &str, dir: &Path) -> Chromium {
        let mut child = in_namespace(ns, "sh")
            .args(["-c", START])
            .current_dir(dir)
            .env("HOME", dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(dir.join("chromium.log")).expect("a log"))
            .spawn()
            .expect("chromium");
        let output = BufReader::new(child.stdout.take().expect("its output"));
        let (sender, messages) = sync_channel(4_096);
        std::thread::spawn(move || {
            let mut messages = output.split(0).map_while(Result::ok);
            messages.try_for_each(|text| sender.send(serde_json::from_slice(&text).expect("JSON")))
        });
        let mut browser = Chromium {
            input: child.stdin.take().expect("its input"),
            child,
            messages,
            last_id: 0,
            session: Value::Null,
            errors: Vec::new(),
            questions: Vec::new(),
            agrees: true,
        };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", attach)["sessionId"].clone();
        for method in ["Page.enable", "Runtime.enable", "Log.enable", "Page.bringToFront"] {
            browser.call(method, json!({}));
        }
        browser
    }

    pub(super) fn call(&mut self, method: &str, params: Value) -> Value {
        self.try_call(method, params).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    fn try_call(&mut self, method: &str, params: Value) -> Result<Value, Value> {
        let id = self.send(method, params);
        loop {
            let message = self.messages.recv_timeout(LONG * 2);
            let mut message = message.unwrap_or_else(|error| panic!("{method}: {error}"));
            if message["id"] != id {
                self.notice(&message);
            } else if message["error"].is_null() {
                return Ok(message["result"].take());
            } else {
                return Err(message["error"].take());
            }
        }
    }

    fn send(&mut self, method: &str, params: Value) -> u64 {
        self.last_id += 1;
        let mut message = json!({ "id": self.last_id, "method": method, "params": params });
        if !self.session.is_null() {
            message["sessionId"] = self.session.clone();
        }
        self.input.write_all(format!("{message}\0").as_bytes()).expect("Chromium runs");
        self.last_id
    }

    fn notice(&mut self, event: &Value) {
        let params = &event["params"];
        match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => self.errors.push(params.to_string()),
            Some("Log.entryAdded") if params["entry"]["level"] == "error" => {
                self.errors.push(params.to_string());
            }
            Some("Page.javascriptDialogOpening") => {
                self.questions.push(params["message"].as_str().unwrap_or_default().to_owned());
                self.send("Page.handleJavaScriptDialog", json!({ "accept": self.agrees }));
            }
            _ => {}
        }
    }

    /// The value of an expression or of its promise; `Null` if it throws, or while the page changes.
    pub(super) fn eval(&mut self, expression: &str) -> Value {
        let params =
            json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        self.try_call("Runtime.evaluate", params).unwrap_or_default()["result"]["value"].clone()
    }

    /// The visible text of the first element that fits; empty if there is none.
    pub(super) fn text(&mut self, selector: &str) -> String {
        let text = self.eval(&format!("document.querySelector({selector:?}).innerText"));
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Path and query of the page.
    pub(super) fn address(&mut self) -> String {
        self.eval("location.pathname + location.search").as_str().unwrap_or_default().to_owned()
    }

    /// Does something that leads to another page, and waits for that page.
    pub(super) fn leave_by(&mut self, action: impl FnOnce(&mut Chromium)) {
        self.eval("window.isLeft = true");
        action(self);
        wait_for("the next page", LONG, || {
            (self.eval("!window.isLeft && document.readyState === 'complete'") == true)
                .then_some(())
        });
    }

    pub(super) fn open(&mut self, url: &str) {
        self.leave_by(|browser| drop(browser.call("Page.navigate", json!({ "url": url }))));
    }

    pub(super) fn reload(&mut self) {
        self.leave_by(|browser| drop(browser.call("Page.reload", json!({}))));
    }

    /// Clicks on the middle of the first element that fits and contains `text`.
    pub(super) fn click(&mut self, selector: &str, text: &str) {
        let find = format!(
            "{{ const all = [...document.querySelectorAll({selector:?})];
                const element = all.find((element) => element.textContent.includes({text:?}));
                element.scrollIntoView({{ block: 'center' }});
                const box = element.getBoundingClientRect();
                [box.x + box.width / 2, box.y + box.height / 2] }}"
        );
        let what = format!("{selector} with {text:?} at {}", self.address());
        let is_under_mouse = format!(
            "[...document.querySelectorAll({selector:?})]
                .some((element) => element.matches(':hover') && element.textContent.includes({text:?}))"
        );
        // A page that refreshes itself may move the element while the mouse is on its way.
        let place = wait_for(&what, LONG, || {
            let place = self.eval(&find);
            let moved = json!({ "type": "mouseMoved", "x": place.get(0)?, "y": place.get(1)? });
            self.call("Input.dispatchMouseEvent", moved);
            (self.eval(&is_under_mouse) == true).then_some(place)
        });
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": place[0], "y": place[1], "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    pub(super) fn follow(&mut self, selector: &str, text: &str) {
        self.leave_by(|browser| browser.click(selector, text));
    }

    pub(super) fn press(&mut self, key: &str) {
        let (code, text) = match key {
            "Tab" => (9, ""),
            "Enter" => (13, "\r"),
            "ArrowUp" => (38, ""),
            "ArrowDown" => (40, ""),
            _ => (0, key),
        };
        for (kind, text) in [("keyDown", text), ("keyUp", "")] {
            let event =
                json!({ "type": kind, "key": key, "text": text, "windowsVirtualKeyCode": code });
            // The page may be gone before the key is released.
            drop(self.try_call("Input.dispatchKeyEvent", event));
        }
    }

    pub(super) fn enter(&mut self) {
        self.leave_by(|browser| browser.press("Enter"));
    }

    pub(super) fn write(&mut self, text: &str) {
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// `scheme` is `light` or `dark`.
    pub(super) fn screen(&mut self, (width, height): (u32, u32), scheme: &str) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size);
        let features = json!([{ "name": "prefers-color-scheme", "value": scheme }]);
        self.call("Emulation.setEmulatedMedia", json!({ "features": features }));
    }

    /// Writes the top of the page as PNG.
    pub(super) fn screenshot(&mut self, file: &Path) {
        self.eval("document.activeElement.blur(); scrollTo(0, 0)");
        self.call("Input.dispatchMouseEvent", json!({ "type": "mouseMoved", "x": 0, "y": 0 }));
        let picture = self.call("Page.captureScreenshot", json!({}));
        let mut decoder = Command::new("base64");
        decoder.arg("-d").stdin(Stdio::piped()).stdout(File::create(file).expect("a file"));
        let mut decoder = decoder.spawn().expect("base64");
        let data = picture["data"].as_str().expect("a picture");
        decoder.stdin.take().expect("its input").write_all(data.as_bytes()).expect("written");
        assert!(decoder.wait().expect("its end").success());
    }
}

impl Drop for Chromium {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- Chromium's errors: {:?}", self.errors);
        }
        // It may have ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
