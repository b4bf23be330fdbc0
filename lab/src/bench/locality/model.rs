//! Predicts the speed for any accuracy of steering.
//!
//! The time per packet is taken as `local + more * (1 - share)`, where `share` is the share of
//! packets with local state. The fit makes the squares of the relative deviations least, so that
//! points near 100 %, where most clusters work, count as much as slow ones.

/// A fitted model of one series.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Model {
    /// Nanoseconds of a packet with local state.
    pub(crate) local_ns: f64,
    /// Additional nanoseconds of a packet with remote state.
    pub(crate) more_ns: f64,
    /// Largest relative deviation of the model from a measured point.
    pub(crate) error: f64,
}

impl Model {
    /// Fits the model to points: the share of packets with local state, and the nanoseconds per
    /// packet. Points of a single share give a constant.
    pub(crate) fn fit(points: &[(f64, f64)]) -> Self {
        assert!(!points.is_empty(), "a series has points");
        // Sums over the points, each weighted by the square of 1 / ns.
        let sum = |of: fn(f64, f64) -> f64| -> f64 {
            points.iter().map(|(share, ns)| of(1.0 - share, *ns) / (ns * ns)).sum()
        };
        let (n, x, xx) = (sum(|_, _| 1.0), sum(|x, _| x), sum(|x, _| x * x));
        let (y, xy) = (sum(|_, y| y), sum(|x, y| x * y));
        let spread = n * xx - x * x;
        let more_ns = if spread > f64::EPSILON * n * n { (n * xy - x * y) / spread } else { 0.0 };
        let mut model = Self { local_ns: (y - more_ns * x) / n, more_ns, error: 0.0 };
        let deviation = |(share, ns): &(f64, f64)| (model.ns(*share) / ns - 1.0).abs();
        model.error = points.iter().map(deviation).fold(0.0, f64::max);
        model
    }

    /// Returns the predicted nanoseconds per packet.
    pub(crate) fn ns(&self, share: f64) -> f64 {
        self.local_ns + self.more_ns * (1.0 - share)
    }

    /// Returns the predicted speed in million packets per second.
    pub(crate) fn mpps(&self, share: f64) -> f64 {
        1e3 / self.ns(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linear_points_are_met_exactly() {
        let points =
            [0.0, 0.25, 0.9, 0.99, 1.0].map(|share| (share, 80.0 + 3_000.0 * (1.0 - share)));
        let model = Model::fit(&points);
        assert!((model.local_ns - 80.0).abs() < 1e-6, "{model:?}");
        assert!((model.more_ns - 3_000.0).abs() < 1e-6, "{model:?}");
        assert!(model.error < 1e-9, "{model:?}");
        assert!((model.mpps(0.97) - 1e3 / 170.0).abs() < 1e-6);
    }

    #[test]
    fn one_point_gives_a_constant() {
        for share in [0.0, 0.3, 1.0] {
            let model = Model::fit(&[(share, 125.0)]);
            assert!((model.mpps(0.5) - 8.0).abs() < 1e-9, "{model:?}");
            assert!(model.more_ns == 0.0 && model.error < 1e-9, "{model:?}");
        }
    }

    #[test]
    fn the_error_is_the_largest_relative_deviation() {
        let model = Model::fit(&[(0.0, 200.0), (0.5, 100.0), (1.0, 100.0)]);
        let deviations = [(0.0, 200.0), (0.5, 100.0), (1.0, 100.0)]
            .map(|(share, ns)| (model.ns(share) / ns - 1.0).abs());
        assert!(model.error > 0.0);
        assert!(deviations.iter().all(|one| *one <= model.error), "{deviations:?} {model:?}");
    }
}
