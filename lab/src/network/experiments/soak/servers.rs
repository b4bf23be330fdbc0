//! The third-party servers of the soak. All serve the same file.

use super::features::BACKENDS;
use super::features::feeds::{self, LIST_SERVER, POOL_ADDRESSES};
use super::settings::Variant;
use super::sites::{DMZ, POOLED};
use crate::network::address_plan::{Host, SERVER, SERVER_V6};
use crate::network::error::LabError;
use crate::network::namespaces::{Lab, expect, find_program};
use crate::network::servers::{dns_arguments, nginx_temporary_paths, prepare_ftp, write_content};
use crate::network::system_under_test::{Daemon, until};
use rustix::process::Signal;
use std::collections::BTreeMap;

/// The size of the file: several segments, within the depth of the inspection.
const FILE_BYTES: u64 = 6000;

pub(super) struct Servers<'a> {
    lab: &'a Lab,
    running: BTreeMap<String, Daemon>,
    pub(super) file: Vec<u8>,
}

/// Returns the script by which lftp prints the file, in active mode and with a single attempt.
fn active_download(server: &str) -> String {
    format!(
        "set cmd:fail-exit on\nset net:max-retries 1\nset net:timeout 40\n\
         set ftp:passive-mode off\nset ftp:auto-passive-mode off\n\
         open ftp://{server}\ncat -b file\n"
    )
}

impl<'a> Servers<'a> {
    pub(super) fn start(lab: &'a Lab) -> Result<Self, LabError> {
        // A client's address may change between its two connections, when the NAT's addresses do.
        let any_address = " -opasv_promiscuous=YES -oport_promiscuous=YES";
        let ftp = prepare_ftp(lab)? + " -olisten=NO -olisten_ipv6=YES" + any_address;
        let root = lab.directory().join("ftp");
        let path = root.join("file");
        let file = write_content(&path, FILE_BYTES).and_then(|_| std::fs::read(&path));
        let file = file.map_err(LabError::file(&path))?;
        lab.write("active4.lftp", &active_download(SERVER))?;
        lab.write("active6.lftp", &active_download(&format!("[{SERVER_V6}]")))?;
        let mut servers = Self { lab, running: BTreeMap::new(), file };
        let tftp = format!("-L -4 --address {SERVER} --user root --secure {}", root.display());
        servers.run("ftp", Host::Servers, "vsftpd", &ftp)?;
        servers.run("tftp", Host::Servers, "in.tftpd", &tftp)?;
        servers.run("dns", Host::Servers, "dnsmasq", &dns_arguments())?;
        servers.start_web("web", Host::Servers, "[::]:80 ipv6only=off", SERVER)?;
        servers.start_web("dmz", DMZ.host, "80", "127.0.0.1")?;
        BACKENDS.into_iter().try_for_each(|backend| servers.start_backend(backend))?;
        servers.start_feeds().map(|()| servers)
    }

    fn start_feeds(&mut self) -> Result<(), LabError> {
        feeds::write_files(self.lab, &Variant::default())?;
        self.lab.ip(POOLED.host, &format!("addr add {}/24 dev eth0\n", POOL_ADDRESSES[1]))?;
        self.start_web("list", Host::Clients, LIST_SERVER, LIST_SERVER)?;
        self.start_web("pool", POOLED.host, "80 proxy_protocol; listen 81", "127.0.0.1:81")?;
        let hosts = self.lab.directory().join("pool.hosts");
        let words = "-k --conf-file=/dev/null --no-resolv --no-hosts --user=root --pid-file -H";
        self.run("pool-dns", POOLED.host, "dnsmasq", &format!("{words} {}", hosts.display()))
    }

    /// Lets a server read its files again.
    pub(super) fn reload(&self, name: &str) {
        self.running[name].signal(Signal::HUP);
    }

    pub(super) fn start_backend(&mut self, backend: &str) -> Result<(), LabError> {
        self.start_web(backend, Host::Clients, backend, backend)
    }

    pub(super) fn kill(&mut self, name: &str) {
        self.running.remove(name);
    }

    /// Starts nginx, and waits until it answers at an address on its own host.
    fn start_web(
        &mut self,
        name: &str,
        host: Host,
        listen: &str,
        address: &str,
    ) -> Result<(), LabError> {
        let place = self.lab.directory().display().to_string();
        let text = format!(
            "daemon off;\nmaster_process off;\nuser root;\npid {place}/{name}.pid;\nevents {{}}\n\
             http {{\n  access_log off;\n{}  server {{\n    listen {listen};\n    \
             root {place}/ftp;\n    location /health {{ return 204; }}\n  }}\n}}\n",
            nginx_temporary_paths(self.lab)
        );
        let file = self.lab.write(&format!("{name}.conf"), &text)?;
        self.run(name, host, "nginx", &format!("-e stderr -c {}", file.display()))?;
        until(&format!("the web server {name}"), || {
            let mut ask = self.lab.command(host, "curl");
            ask.args(["--disable", "--noproxy", "*", "--max-time", "1"]);
            Ok(expect(ask.arg(format!("http://{address}/health"))).is_ok())
        })
    }

    fn run(
        &mut self,
        name: &str,
        host: Host,
        program: &'static str,
        arguments: &str,
    ) -> Result<(), LabError> {
        find_program(program)?;
        let mut command = self.lab.command(host, program);
        command.args(arguments.split_whitespace());
        let daemon = Daemon::start(self.lab, command, &format!("{name}.log"))?;
        self.running.insert(name.to_owned(), daemon);
        Ok(())
    }
}
