//! Headless Chromium, driven through WebDriver.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Netns, eventually};
use serde_json::{Value, json};

use crate::diagnosis::dashboard::{Running, get};

const DRIVER: &str = "http://127.0.0.1:9515";

pub(super) struct Browser {
    netns: Netns,
    session: String,
    _driver: Running,
}

impl Browser {
    /// Starts it in a namespace. If that has only its loopback device, the browser reaches nothing else.
    pub(super) fn start(netns: &Netns, folder: &Path) -> Result<Self> {
        let log = File::create(folder.join("chromedriver.log"))?;
        let mut driver = Command::new("/usr/bin/chromedriver");
        driver.arg("--port=9515").env("HOME", folder).stdout(log.try_clone()?).stderr(log);
        let driver = Running::start(netns, &mut driver)?;
        eventually("ChromeDriver answers", READY_TIMEOUT, || get(netns, &format!("{DRIVER}/status"), &[]))?;
        // Labs run as root, and Chromium refuses that with its sandbox.
        let flags = "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run --disable-background-networking \
                     --disable-component-update --disable-sync --no-proxy-server --window-size=1280,1000";
        let profile = format!("--user-data-dir={}", folder.join("chromium").display());
        let args: Vec<_> = flags.split_whitespace().chain([profile.as_str()]).collect();
        let wanted = json!({
            "goog:chromeOptions": { "binary": "/usr/bin/chromium", "args": args },
            "goog:loggingPrefs": { "browser": "WARNING" },
        });
        let session = post(netns, "session", &json!({ "capabilities": { "alwaysMatch": wanted } }))?;
        let session = session["sessionId"].as_str().context("no session")?.to_owned();
        Ok(Self { netns: netns.clone(), session, _driver: driver })
    }

    pub(super) fn open(&self, url: &str) -> Result<()> {
        self.command("url", &json!({ "url": url })).map(drop)
    }

    /// Gives the page the screen of a phone.
    pub(super) fn use_phone(&self) -> Result<()> {
        let screen = json!({ "width": 360, "height": 740, "deviceScaleFactor": 2, "mobile": true });
        let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": screen });
        self.command("goog/cdp/execute", &command).map(drop)
    }

    /// Runs the body of a function in the page.
    pub(super) fn run(&self, script: &str) -> Result<Value> {
        self.command("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Types into the first element that a CSS selector finds.
    pub(super) fn type_into(&self, selector: &str, text: &str) -> Result<()> {
        self.command(&format!("element/{}/value", self.find(selector)?), &json!({ "text": text })).map(drop)
    }

    /// Clicks the first element that a CSS selector finds.
    pub(super) fn click(&self, selector: &str) -> Result<()> {
        self.command(&format!("element/{}/click", self.find(selector)?), &json!({})).map(drop)
    }

    /// The visible text of all elements that a CSS selector finds.
    pub(super) fn text(&self, selector: &str) -> Result<String> {
        let script = format!(
            "return [...document.querySelectorAll({})].map(it => it.innerText ?? it.textContent).join()",
            json!(selector)
        );
        Ok(self.run(&script)?.as_str().context("no text")?.to_owned())
    }

    pub(super) fn wait_for(&self, selector: &str, text: &str) -> Result<()> {
        eventually(&format!("{selector} shows {text:?}"), 2 * READY_TIMEOUT, || {
            ensure!(self.text(selector)?.contains(text), "the page shows: {}", self.text("body")?);
            Ok(())
        })
    }

    /// Fails if a script has failed, a file was missing, or the content security policy has refused something.
    pub(super) fn expect_no_errors(&self) -> Result<()> {
        let log = self.command("se/log", &json!({ "type": "browser" }))?;
        ensure!(log == json!([]), "{log}");
        Ok(())
    }

    fn find(&self, selector: &str) -> Result<String> {
        let found = self.command("element", &json!({ "using": "css selector", "value": selector }))?;
        let id = found.as_object().and_then(|found| found.values().next()?.as_str()).context("no element")?;
        Ok(id.to_owned())
    }

    fn command(&self, path: &str, body: &Value) -> Result<Value> {
        post(&self.netns, &format!("session/{}/{path}", self.session), body)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = get(&self.netns, &format!("{DRIVER}/session/{}", self.session), &["--request", "DELETE"]);
    }
}

fn post(netns: &Netns, path: &str, body: &Value) -> Result<Value> {
    let response = get(netns, &format!("{DRIVER}/{path}"), &["--json", &body.to_string()])?;
    Ok(serde_json::from_str::<Value>(&response)?["value"].take())
}
