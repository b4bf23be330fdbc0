//! The domains that the firewall has denied, logged or learned, and the rules that allow them.

use crate::client::{ClusterClient, RequestError, To};
use futures::future::join_all;
use nearstate_nf_node::service::domains::{DomainPage, DomainQuestion, SeenDomain};
use nearstate_placement::Member;
use serde::Serialize;
use std::collections::BTreeMap;

/// The sums over the running nodes.
#[derive(Clone, Debug, Default, Serialize)]
#[doc(hidden)]
pub struct DomainReport {
    pub domains: BTreeMap<String, SeenDomain>,
    pub forgotten: u64,
    pub no_answer: Vec<String>,
}

impl DomainReport {
    /// Returns settings that allow each domain at its ports: a set and a rule for each port.
    pub fn allowing_settings(&self) -> String {
        let mut services = BTreeMap::<_, String>::new();
        for (name, seen) in self.domains.iter().filter(|(name, _)| !name.starts_with('(')) {
            let remark = if seen.allowed == 0 { " # denied so far" } else { "" };
            for (protocol, ports) in [("tcp", &seen.tcp_ports), ("udp", &seen.udp_ports)] {
                for port in ports {
                    *services.entry((protocol, port)).or_default() +=
                        &format!("  {name:?},{remark}\n");
                }
            }
        }
        let mut rules = String::new();
        let mut sets = String::new();
        for ((protocol, port), names) in services {
            let set = format!("learned-{protocol}-{port}");
            rules += &format!("  \"allow out {protocol} port {port} domain @{set}\",\n");
            sets += &format!(
                "\n[[chain.set]]\nname = \"{set}\"\ndomains = true\nelements = [\n{names}]\n"
            );
        }
        let advice = "  # Name your resolvers, and allow other flows without a domain.\n  \
            \"allow out tcp,udp port 53\",\n  \"reject out any\",\n";
        format!(
            "# Merge this into your settings.\n\
             [chain.firewall]\nrules = [\n{rules}{advice}]\n{sets}"
        )
    }
}

impl ClusterClient {
    #[doc(hidden)]
    pub async fn domains(&self) -> Result<DomainReport, RequestError> {
        let map = self.map().await?;
        let members = Vec::from_iter(map.members.iter().filter(|it| it.state.is_live()));
        let answers = join_all(Vec::from_iter(members.iter().map(|it| self.domains_at(it)))).await;
        let mut all = DomainReport::default();
        for (member, answer) in members.iter().zip(answers) {
            all.no_answer.extend(answer.is_err().then(|| member.name.clone()));
            let DomainPage { domains, forgotten } = answer.unwrap_or_default();
            all.forgotten += forgotten;
            domains.into_iter().for_each(|(name, it)| all.domains.entry(name).or_default().add(it));
        }
        Ok(all)
    }

    async fn domains_at(&self, member: &Member) -> Result<DomainPage, RequestError> {
        let mut domains = BTreeMap::<String, _>::new();
        loop {
            let after = domains.keys().next_back().cloned().unwrap_or_default();
            let question = self.about(DomainQuestion::SeenDomains { after });
            let page = self.send(To::member(member), &question).await?.answer;
            if page.domains.is_empty() {
                return Ok(DomainPage { domains, ..page });
            }
            domains.extend(page.domains);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nearstate_nf_node::chain::Chain;
    use nearstate_nf_node::config::cluster_document::ClusterDocument;

    #[test]
    fn the_printed_rules_are_valid_settings_with_each_name() {
        let seen = SeenDomain { tcp_ports: [80].into(), udp_ports: [443].into(), ..<_>::default() };
        let domains = ["a.test", "b.test", "(no name)"].map(|it| (it.to_owned(), seen.clone()));
        let text = DomainReport { domains: domains.into(), ..<_>::default() }.allowing_settings();
        let text = format!("[chain]\nfunctions = ['firewall']\n{text}");
        let chain = ClusterDocument::parse(&text).unwrap().chain;
        Chain::new(&chain, 16).unwrap();
        let read = ClusterDocument::text_of(&chain);
        let words = ["a.test", "b.test", "no name", "@learned-tcp-80", "@learned-udp-443"];
        assert_eq!(words.map(|it| read.matches(it).count()), [2, 2, 0, 1, 1], "{read}");
    }
}
