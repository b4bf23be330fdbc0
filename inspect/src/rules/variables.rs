//! The named groups of addresses and ports, such as `$HOME_NET`.

use super::RulesError;
use super::sets::Sets;
use std::collections::BTreeMap;

/// The groups that rule sets expect, with the values that Suricata gives them.
const USUAL: &[(&str, &str)] = &[
    ("HOME_NET", "[192.168.0.0/16,10.0.0.0/8,172.16.0.0/12]"),
    ("EXTERNAL_NET", "!$HOME_NET"),
    ("HTTP_SERVERS", "$HOME_NET"),
    ("SMTP_SERVERS", "$HOME_NET"),
    ("SQL_SERVERS", "$HOME_NET"),
    ("DNS_SERVERS", "$HOME_NET"),
    ("TELNET_SERVERS", "$HOME_NET"),
    ("AIM_SERVERS", "$EXTERNAL_NET"),
    ("DC_SERVERS", "$HOME_NET"),
    ("DNP3_SERVER", "$HOME_NET"),
    ("DNP3_CLIENT", "$HOME_NET"),
    ("MODBUS_CLIENT", "$HOME_NET"),
    ("MODBUS_SERVER", "$HOME_NET"),
    ("ENIP_CLIENT", "$HOME_NET"),
    ("ENIP_SERVER", "$HOME_NET"),
    ("HTTP_PORTS", "80"),
    ("SHELLCODE_PORTS", "!80"),
    ("ORACLE_PORTS", "1521"),
    ("SSH_PORTS", "22"),
    ("DNP3_PORTS", "20000"),
    ("MODBUS_PORTS", "502"),
    ("FILE_DATA_PORTS", "[$HTTP_PORTS,110,143]"),
    ("FTP_PORTS", "21"),
    ("GENEVE_PORTS", "6081"),
    ("VXLAN_PORTS", "4789"),
    ("TEREDO_PORTS", "3544"),
];

/// Groups of addresses and ports by name. The default has Suricata's usual groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Variables(BTreeMap<String, String>);

impl Default for Variables {
    fn default() -> Self {
        Self(USUAL.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())).collect())
    }
}

impl Variables {
    /// Sets a group, in the syntax of a rule's header. It may name groups that are set later.
    ///
    /// # Errors
    /// If the text is neither a list of addresses nor one of ports.
    pub fn set(&mut self, name: &str, text: &str) -> Result<(), RulesError> {
        Sets::check(text)
            .map_err(|problem| RulesError::WrongVariable { reason: problem.reason })?;
        self.0.insert(name.trim_start_matches('$').to_owned(), text.to_owned());
        Ok(())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}
