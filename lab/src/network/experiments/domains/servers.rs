//! Servers of HTTP in all versions, which answer for any name.

use crate::network::address_plan::{Host, SERVER};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect};
use crate::network::servers::nginx_temporary_paths;
use crate::network::system_under_test::{Daemon, until};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use std::net::TcpStream;

/// The content of each page.
pub(super) const PAGE: &str = "served";
/// It has a line for each request with the forbidden name.
pub(super) const ACCESS_LOG: &str = "forbidden.log";

fn openssl(lab: &Lab, words: &str) -> Result<Vec<u8>, LabError> {
    let mut command = lab.command(Host::Servers, "openssl");
    Ok(expect(command.args(words.split(' ')).current_dir(lab.directory()))?.stdout)
}

/// Returns the hash by which Chromium trusts the servers' key, also for QUIC.
pub(super) fn key_hash(lab: &Lab) -> Result<String, LabError> {
    openssl(lab, "pkey -in web.key -pubout -outform der -out web.der")?;
    openssl(lab, "dgst -sha256 -binary web.der").map(|hash| STANDARD.encode(hash))
}

pub(super) fn start(lab: &Lab) -> Result<[Daemon; 2], LabError> {
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout web.key";
    openssl(lab, &format!("req -x509 {key} -out web.crt -subj /CN=lab"))?;
    let root = lab.directory().join("pages");
    std::fs::create_dir_all(&root).map_err(LabError::file(&root))?;
    lab.write("pages/index.html", PAGE)?;
    let text = format!(
        "daemon off;\nmaster_process off;\nuser root;\npid {:?};\nevents {{}}\nhttp {{\n{}\
         map $host $is_forbidden {{ {} 1; }}\naccess_log {:?} combined if=$is_forbidden;\n\
         ssl_certificate web.crt;\nssl_certificate_key web.key;\n\
         server {{\nlisten 80;\nlisten 81 http2;\nlisten 443 ssl;\nssl_protocols TLSv1.3;\n\
         return 200 '{PAGE}';\n}}\n}}\n",
        lab.directory().join("domains.pid"),
        nginx_temporary_paths(lab),
        super::FORBIDDEN,
        lab.write(ACCESS_LOG, "")?,
    );
    let mut web = lab.command(Host::Servers, "nginx");
    web.args(["-e", "stderr", "-c"]).arg(lab.write("domains.conf", &text)?);
    let mut quic = lab.command(Host::Servers, "gtlsserver");
    quic.args(["-q", "-d", "pages", SERVER, "4433", "web.key", "web.crt"]);
    quic.current_dir(lab.directory());
    let all = [Daemon::start(lab, quic, "quic.log")?, Daemon::start(lab, web, "nginx.log")?];
    until("nginx", || Ok(lab.at(Host::Servers, || TcpStream::connect((SERVER, 443))).is_ok()))?;
    Ok(all)
}
