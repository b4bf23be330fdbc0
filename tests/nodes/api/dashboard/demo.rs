//! Runs `nearstate demo --watch`, and sends requests to its dashboard.

use crate::api::http::{Client, Response};
use crate::process::PROGRAM;
use nearstate_test_rig::wait::WAIT;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Lines, Read};
use std::process::{Child, ChildStdout, Command, Stdio};

/// The address of each page that needs no input.
pub(super) const PAGES: [&str; 22] = [
    "/",
    "/map",
    "/flows",
    "/flows?view=top",
    "/flows?view=hosts",
    "/drops",
    "/why",
    "/alerts",
    "/functions",
    "/functions?function=firewall&zeros=1",
    "/backends",
    "/decisions",
    "/routing",
    "/edge",
    "/rules",
    "/items/rules",
    "/items/services",
    "/capacity",
    "/tenants",
    "/timeline",
    "/settings",
    "/map/drain?node=n2",
];
/// A note that would do harm as markup.
pub(super) const NOTE: &str = "</p><img src=x onerror=\"document.title=1\"> 'a' & b";

/// The first process id in the demo's output.
pub(super) fn pid_in(output: &str) -> i32 {
    output.split("pid ").nth(1).and_then(|rest| rest.split(')').next()?.parse().ok()).unwrap()
}

/// A running demo. Its nodes end with it.
pub(super) struct Demo {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    /// The login link that the demo has printed.
    pub(super) link: String,
    /// The dashboard's address, without a path.
    pub(super) url: String,
    /// The address of a node.
    node: String,
    /// The processes of the first nodes.
    pub(super) pids: [Pid; 3],
}

impl Drop for Demo {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
            let _ = self.child.wait();
        }
    }
}

impl Demo {
    pub(super) fn start() -> Self {
        let mut command = Command::new(PROGRAM);
        // Long leases hold on a busy machine.
        command.args(["demo", "--watch", "--slower", "4"]);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut line_with = |words: &str| {
            let line = output.by_ref().map(Result::unwrap).find(|line| line.contains(words));
            line.unwrap_or_else(|| panic!("the demo has ended before it printed {words:?}"))
        };
        let pid = |line: String| Pid::from_raw(pid_in(&line)).unwrap();
        let pids = [(); 3].map(|()| pid(line_with(" launched ")));
        let link = line_with("/login?code=").trim().to_owned();
        let node = line_with("nearstate watch").rsplit(' ').next().unwrap().to_owned();
        let url = link.split("/login").next().unwrap().to_owned();
        Self { child, output, link, url, node, pids }
    }

    /// Makes another login link, as the demo tells its user to.
    pub(super) fn link_for(&self, role: &str) -> String {
        let words = ["login", "--node", &self.node, "--url", &self.url, "--role", role];
        let output = Command::new(PROGRAM).args(words).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Ends the demo as Ctrl-C does, and returns the rest of its output.
    pub(super) fn interrupt(mut self) -> String {
        kill_process(Pid::from_child(&self.child), Signal::INT).unwrap();
        let rest = self.output.by_ref().map(Result::unwrap).collect::<Vec<_>>().join("\n");
        assert!(self.child.wait().unwrap().success(), "{rest}");
        rest
    }

    /// A visitor without a session.
    pub(super) fn stranger(&self) -> Visitor {
        Visitor::at(&self.url)
    }

    pub(super) fn log_in(&self, link: &str) -> Visitor {
        self.stranger().log_in(link)
    }
}

/// Sends requests as a browser does.
#[derive(Clone)]
pub(super) struct Visitor {
    client: Client,
    /// The site of the page that sends the forms.
    pub(super) origin: String,
}

pub(super) struct Answer {
    pub(super) response: Response,
    pub(super) html: String,
}

impl Answer {
    pub(super) fn header(&self, name: &str) -> &str {
        self.response.header(name).unwrap_or_else(|| panic!("no {name}: {}", self.html))
    }

    /// The text between two others, with its markup characters restored.
    pub(super) fn between(&self, before: &str, after: &str) -> String {
        let rest = self.html.split_once(before).unwrap_or_else(|| panic!("{}", self.html)).1;
        let text = rest.split(after).next().unwrap().to_owned();
        let escapes = [("&quot;", "\""), ("&lt;", "<"), ("&gt;", ">"), ("&amp;", "&")];
        escapes.iter().fold(text, |text, (escape, symbol)| text.replace(escape, symbol))
    }

    #[track_caller]
    pub(super) fn says(self, status: u16, words: &str) -> Self {
        assert_eq!(self.response.status, status, "{}", self.html);
        assert!(self.html.contains(words), "no {words:?} in {}", self.html);
        self
    }
}

impl Visitor {
    /// A visitor of this site without a session.
    pub(super) fn at(url: &str) -> Self {
        Self { client: Client::new(url.strip_prefix("http://").unwrap()), origin: url.to_owned() }
    }

    pub(super) fn log_in(self, link: &str) -> Self {
        let answer = self.post("/login", &[("code", link.split_once("code=").unwrap().1)]);
        let cookie = answer.header("set-cookie").split(';').next().unwrap();
        Self { client: self.client.with(&format!("Cookie: {cookie}")), ..self }
    }

    pub(super) fn get(&self, path: &str) -> Answer {
        self.send(&format!("GET {path}"), "")
    }

    pub(super) fn post(&self, path: &str, fields: &[(&str, &str)]) -> Answer {
        let encode = |text: &str| text.bytes().map(|it| format!("%{it:02x}")).collect::<String>();
        let fields = fields.iter().map(|(name, value)| format!("{name}={}", encode(value)));
        self.send(&format!("POST {path}"), &fields.collect::<Vec<_>>().join("&"))
    }

    /// Waits until a page has these words.
    #[track_caller]
    pub(super) fn sees(&self, path: &str, words: &str) -> Answer {
        WAIT.every_ms(200).until_ok(|| match self.get(path) {
            answer if answer.html.contains(words) => Ok(answer),
            answer => Err(format!("{path} lacks {words:?}: {}", answer.html)),
        })
    }

    fn send(&self, line: &str, body: &str) -> Answer {
        let client = self.client.with(&format!("Origin: {}", self.origin));
        let form = "application/x-www-form-urlencoded";
        let mut response = client.try_send(line, form, body.as_bytes()).unwrap();
        let mut html = String::new();
        response.body.read_to_string(&mut html).unwrap();
        Answer { response, html }
    }
}
