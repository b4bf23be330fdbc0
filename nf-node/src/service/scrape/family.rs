//! Defines metrics: name, kind, labels and help.
//!
//! Names follow the rules of Prometheus: counters end in `_total`, and units are in names. Released
//! names and labels never change.

/// The type of a metric in Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// Describes a metric.
pub(crate) struct Definition {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) labels: &'static [&'static str],
    pub(crate) help: &'static str,
}

/// Declares the enum `Family` with the metrics of one part of the node.
macro_rules! families {
    ($($(#[doc = $help:literal])+ $family:ident: $kind:ident $name:literal $labels:tt,)*) => {
        /// A metric, with all values of its labels.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(clippy::enum_variant_names, reason = "the variants follow the names of metrics")]
        pub(super) enum Family { $($(#[doc = $help])+ $family,)* }

        impl Family {
            pub(super) const ALL: &[$crate::service::scrape::Definition] = &[$(
                $crate::service::scrape::Definition {
                    name: $name,
                    kind: $crate::service::scrape::Kind::$kind,
                    labels: &$labels,
                    help: concat!($($help),+).trim_ascii(),
                },
            )*];
        }

        impl From<Family> for &'static $crate::service::scrape::Definition {
            fn from(family: Family) -> Self {
                &Family::ALL[family as usize]
            }
        }
    };
}

pub(crate) use families;
