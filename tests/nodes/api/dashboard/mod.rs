//! The dashboard of `nearstate demo --watch`, by plain requests and in a browser.

mod browser;
mod chromium;
mod demo;
mod many_flows;
mod pages;
mod tenants;
