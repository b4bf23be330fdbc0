//! Draws line plots as SVG.

use core::ops::Range;
use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

const SIZE: (u32, u32) = (900, 480);
/// Colours of the lines. They also differ for the colour-blind, and on inverted screens.
const COLOURS: [RGBColor; 10] = [
    RGBColor(213, 94, 0),
    RGBColor(0, 114, 178),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(110, 64, 170),
    RGBColor(86, 180, 233),
    RGBColor(160, 130, 0),
    RGBColor(110, 110, 110),
    RGBColor(230, 159, 0),
    RGBColor(0, 0, 0),
];

/// A line plot.
pub(crate) struct Plot {
    pub(crate) title: String,
    /// Labels of the axes, with units.
    pub(crate) axes: [&'static str; 2],
    pub(crate) lines: Vec<Line>,
}

/// A line with its name in the legend.
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) points: Vec<(f64, f64)>,
}

impl Plot {
    /// Renders the plot as SVG text.
    pub(crate) fn draw(&self) -> String {
        let heights = 0.0..self.most(|point| point.1) * 1.05;
        self.draw_with(heights)
    }

    /// Renders the plot with a logarithmic vertical axis. All heights must be positive.
    pub(crate) fn draw_logarithmic(&self) -> String {
        let least = self.points().map(|point| point.1).fold(f64::MAX, f64::min);
        let heights: Range<f64> = least.min(1.0) * 0.8..self.most(|point| point.1) * 1.5;
        self.draw_with(heights.log_scale())
    }

    fn points(&self) -> impl Iterator<Item = &(f64, f64)> {
        self.lines.iter().flat_map(|line| &line.points)
    }

    fn most(&self, of: fn(&(f64, f64)) -> f64) -> f64 {
        self.points().map(of).fold(f64::EPSILON, f64::max)
    }

    fn draw_with<Y>(&self, heights: Y) -> String
    where
        Y: AsRangedCoord<Value = f64>,
        Y::CoordDescType: ValueFormatter<f64>,
    {
        let mut svg = String::new();
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let drawn = self.draw_on(&area, heights);
        drawn.expect("a text takes whatever is drawn");
        drop(area);
        svg
    }

    /// Returns the upper corner that the lines leave free.
    fn legend_position(&self) -> SeriesLabelPosition {
        let ends = self.lines.iter().filter_map(|line| line.points.first().zip(line.points.last()));
        let rise: f64 = ends.map(|(first, last)| last.1 - first.1).sum();
        if rise > 0.0 { SeriesLabelPosition::UpperLeft } else { SeriesLabelPosition::UpperRight }
    }

    fn draw_on<B: DrawingBackend, Y>(
        &self,
        area: &DrawingArea<B, Shift>,
        heights: Y,
    ) -> Result<(), DrawingAreaErrorKind<B::ErrorType>>
    where
        Y: AsRangedCoord<Value = f64>,
        Y::CoordDescType: ValueFormatter<f64>,
    {
        area.fill(&WHITE)?;
        let mut chart = ChartBuilder::on(area)
            .caption(&self.title, ("sans-serif", 18))
            .margin(12)
            .x_label_area_size(40)
            .y_label_area_size(60)
            .build_cartesian_2d(0.0..self.most(|point| point.0), heights)?;
        let [x, y] = self.axes;
        chart.configure_mesh().x_desc(x).y_desc(y).light_line_style(WHITE).draw()?;
        for (at, line) in self.lines.iter().enumerate() {
            let colour = COLOURS[at % COLOURS.len()];
            let series = LineSeries::new(line.points.iter().copied(), colour.stroke_width(2));
            chart.draw_series(series)?.label(&line.name).legend(move |(x, y)| {
                PathElement::new([(x, y), (x + 16, y)], colour.stroke_width(2))
            });
        }
        let mut legend = chart.configure_series_labels();
        legend.position(self.legend_position()).background_style(WHITE.mix(0.8)).draw()?;
        area.present()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_in_the_picture_with_its_name() {
        let line = |name: &str, height| Line {
            name: name.to_owned(),
            points: vec![(0.0, height), (1.0, height * 2.0)],
        };
        let plot = Plot {
            title: "What came".to_owned(),
            axes: ["seconds", "Mbit/s"],
            lines: vec![line("one <1>", 1.0), line("two", 3.0)],
        };
        let svg = plot.draw();
        assert!(svg.matches("<polyline").count() >= 4, "{svg}");
        for word in ["What came", "seconds", "Mbit/s", "one &lt;1&gt;", "two"] {
            assert!(svg.contains(word), "no {word:?} in {svg}");
        }
        assert!(plot.draw_logarithmic().matches("<polyline").count() >= 4);
        assert!(Plot { lines: vec![], ..plot }.draw().ends_with("</svg>\n"));
    }
}
