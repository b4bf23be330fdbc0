//! Third-party servers on the lab's outside host. Their configurations write files only in the
//! lab's own directory.

use super::address_plan::{Host, SERVER, SERVER_SECOND};
use super::error::LabError;
use super::namespaces::{Lab, expect, find_program};
use super::system_under_test::{Daemon, until};
use super::tunnels;
use nearstate_store::splitmix::splitmix64;
use std::io::Write;

/// The file that is downloaded.
pub(crate) const CONTENT: &str = "content";
/// The same file, sent at [`SLOW_KB_S`], so that packets flow for a known time.
pub(crate) const SLOW_CONTENT: &str = "slowly/content";
/// Speed of the slow download, in thousand bytes per second.
const SLOW_KB_S: u32 = 20;

/// A web server with one file.
pub(crate) struct WebServer {
    _daemon: Daemon,
    /// CRC-32 of the file.
    pub(crate) checksum: u32,
}

impl WebServer {
    /// Starts the server, and waits until it answers on its own host.
    pub(crate) fn start(lab: &Lab, bytes: u64) -> Result<Self, LabError> {
        Self::start_at(lab, Host::Servers, bytes)
    }

    /// Does [`WebServer::start`] on any host. An added host has its own directory.
    pub(crate) fn start_at(lab: &Lab, host: Host, bytes: u64) -> Result<Self, LabError> {
        find_program("nginx")?;
        find_program("curl")?;
        let folder = if host == Host::Servers { String::new() } else { format!("web-{host}/") };
        let directory = lab.directory().join(&folder);
        let root = directory.join("www");
        std::fs::create_dir_all(&root).map_err(LabError::file(&root))?;
        let path = root.join(CONTENT);
        let checksum = write_content(&path, bytes).map_err(LabError::file(&path))?;
        let place = directory.display();
        let temporary = nginx_temporary_paths(lab);
        // A single process has no children that could outlive it.
        let text = format!(
            "daemon off;\nmaster_process off;\nuser root;\npid {place}/nginx.pid;\n\
             error_log {place}/nginx.log;\nevents {{\n  worker_connections 4096;\n}}\n\
             http {{\n  access_log off;\n  sendfile on;\n  keepalive_requests 1000000;\n\
             {temporary}  server {{\n    listen 80;\n    listen [::]:80;\n    listen 8080;\n    \
             root {place}/www;\n    location /slowly/ {{\n      alias {place}/www/;\n      \
             limit_rate {SLOW_KB_S}k;\n    }}\n    location /steady/ {{\n      \
             alias {place}/ftp/;\n      limit_rate {FTP_RATE};\n    }}\n  }}\n}}\n"
        );
        let file = lab.write(&format!("{folder}nginx.conf"), &text)?;
        let mut command = lab.command(host, "nginx");
        command.arg("-c").arg(&file).arg("-e").arg(directory.join("nginx.log"));
        let mut daemon = Daemon::start(lab, command, &format!("{folder}nginx.out"))?;
        until("a web server", || {
            if !daemon.is_alive() {
                let log = directory.join("nginx.log");
                return Err(LabError::Failed(format!("nginx has ended: see {}", log.display())));
            }
            let mut ask = lab.command(host, "curl");
            ask.args(["-s", "--max-time", "1", "-I", &format!("http://127.0.0.1/{CONTENT}")]);
            Ok(expect(&mut ask).is_ok())
        })?;
        Ok(Self { _daemon: daemon, checksum })
    }
}

/// Returns the lines that keep the temporary files of nginx in the lab's directory.
pub(crate) fn nginx_temporary_paths(lab: &Lab) -> String {
    ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("  {kind}_temp_path {}/nginx.{kind};\n", lab.directory().display()))
        .concat()
}

/// Size of the file that test clients download.
const JUDGED_BYTES: u64 = 10_000;
/// Size of the FTP transfer, and its speed in bytes per second. The control connection is idle for
/// some seconds meanwhile. The server limits the speed, because the buffers of a slow client would
/// take the whole file at once.
const FTP_BYTES: u64 = 8_000_000;
const FTP_RATE: u64 = 2_000_000;

/// All installed servers for the test clients.
pub(crate) struct JudgeServers {
    _web: WebServer,
    _others: Vec<Daemon>,
}

impl JudgeServers {
    /// Starts the servers.
    pub(crate) fn start(lab: &Lab) -> Result<Self, LabError> {
        let web = WebServer::start(lab, JUDGED_BYTES)?;
        let place = lab.directory();
        let mut others = Vec::new();
        let mut start = |host: Host, program: &'static str, arguments: &str| {
            // sshd needs its full path, because it starts itself again.
            if let Ok(path) = find_program(program) {
                let mut command = lab.command(host, &path.to_string_lossy());
                command.args(arguments.split_whitespace());
                let log = format!("{program}{}.log", others.len());
                others.push(Daemon::start(lab, command, &log)?);
            }
            Ok::<(), LabError>(())
        };
        let server = SERVER;
        let second = SERVER_SECOND;
        let turn = format!(
            "-n --no-auth --stun-only --no-cli --no-tls --no-dtls -L {server} -L {second} \
             --log-file stdout --simple-log --pidfile {}",
            place.join("turn.pid").display()
        );
        start(Host::Servers, "turnserver", &turn)?;
        start(Host::Servers, "stund", &format!("-h {server} -a {second} -p 4478 -o 4479"))?;
        for port in [5201, 5202, 5203] {
            start(Host::Servers, "iperf3", &format!("--server --port {port}"))?;
        }
        // The firewall must block connections to this server from outside.
        start(Host::Clients, "iperf3", "--server --port 5204")?;
        start(Host::Servers, "dnsmasq", &dns_arguments())?;
        start(Host::Servers, "sshd", &prepare_ssh(lab)?)?;
        start(Host::Servers, "vsftpd", &prepare_ftp(lab)?)?;
        others.extend(tunnels::start_ipsec(lab)?);
        others.extend(tunnels::start_pptp(lab)?);
        Ok(Self { _web: web, _others: others })
    }
}

/// Arguments of a DNS server with one address, and a text record that needs several fragments.
pub(crate) fn dns_arguments() -> String {
    let text = (b'a'..=b'h').map(|letter| char::from(letter).to_string().repeat(250));
    let text = text.collect::<Vec<_>>().join(",");
    format!(
        "--keep-in-foreground --conf-file=/dev/null --no-resolv --no-hosts --user=root --pid-file \
         --edns-packet-max=4096 --bind-interfaces --listen-address={SERVER} \
         --address=/lab.test/192.0.2.80 \
         --txt-record=big.lab.test,{text}"
    )
}

/// Creates keys for this run, and the arguments of an SSH server that accepts them.
fn prepare_ssh(lab: &Lab) -> Result<String, LabError> {
    let place = lab.directory();
    if find_program("sshd").is_err() {
        return Ok(String::new());
    }
    for name in ["ssh.host", "ssh.user"] {
        let path = place.join(name);
        // The file may be left from an earlier run.
        let _ = std::fs::remove_file(&path);
        let mut make = std::process::Command::new("ssh-keygen");
        expect(make.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&path))?;
    }
    // Debian's sshd needs this directory, which its service normally creates.
    std::fs::create_dir_all("/run/sshd").map_err(LabError::file("/run/sshd"))?;
    let place = place.display();
    let text = format!(
        "ListenAddress {SERVER}:22\nHostKey {place}/ssh.host\nPidFile none\n\
         AuthorizedKeysFile {place}/ssh.user.pub\nStrictModes no\nUsePAM no\n\
         PasswordAuthentication no\nPermitRootLogin yes\n"
    );
    Ok(format!("-D -e -f {}", lab.write("sshd.conf", &text)?.display()))
}

/// Writes the configuration of an anonymous FTP server with one file. Its sessions stay in the
/// namespace of their host, where `lab down` finds them.
pub(crate) fn prepare_ftp(lab: &Lab) -> Result<String, LabError> {
    let place = lab.directory();
    for name in ["ftp", "empty"] {
        let path = place.join(name);
        std::fs::create_dir_all(&path).map_err(LabError::file(path))?;
    }
    let path = place.join("ftp/file");
    write_content(&path, FTP_BYTES).map_err(LabError::file(path))?;
    let place = place.display();
    let text = format!(
        "listen=YES\nlisten_address={SERVER}\nbackground=NO\nanonymous_enable=YES\n\
         local_enable=NO\nanon_root={place}/ftp\nsecure_chroot_dir={place}/empty\n\
         ftp_username=daemon\nxferlog_enable=NO\nseccomp_sandbox=NO\n\
         isolate_network=NO\nanon_max_rate={FTP_RATE}\n"
    );
    Ok(lab.write("vsftpd.conf", &text)?.display().to_string())
}

/// Writes pseudo-random bytes, so that missing or swapped parts change the checksum.
pub(crate) fn write_content(path: &std::path::Path, bytes: u64) -> std::io::Result<u32> {
    let mut file = std::io::BufWriter::new(std::fs::File::create(path)?);
    let mut hasher = crc32fast::Hasher::new();
    let mut state = 0;
    let mut left = bytes;
    while left > 0 {
        let word = splitmix64(&mut state).to_le_bytes();
        let part = &word[..left.min(8) as usize];
        file.write_all(part)?;
        hasher.update(part);
        left -= part.len() as u64;
    }
    file.flush()?;
    Ok(hasher.finalize())
}
