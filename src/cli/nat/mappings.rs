//! `nearstate nat mappings`: lists inside endpoints with their external endpoints.

use crate::cli::report_text::{list_end, silent_shards, success_if_complete};
use crate::cli::target::{TargetOptions, TenantOption};
use crate::cli::{CommandResult, to_json};
use clap::Args;
use nearstate_control::{Entry, MappingFilter, MappingList, NatMapping};
use nearstate_nf_node::nf::state_key::end_words;
use nearstate_placement::steering::ip_protocol::Named;
use nearstate_store::Endpoint;
use std::net::{IpAddr, SocketAddr};

/// The options of `nearstate nat mappings`.
#[derive(Debug, Args)]
#[command(
    after_help = "The list is read while packets change the mappings, so mappings that begin or \
    end meanwhile may be missing. The counters count packets and bytes from the inside that keep a \
    mapping alive; they may be some seconds old. Exit code 1 if the owner of a shard does not \
    answer."
)]
pub(in crate::cli) struct MappingsArgs {
    #[command(flatten)]
    tenant: TenantOption,
    #[command(flatten)]
    target: TargetOptions,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    /// List only mappings of this inside address
    #[arg(long, value_name = "IP")]
    inside: Option<IpAddr>,
    /// List only mappings with this external address, or with this address and port
    #[arg(long, value_name = "IP[:PORT]", value_parser = external)]
    external: Option<External>,
    /// Maximum number of mappings to list
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: usize,
}

/// The value of `--external`.
#[derive(Clone, Copy, Debug)]
struct External {
    address: IpAddr,
    port: Option<u16>,
}

fn external(text: &str) -> Result<External, &'static str> {
    if let Ok(end) = text.parse::<SocketAddr>() {
        return Ok(External { address: end.ip(), port: Some(end.port()) });
    }
    let address = text.parse().map_err(|_| "give an IP address or IP:PORT")?;
    Ok(External { address, port: None })
}

/// Runs the command.
pub(super) async fn run(args: &MappingsArgs) -> CommandResult {
    let mut filter = MappingFilter::default();
    filter.inside = args.inside;
    filter.external = args.external.map(|external| external.address);
    filter.external_port = args.external.and_then(|external| external.port);
    let client = args.tenant.of(args.target.client()?).await?;
    let list = client.nat_mappings(filter, args.limit).await?;
    let MappingList { mappings, is_all, no_answer, .. } = &list;
    if args.json {
        println!("{:#}", to_json(&list));
    } else {
        mappings.iter().for_each(|mapping| println!("{}", line(mapping)));
        print!("{}{}", list_end(mappings.len(), "mapping", *is_all), silent_shards(no_answer));
    }
    Ok(success_if_complete(&client, no_answer.is_empty()).await)
}

fn line(mapping: &NatMapping) -> String {
    let Entry { protocol, packets, bytes, .. } = mapping.entry;
    let words = |end: SocketAddr| end_words(protocol, Endpoint::new(end.ip(), end.port()));
    let [inside, external] = [mapping.inside, mapping.external].map(words);
    let mut line = format!("{:<5} {inside:<21} -> {external:<21}", Named(protocol));
    if let Some(remote) = mapping.remote {
        line += &format!("  with {remote}");
        line.extend(mapping.remote_port.map(|port| format!(":{port}")));
    }
    if let Some((packets, bytes)) = packets.zip(bytes) {
        line += &format!("  packets {packets}, bytes {bytes}");
    }
    line
}
