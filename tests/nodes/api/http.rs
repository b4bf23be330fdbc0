//! A small HTTP client. It speaks version 1.0, so each body ends with its connection.

use super::eventually;
use crate::process::TIMEOUT;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

/// The address of a server, and the headers of each request to it.
#[derive(Clone)]
pub(crate) struct Client {
    pub(super) address: String,
    headers: String,
    tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
}

/// A response of which the head has arrived.
pub(crate) struct Response {
    pub(crate) status: u16,
    head: Vec<String>,
    pub(super) body: BufReader<Box<dyn Read + Send>>,
}

impl Client {
    pub(crate) fn new(address: &str) -> Self {
        Self { address: address.to_owned(), headers: String::new(), tls: None }
    }

    /// Returns a client of the same server that sends no credentials.
    pub(super) fn anonymous(&self) -> Self {
        Self { headers: String::new(), ..self.clone() }
    }

    pub(crate) fn with_token(&self, token: &str) -> Self {
        self.anonymous().with(&format!("Authorization: Bearer {token}"))
    }

    pub(crate) fn with(&self, header: &str) -> Self {
        Self { headers: format!("{}{header}\r\n", self.headers), ..self.clone() }
    }

    /// Returns a client that speaks TLS, trusts one certificate, and expects this name.
    pub(super) fn trusting(&self, pem: &str, name: &str) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
        #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
        let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        Self { tls: Some((Arc::new(config), name.to_owned().try_into().unwrap())), ..self.clone() }
    }

    pub(crate) fn wait_until_served(&self) {
        eventually(|| self.try_send("GET /v1/server", "", b"").ok().filter(|it| it.status == 200));
    }

    /// Returns the bytes of a request. `line` has its method and its path.
    pub(super) fn request(&self, line: &str, media_type: &str, body: &[u8]) -> Vec<u8> {
        let Self { address, headers, .. } = self;
        let length = body.len();
        let head = format!(
            "{line} HTTP/1.0\r\nHost: {address}\r\n{headers}Content-Type: {media_type}\r\n\
             Content-Length: {length}\r\n\r\n"
        );
        [head.as_bytes(), body].concat()
    }

    pub(super) fn exchange(&self, request: &[u8]) -> io::Result<Response> {
        let mut socket = TcpStream::connect(&self.address)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let stream: Box<dyn Read + Send> = if let Some((config, name)) = self.tls.clone() {
            let mut stream = StreamOwned::new(ClientConnection::new(config, name).unwrap(), socket);
            stream.write_all(request)?;
            Box::new(stream)
        } else {
            socket.write_all(request)?;
            Box::new(socket)
        };
        let mut body = BufReader::new(stream);
        let is_head = |line: &io::Result<String>| !line.as_ref().is_ok_and(String::is_empty);
        let head: Vec<_> = body.by_ref().lines().take_while(is_head).collect::<Result<_, _>>()?;
        let status = head.first().and_then(|line| line.split(' ').nth(1)?.parse().ok());
        Ok(Response { status: status.ok_or(io::ErrorKind::UnexpectedEof)?, head, body })
    }

    pub(super) fn try_send(
        &self,
        line: &str,
        media_type: &str,
        body: &[u8],
    ) -> io::Result<Response> {
        self.exchange(&self.request(line, media_type, body))
    }

    /// Sends a request without a body.
    pub(crate) fn call(&self, line: &str) -> Response {
        self.try_send(line, "text/plain", b"").unwrap()
    }

    /// Repeats a request while the cluster cannot serve it, as after the death of a node.
    pub(super) fn call_until_available(&self, line: &str) -> Response {
        eventually(|| Some(self.call(line)).filter(|it| it.status != 503))
    }

    pub(crate) fn send(&self, line: &str, body: &Value) -> Response {
        self.try_send(line, "application/json", body.to_string().as_bytes()).unwrap()
    }

    /// Returns the JSON at a path.
    #[track_caller]
    pub(super) fn get(&self, path: &str) -> Value {
        self.call(&format!("GET {path}")).json(200)
    }
}

impl Response {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Checks the status, and returns the body.
    #[track_caller]
    pub(crate) fn bytes(mut self, status: u16) -> Vec<u8> {
        let mut body = Vec::new();
        self.body.read_to_end(&mut body).unwrap();
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&body));
        body
    }

    #[track_caller]
    pub(crate) fn json(self, status: u16) -> Value {
        serde_json::from_slice(&self.bytes(status)).unwrap()
    }

    /// Checks that the response is a problem with this status, and these words in its detail.
    #[track_caller]
    pub(super) fn assert_problem(self, status: u16, words: &str) {
        let media_type = self.header("content-type").map(str::to_owned);
        let problem = self.json(status);
        assert_eq!(media_type.as_deref(), Some("application/problem+json"));
        assert_eq!(problem["status"], status);
        assert!(problem["detail"].as_str().unwrap().contains(words), "{problem}");
    }

    /// Reads a stream up to the event with these words, and returns that event.
    #[track_caller]
    pub(crate) fn event_with(&mut self, words: &str) -> Value {
        let mut lines = self.body.by_ref().lines().map(Result::unwrap);
        let line = lines.find(|line| line.starts_with("data: ") && line.contains(words));
        serde_json::from_str(&line.expect("the stream has ended")["data: ".len()..]).unwrap()
    }
}
