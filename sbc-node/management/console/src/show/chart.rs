//! Charts as SVG. Horizontal positions are percentages, so a chart fits any width while its text keeps
//! its size.

use askama::Template;
use askama::filters::HtmlSafe;

use super::time::Time;
use super::tone::Tone;
use super::words;

/// Height of the area with the values, in pixels.
const HEIGHT: f64 = 120.0;
const STRIP_HEIGHT: f64 = 22.0;
/// A value above zero is at least this high, so that one failed call among thousands shows.
const BAR_HEIGHT_MIN: f64 = 1.5;
/// The part of its column that a bar fills.
const BAR_SHARE: f64 = 0.76;

/// One column of a chart.
pub(crate) struct Step {
    pub(crate) label: Time,
    /// Whether the axis shows the label.
    pub(crate) is_marked: bool,
    /// The search for the calls of this step.
    pub(crate) address: String,
}

pub(crate) struct Series {
    pub(crate) name: &'static str,
    pub(crate) tone: Tone,
    /// One for each step; `None` where nothing was measured.
    pub(crate) values: Vec<Option<f64>>,
}

/// The kind of an event that may explain a turn in a chart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkKind {
    Version,
    Alarm,
}

/// The events of one kind in one step.
#[derive(Clone)]
pub(crate) struct Mark {
    pub(crate) kind: MarkKind,
    /// The index of the step.
    pub(crate) step: usize,
    pub(crate) text: String,
    pub(crate) address: String,
}

#[derive(Template)]
#[template(path = "parts/chart.html")]
pub(crate) struct Chart {
    title: String,
    unit: &'static str,
    series: Vec<Series>,
    columns: Vec<Column>,
    /// The value at the upper edge.
    top: f64,
    bars: Vec<Bar>,
    points: Vec<Point>,
    /// Each with its horizontal position.
    marks: Vec<(f64, Mark)>,
}

struct Column {
    x: f64,
    width: f64,
    step: Step,
    /// The values, for a tooltip; empty if there are none.
    values: String,
}

#[derive(Clone)]
struct Bar {
    x: f64,
    y: f64,
    width: f64,
    height: f64,
    tone: Tone,
}

struct Point {
    x: f64,
    y: f64,
    /// The point of the step before, if it has one.
    previous: Option<(f64, f64)>,
    tone: Tone,
}

impl Chart {
    /// Counts, stacked in the order of the series.
    pub(crate) fn bars(title: String, steps: Vec<Step>, series: Vec<Series>) -> Chart {
        let sum = |index| series.iter().filter_map(|series| series.at(index)).sum::<f64>();
        let highest = (0..steps.len()).map(sum).fold(2.0, f64::max);
        let mut chart = Chart::new(title, "", round_up(highest), steps, series);
        for (index, column) in chart.columns.iter().enumerate() {
            let mut y = HEIGHT;
            for series in &chart.series {
                let Some(value) = series.at(index).filter(|value| *value > 0.0) else { continue };
                let height = (value / chart.top * HEIGHT).max(BAR_HEIGHT_MIN);
                y -= height;
                chart.bars.push(Bar::within(column.x, column.width, y, height, series.tone));
            }
        }
        chart
    }

    /// Ratios and means. The scale reaches at least to `least_top`.
    pub(crate) fn lines(
        title: &str,
        unit: &'static str,
        least_top: f64,
        steps: Vec<Step>,
        series: Vec<Series>,
    ) -> Chart {
        let values = series.iter().flat_map(|series| series.values.iter().flatten().copied());
        let highest = values.fold(0.0, f64::max);
        let top = if highest <= least_top { least_top } else { round_up(highest) };
        let mut chart = Chart::new(title.to_owned(), unit, top, steps, series);
        for series in &chart.series {
            let mut previous = None;
            for (index, column) in chart.columns.iter().enumerate() {
                let position =
                    series.at(index).map(|v| (column.middle(), HEIGHT * (1.0 - v / top)));
                if let Some((x, y)) = position {
                    chart.points.push(Point { x, y, previous, tone: series.tone });
                }
                previous = position;
            }
        }
        chart
    }

    fn new(
        title: String,
        unit: &'static str,
        top: f64,
        steps: Vec<Step>,
        series: Vec<Series>,
    ) -> Chart {
        let width = 100.0 / steps.len().max(1) as f64;
        let mut columns = Vec::new();
        for (index, step) in steps.into_iter().enumerate() {
            let values = series.iter().filter_map(|series| {
                Some(format!("{}: {}", series.name, figure(series.at(index)?, unit)))
            });
            columns.push(Column {
                x: index as f64 * width,
                width,
                step,
                values: values.collect::<Vec<_>>().join(", "),
            });
        }
        Chart {
            title,
            unit,
            series,
            columns,
            top,
            bars: Vec::new(),
            points: Vec::new(),
            marks: Vec::new(),
        }
    }

    pub(crate) fn marked(mut self, marks: &[Mark]) -> Chart {
        let position = |mark: &Mark| Some((self.columns.get(mark.step)?.middle(), mark.clone()));
        self.marks = marks.iter().filter_map(position).collect();
        self
    }

    /// The kinds of its marks, for the legend.
    fn mark_kinds(&self) -> Vec<MarkKind> {
        let is_used = |kind: &MarkKind| self.marks.iter().any(|(_, mark)| mark.kind == *kind);
        [MarkKind::Version, MarkKind::Alarm].into_iter().filter(is_used).collect()
    }

    /// The horizontal lines: height and label.
    fn grid(&self) -> [(f64, String); 3] {
        [0.0, 0.5, 1.0].map(|share| (HEIGHT * (1.0 - share), figure(self.top * share, "")))
    }

    fn is_empty(&self) -> bool {
        self.bars.is_empty() && self.points.is_empty()
    }
}

impl MarkKind {
    /// Its name in the legend, and its class.
    fn name(self) -> &'static str {
        match self {
            MarkKind::Version => "version",
            MarkKind::Alarm => "alarm",
        }
    }

    fn sign(self) -> char {
        match self {
            MarkKind::Version => '★',
            MarkKind::Alarm => '▼',
        }
    }

    /// The height of its sign. The kinds differ, because one step may have both.
    fn y(self) -> f64 {
        match self {
            MarkKind::Version => 0.0,
            MarkKind::Alarm => 12.0,
        }
    }
}

impl Series {
    fn at(&self, index: usize) -> Option<f64> {
        self.values.get(index).copied().flatten()
    }
}

impl Column {
    fn middle(&self) -> f64 {
        self.x + self.width / 2.0
    }
}

impl Bar {
    fn within(x: f64, column_width: f64, y: f64, height: f64, tone: Tone) -> Bar {
        let width = column_width * BAR_SHARE;
        Bar { x: x + (column_width - width) / 2.0, y, width, height, tone }
    }
}

/// A small chart without axes, for a cell of a table.
#[derive(Clone, Template)]
#[template(path = "parts/strip.html")]
pub(crate) struct Strip {
    title: &'static str,
    bars: Vec<Bar>,
}

impl Strip {
    /// Each step has a share of the full height, and a tone.
    pub(crate) fn new(title: &'static str, steps: &[Option<(f64, Tone)>]) -> Strip {
        let width = 100.0 / steps.len().max(1) as f64;
        let bars = steps.iter().enumerate().filter_map(|(index, step)| {
            let (share, tone) = (*step)?;
            let height = (share * STRIP_HEIGHT).clamp(BAR_HEIGHT_MIN, STRIP_HEIGHT);
            Some(Bar::within(index as f64 * width, width, STRIP_HEIGHT - height, height, tone))
        });
        Strip { title, bars: bars.collect() }
    }
}

impl HtmlSafe for Chart {}
impl HtmlSafe for Strip {}

/// Rounds up to 1, 2, 4, 6 or 8 times a power of ten, so that half of the result is round too.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    let mut round = [1.0, 2.0, 4.0, 6.0, 8.0].into_iter().map(|factor| factor * power);
    round.find(|round| *round >= value).unwrap_or(10.0 * power)
}

fn figure(value: f64, unit: &str) -> String {
    if value >= 10_000.0 {
        return format!("{:.0}k {unit}", value / 1_000.0).trim_end().to_owned();
    }
    let decimals = usize::from(value.fract() != 0.0);
    words::measure(Some(value), decimals, unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(count: u64) -> Vec<Step> {
        (0..count)
            .map(|n| Step { label: Time::minute(n), is_marked: false, address: format!("/{n}") })
            .collect()
    }

    #[test]
    fn bars_are_stacked_on_a_round_scale_and_a_single_call_shows() {
        let answered = Series { name: "a", tone: Tone::Good, values: vec![Some(3_000.0), None] };
        let failed = Series { name: "f", tone: Tone::Bad, values: vec![Some(1.0), None] };
        let chart = Chart::bars(String::new(), steps(2), vec![answered, failed]);
        assert_eq!(chart.grid().map(|(_, label)| label), ["0", "2000", "4000"]);
        let bars: Vec<_> = chart.bars.iter().map(|bar| (bar.y, bar.height)).collect();
        assert_eq!(bars, [(30.0, 90.0), (28.5, 1.5)]);
        assert_eq!(chart.columns[0].values, "a: 3000, f: 1");
    }

    #[test]
    fn a_line_is_broken_where_nothing_was_measured() {
        let values = vec![Some(50.0), Some(100.0), None, Some(0.0)];
        let series = Series { name: "ASR", tone: Tone::Good, values };
        let chart = Chart::lines("", "%", 100.0, steps(4), vec![series]);
        let points: Vec<_> = chart.points.iter().map(|p| (p.y, p.previous.is_some())).collect();
        assert_eq!(points, [(60.0, false), (0.0, true), (120.0, false)]);
    }
}
