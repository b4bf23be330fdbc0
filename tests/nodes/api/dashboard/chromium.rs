//! Drives a headless Chromium by its DevTools protocol: JSON over two pipes, each ended by a zero.

use nearstate_test_rig::wait::WAIT;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use tempfile::TempDir;

/// Chromium reads commands from descriptor 3, and answers on 4. It resolves no name, and so stays
/// on this machine. Its sandbox does not start as root.
const START: &str = "exec chromium --headless --no-sandbox --disable-gpu --no-first-run \
    --disable-background-networking --no-proxy-server --remote-debugging-pipe \
    --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.*' --user-data-dir=\"$0\" \
    3<&0 4>&1 </dev/null >/dev/null 2>&1";

/// A browser with one tab.
pub(super) struct Chromium {
    child: Child,
    answers: BufReader<ChildStdout>,
    session: Option<Value>,
    /// Errors of scripts, and what the server's policy has blocked.
    pub(super) errors: Vec<String>,
    _profile: TempDir,
}

impl Drop for Chromium {
    fn drop(&mut self) {
        // The browser ends when its commands end.
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

impl Chromium {
    pub(super) fn start() -> Self {
        let profile = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", START]).arg(profile.path());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let answers = BufReader::new(child.stdout.take().unwrap());
        let mut new = Self { child, answers, session: None, errors: Vec::new(), _profile: profile };
        let tab = new.call("Target.createTarget", json!({ "url": "about:blank" }));
        let wanted = json!({ "targetId": tab["targetId"], "flatten": true });
        new.session = Some(new.call("Target.attachToTarget", wanted)["sessionId"].take());
        for method in ["Runtime.enable", "Log.enable"] {
            new.call(method, json!({}));
        }
        new
    }

    /// Calls a method. The result is null if it fails, as it does between two pages.
    pub(super) fn call(&mut self, method: &str, params: Value) -> Value {
        let mut message = json!({ "id": 1, "method": method, "params": params });
        if let Some(session) = &self.session {
            message["sessionId"] = session.clone();
        }
        self.child.stdin.as_ref().unwrap().write_all(format!("{message}\0").as_bytes()).unwrap();
        loop {
            let mut bytes = Vec::new();
            self.answers.read_until(0, &mut bytes).unwrap();
            assert_eq!(bytes.pop(), Some(0), "Chromium has ended");
            let mut answer: Value = serde_json::from_slice(&bytes).unwrap();
            if answer["id"] == 1 {
                return answer["result"].take();
            }
            let is_blocked = answer["params"]["entry"]["source"] == "security";
            if is_blocked || answer["method"] == "Runtime.exceptionThrown" {
                self.errors.push(answer["params"].to_string());
            }
        }
    }

    /// The value of an expression in the page.
    pub(super) fn value(&mut self, script: &str) -> Value {
        let params = json!({ "expression": script, "returnByValue": true, "awaitPromise": true });
        self.call("Runtime.evaluate", params)["result"]["value"].take()
    }

    /// Waits until an expression is true in a page that has loaded.
    #[track_caller]
    pub(super) fn wait_for(&mut self, script: &str) {
        WAIT.every_ms(200).until_ok(|| {
            match self.value(&format!("document.readyState == 'complete' && {script}")) {
                Value::Bool(true) => Ok(()),
                _ => Err(format!("not {script}: {}", self.value("document.body.innerText"))),
            }
        });
    }

    /// Waits until the page shows these words.
    #[track_caller]
    pub(super) fn sees(&mut self, words: &str) {
        self.wait_for(&format!("document.body.innerText.includes({})", json!(words)));
    }

    #[track_caller]
    pub(super) fn open(&mut self, url: &str) {
        self.value("window.isEarlier = true");
        self.call("Page.navigate", json!({ "url": url }));
        self.wait_for("!window.isEarlier");
    }

    /// Saves a picture of the page as Base64 of a PNG, if `NEARSTATE_PICTURES` names a directory.
    pub(super) fn picture(&mut self, name: &str) {
        let Some(directory) = std::env::var_os("NEARSTATE_PICTURES") else { return };
        let name = name.replace(|symbol: char| !symbol.is_alphanumeric(), "-") + ".png.base64";
        let picture = self.call("Page.captureScreenshot", json!({}));
        let path = std::path::Path::new(&directory).join(name);
        std::fs::write(path, picture["data"].as_str().unwrap()).unwrap();
    }

    pub(super) fn press_tab(&mut self) {
        self.press(&json!({ "key": "Tab", "windowsVirtualKeyCode": 9 }));
    }

    pub(super) fn press_enter(&mut self) {
        self.press(&json!({ "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r" }));
    }

    fn press(&mut self, key: &Value) {
        for kind in ["keyDown", "keyUp"] {
            let mut event = key.clone();
            event["type"] = kind.into();
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Presses Tab until the focus is on the element with this text or name.
    #[track_caller]
    pub(super) fn tab_to(&mut self, label: &str) {
        let is_it = format!("(it => [it.innerText.trim(), it.name].includes({}))", json!(label));
        self.wait_for(&format!(
            "[...document.querySelectorAll(':any-link, :enabled')].some({is_it})"
        ));
        let is_reached = (0..300).any(|_| {
            self.press_tab();
            self.value(&format!("{is_it}(document.activeElement)")) == true
        });
        assert!(is_reached, "the keyboard does not reach {label:?}");
    }

    /// Uses a link or a button by keyboard.
    #[track_caller]
    pub(super) fn choose(&mut self, label: &str) {
        self.tab_to(label);
        self.press_enter();
    }

    pub(super) fn type_text(&mut self, text: &str) {
        self.call("Input.insertText", json!({ "text": text }));
    }
}
