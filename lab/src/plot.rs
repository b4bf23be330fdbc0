//! Draws line plots as SVG.

use core::ops::Range;
use plotters::coord::Shift;
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

const SIZE: (u32, u32) = (900, 480);
// About the size of a legend: its margins with the sample of a line, a letter, and a row.
const LEGEND_MARGINS_PX: i32 = 60;
const LETTER_PX: i32 = 6;
const LEGEND_ROW_PX: i32 = 16;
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

    /// Returns the corner in which the legend covers the least of the lines. `place_of` gives the
    /// pixel of a point, counted from the upper left corner of an area of this `size`.
    fn legend_position(
        &self,
        size: (u32, u32),
        place_of: impl Fn(&(f64, f64)) -> (i32, i32),
    ) -> SeriesLabelPosition {
        let letters = self.lines.iter().map(|line| line.name.len()).max().unwrap_or(0) as i32;
        let width = LEGEND_MARGINS_PX + letters * LETTER_PX;
        let height = (self.lines.len() as i32 + 1) * LEGEND_ROW_PX;
        let left = 0..width;
        let right = size.0 as i32 - width..size.0 as i32;
        let upper = 0..height;
        let lower = size.1 as i32 - height..size.1 as i32;
        let corners = [
            (SeriesLabelPosition::UpperRight, &right, &upper),
            (SeriesLabelPosition::UpperLeft, &left, &upper),
            (SeriesLabelPosition::LowerRight, &right, &lower),
            (SeriesLabelPosition::LowerLeft, &left, &lower),
        ];
        let segments = self.lines.iter().flat_map(|line| line.points.windows(2));
        let drawn: Vec<_> =
            segments.flat_map(|ends| pixels(place_of(&ends[0]), place_of(&ends[1]))).collect();
        let best = corners.into_iter().min_by_key(|(_, columns, rows)| {
            drawn.iter().filter(|(x, y)| columns.contains(x) && rows.contains(y)).count()
        });
        best.expect("there are four corners").0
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
        let inner = chart.plotting_area();
        let origin = inner.get_base_pixel();
        let position = self.legend_position(inner.dim_in_pixel(), |point| {
            let (x, y) = inner.map_coordinate(point);
            (x - origin.0, y - origin.1)
        });
        let mut legend = chart.configure_series_labels();
        legend.position(position).background_style(WHITE.mix(0.8)).draw()?;
        area.present()
    }
}

/// Returns the pixels of a straight line.
fn pixels(from: (i32, i32), to: (i32, i32)) -> impl Iterator<Item = (i32, i32)> {
    let across = to.0 - from.0;
    let down = to.1 - from.1;
    let steps = across.abs().max(down.abs());
    (0..steps).map(move |step| (from.0 + across * step / steps, from.1 + down * step / steps))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_legend_is_in_a_corner_that_the_lines_leave_free() {
        let corner = |points: &[(f64, f64)]| {
            let lines = vec![Line { name: "a line".to_owned(), points: points.to_vec() }];
            let plot = Plot { title: String::new(), axes: ["x", "y"], lines };
            plot.legend_position((800, 400), |(x, y)| (*x as i32, 400 - *y as i32))
        };
        let rises = corner(&[(0.0, 0.0), (800.0, 400.0)]);
        assert!(matches!(rises, SeriesLabelPosition::UpperLeft));
        let falls = corner(&[(0.0, 400.0), (800.0, 0.0)]);
        assert!(matches!(falls, SeriesLabelPosition::UpperRight));
        let rises_at_once = corner(&[(0.0, 0.0), (10.0, 390.0), (800.0, 400.0)]);
        assert!(matches!(rises_at_once, SeriesLabelPosition::LowerRight));
    }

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
