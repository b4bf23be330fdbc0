//! Lists the commands in groups, the everyday ones first.

use clap::Command;
use nearstate_text::wrapped;

/// Scripts find the lists by the end of their headings.
const GROUPS: [(&str, &str); 7] = [
    (
        "Everyday",
        "status login rule forward set sets service backend pool tenant token config \
         explain watch",
    ),
    ("Setup", "demo init join invite doctor import take-over"),
    ("Traffic", "rules domains backends decisions nat nf meter usage trace end"),
    ("Routing", "routes neighbours bgp edge steer"),
    (
        "Cluster",
        "node ready reload key upgrade backup drain undrain rebalance slots shards replicas \
         capacity orchestrate",
    ),
    ("Repair", "store forget start-anew"),
    ("Other", "inspect lab sim bench completion manual"),
];
const NAME_COLUMNS: usize = 13;
const ABOUT_COLUMNS: usize = 64;

pub(super) fn with_groups(program: Command) -> Command {
    let [header, literal] = [program.get_styles().get_header(), program.get_styles().get_literal()];
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading} commands:{header:#}\n");
        for command in names.split(' ').filter_map(|it| program.find_subcommand(it)) {
            let about =
                wrapped(&command.get_about().unwrap_or_default().to_string(), ABOUT_COLUMNS);
            let about = about.join(&format!("\n  {:NAME_COLUMNS$}", ""));
            template +=
                &format!("  {literal}{:NAME_COLUMNS$}{literal:#}{about}\n", command.get_name());
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_stands_in_one_group() {
        let program = crate::cli::definition();
        let mut all = Vec::from_iter(program.get_subcommands().map(Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(all, grouped);
    }
}
