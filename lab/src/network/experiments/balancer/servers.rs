//! Two backends each of PostgreSQL, Redis and nginx. The first databases are the primaries.

use super::clients::{POSTGRES, REDIS, WEB};
use super::site::{BACKENDS, SERVERS, Site};
use crate::network::error::LabError;
use crate::network::servers::nginx_temporary_paths;
use crate::network::system_under_test::{Daemon, until};
use rustix::process::Signal;

/// The size of the file `large`.
pub(super) const LARGE_BYTES: usize = 4 << 20;

pub(super) struct Servers<'a> {
    site: &'a Site<'a>,
    databases: Vec<Daemon>,
    web: Vec<Daemon>,
}

impl<'a> Servers<'a> {
    pub(super) fn start(site: &'a Site<'a>) -> Result<Self, LabError> {
        let mut servers = Self { site, databases: Vec::new(), web: Vec::new() };
        servers.start_postgres()?;
        site.write("large", &"x".repeat(LARGE_BYTES))?;
        for address in BACKENDS {
            servers.start_web(address)?;
            let words = format!("redis-server --bind {address} --protected-mode no");
            servers.databases.push(site.start(SERVERS, &format!("redis-{address}"), &words)?);
            for question in [POSTGRES, REDIS, WEB] {
                until("a backend", || Ok(site.lab.at(SERVERS, || question.ask(address)).is_ok()))?;
            }
        }
        servers.promote_redis(0).map(|()| servers)
    }

    fn start_postgres(&mut self) -> Result<(), LabError> {
        let site = self.site;
        let [primary, standby] = BACKENDS;
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let version = versions.map(|it| it.path()).max().ok_or(LabError::Missing("postgres"))?;
        let as_postgres = |words: &str| {
            let user = "--reuid postgres --regid postgres --clear-groups";
            format!("setpriv {user} {}/bin/{words}", version.display())
        };
        let start = |address| {
            let options = "-F --unix_socket_directories= --log_min_messages=panic";
            let words = as_postgres(&format!("postgres -D {address} -h {address} {options}"));
            site.start(SERVERS, &format!("postgres-{address}"), &words)
        };
        site.run(SERVERS, &format!("install -d -o postgres -m 700 {primary} {standby}"))?;
        site.run(SERVERS, &as_postgres(&format!("initdb --no-sync {primary}")))?;
        let admitted = "host postgres,replication postgres 10.0.0.0/24 trust\n";
        site.write(&format!("{primary}/pg_hba.conf"), admitted)?;
        self.databases.push(start(primary)?);
        let fill = format!("pgbench -h {primary} -U postgres -i postgres");
        until("PostgreSQL", || Ok(site.run(SERVERS, &fill).is_ok()))?;
        site.run(
            SERVERS,
            &as_postgres(&format!("pg_basebackup -h {primary} -c fast -NRD {standby}")),
        )?;
        self.databases.push(start(standby)?);
        Ok(())
    }

    fn start_web(&mut self, address: &str) -> Result<(), LabError> {
        let name = format!("nginx-{address}");
        let text = format!(
            "daemon off; master_process off; user root; pid {name}.pid; events {{}}\n\
             http {{ access_log off; sendfile on; keepalive_requests 100000000;\n{}\
             server {{ listen {address}:80; root .; location = / {{ return 200 done; }} }} }}\n",
            nginx_temporary_paths(self.site.lab)
        );
        self.site.write(&name, &text)?;
        self.web.push(self.site.start(
            SERVERS,
            &name,
            &format!("nginx -e stderr -p . -c {name}"),
        )?);
        Ok(())
    }

    /// Makes one Redis the primary. The other one steps down first.
    pub(super) fn promote_redis(&self, backend: usize) -> Result<(), LabError> {
        let [primary, replica] = [backend, 1 - backend].map(|it| BACKENDS[it]);
        self.site.run(SERVERS, &format!("redis-cli -h {replica} replicaof {primary} 6379"))?;
        self.site.run(SERVERS, &format!("redis-cli -h {primary} replicaof no one")).map(drop)
    }

    pub(super) fn kill_web_server(&mut self) {
        self.web.pop();
    }
}

impl Drop for Servers<'_> {
    /// A killed PostgreSQL would leave its shared memory behind.
    fn drop(&mut self) {
        self.databases.iter().for_each(|database| database.signal(Signal::QUIT));
        self.databases.drain(..).for_each(Daemon::finish);
    }
}
