//! Compiles the C shim against the installed DPDK, and links its shared libraries.

fn main() {
    println!("cargo::rerun-if-changed=src/shim.c");
    #[cfg(feature = "link")]
    link();
}

#[cfg(feature = "link")]
fn link() {
    let found = pkg_config::Config::new().atleast_version("21.11").probe("libdpdk");
    let dpdk = found.unwrap_or_else(|error| {
        panic!("the feature `dpdk` needs DPDK (Debian: libdpdk-dev pkg-config): {error}")
    });
    cc::Build::new()
        .file("src/shim.c")
        .includes(&dpdk.include_paths)
        // DPDK's own compiler flags include its configuration first and need SSE 4.
        .flag("-include")
        .flag("rte_config.h")
        .flag_if_supported("-march=corei7")
        .warnings(false)
        .compile("nearstate_dpdk_shim");
}
