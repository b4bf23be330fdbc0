//! Checks that the files with the version of this build agree with Cargo.

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
fn the_chart_and_the_changelog_have_the_version_of_the_program() {
    let chart = include_str!("../../packaging/helm/nearstate/Chart.yaml");
    assert!(
        chart.contains(&format!("\nversion: {VERSION}\nappVersion: \"{VERSION}\"\n")),
        "{chart}"
    );
    let newest = include_str!("../../CHANGELOG.md").lines().find(|line| line.starts_with("## "));
    assert!(newest.unwrap().starts_with(&format!("## {VERSION} ")), "{newest:?}");
}
