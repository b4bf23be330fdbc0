//! The values of `classtype`: those of `classification.config`, and the standard ones.

use super::problem::{Parsed, Problem};
use super::values::number;
use std::collections::BTreeMap;

/// Most bytes of a description, which each rule of its class copies.
const DESCRIPTION_BYTES_MAX: usize = 512;

/// What a `classtype` gives to an alert.
#[derive(Clone)]
pub(super) struct Class {
    pub(super) priority: u8,
    pub(super) description: String,
}

#[derive(Default)]
pub(super) struct Classes(BTreeMap<String, Class>);

impl Classes {
    /// Reads a line such as `config classification: name,Description,2`.
    pub(super) fn define(&mut self, line: &str) -> Parsed<()> {
        let wrong = || Problem::expected("`config classification: NAME,TEXT,PRIORITY`", line);
        let (key, rest) = line.split_once(':').ok_or_else(wrong)?;
        let (name, rest) = rest.split_once(',').ok_or_else(wrong)?;
        let (text, priority) = rest.rsplit_once(',').ok_or_else(wrong)?;
        if key.split_whitespace().ne(["config", "classification"])
            || text.len() > DESCRIPTION_BYTES_MAX
        {
            return Err(wrong());
        }
        let class = Class { priority: number(priority)?, description: text.trim().to_owned() };
        self.0.entry(name.trim().to_ascii_lowercase()).or_insert(class);
        Ok(())
    }

    /// As in Suricata, an unknown name does not keep a rule from loading.
    pub(super) fn get(&self, name: &str) -> Class {
        self.0.get(name).cloned().unwrap_or_else(|| standard(name))
    }
}

/// Readers of alerts expect exactly these descriptions.
fn standard(name: &str) -> Class {
    let (priority, description) = match name {
        "attempted-admin" => (1, "Attempted Administrator Privilege Gain"),
        "attempted-dos" => (2, "Attempted Denial of Service"),
        "attempted-recon" => (2, "Attempted Information Leak"),
        "attempted-user" => (1, "Attempted User Privilege Gain"),
        "bad-unknown" => (2, "Potentially Bad Traffic"),
        "coin-mining" => (2, "Crypto Currency Mining Activity Detected"),
        "command-and-control" => (1, "Malware Command and Control Activity Detected"),
        "credential-theft" => (1, "Successful Credential Theft Detected"),
        "default-login-attempt" => (2, "Attempt to login by a default username and password"),
        "denial-of-service" => (2, "Detection of a Denial of Service Attack"),
        "domain-c2" => (1, "Domain Observed Used for C2 Detected"),
        "exploit-kit" => (1, "Exploit Kit Activity Detected"),
        "external-ip-check" => (2, "Device Retrieving External IP Address Detected"),
        "icmp-event" => (3, "Generic ICMP event"),
        "inappropriate-content" => (1, "Inappropriate Content was Detected"),
        "misc-activity" => (3, "Misc activity"),
        "misc-attack" => (2, "Misc Attack"),
        "network-scan" => (3, "Detection of a Network Scan"),
        "non-standard-protocol" => (2, "Detection of a non-standard protocol or event"),
        "not-suspicious" => (3, "Not Suspicious Traffic"),
        "policy-violation" => (1, "Potential Corporate Privacy Violation"),
        "protocol-command-decode" => (3, "Generic Protocol Command Decode"),
        "pup-activity" => (2, "Possibly Unwanted Program Detected"),
        "rpc-portmap-decode" => (2, "Decode of an RPC Query"),
        "shellcode-detect" => (1, "Executable code was detected"),
        "social-engineering" => (2, "Possible Social Engineering Attempted"),
        "string-detect" => (3, "A suspicious string was detected"),
        "successful-admin" => (1, "Successful Administrator Privilege Gain"),
        "successful-dos" => (2, "Denial of Service"),
        "successful-recon-largescale" => (2, "Large Scale Information Leak"),
        "successful-recon-limited" => (2, "Information Leak"),
        "successful-user" => (1, "Successful User Privilege Gain"),
        "suspicious-filename-detect" => (2, "A suspicious filename was detected"),
        "suspicious-login" => (2, "An attempted login using a suspicious username was detected"),
        "system-call-detect" => (2, "A system call was detected"),
        "targeted-activity" => (1, "Targeted Malicious Activity was Detected"),
        "tcp-connection" => (4, "A TCP connection was detected"),
        "trojan-activity" => (1, "A Network Trojan was detected"),
        "unknown" => (3, "Unknown Traffic"),
        "unsuccessful-user" => (1, "Unsuccessful User Privilege Gain"),
        "unusual-client-port-connection" => (2, "A client was using an unusual port"),
        "web-application-activity" => (2, "access to a potentially vulnerable web application"),
        "web-application-attack" => (1, "Web Application Attack"),
        _ => (3, "Unknown Classtype"),
    };
    Class { priority, description: description.to_owned() }
}
