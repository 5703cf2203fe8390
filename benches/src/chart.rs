//! The manual's bar charts, as SVG.

use crate::report::{Figures, Report, distinct, rounded};
use harness::Res;
use std::path::Path;

const WIDTH: f64 = 720.0;
/// Where the bars begin, to the right of their labels.
const BARS_LEFT: f64 = 190.0;
const BAR_WIDTH_MAX: f64 = 460.0;
const BAR_HEIGHT: f64 = 14.0;
/// From the palette of Okabe and Ito, which colour-blind readers can tell apart.
const COLOURS: [&str; 3] = ["#0072b2", "#e69f00", "#009e73"];

/// One figure of one system.
#[derive(Clone, Debug)]
pub struct Bar {
    /// The label of the bars that stand together.
    pub group: String,
    /// The name in the legend.
    pub system: &'static str,
    /// The length.
    pub value: f64,
}

/// Horizontal bars on one linear scale from zero. Groups and systems keep the order of their first bars.
#[derive(Clone, Debug)]
pub struct Panel {
    /// What the bars measure.
    pub title: String,
    /// The bars, of at most three systems.
    pub bars: Vec<Bar>,
}

/// Writes a chart each of throughput, latency and CPU time into `folder`.
pub fn write_all(report: &Report, workloads: &[&str], folder: &Path) -> Res<()> {
    let chart = |name: &str, title: &str, figure: fn(Figures) -> f64| {
        write(folder, name, &[Panel::of(report, workloads, title, figure)])
    };
    chart("throughput.svg", "Operations per second (more is better)", |f| f.per_second)?;
    chart("latency.svg", "p99 latency in ms (less is better)", |f| f.p99_ms)?;
    chart("cpu.svg", "Server CPU time per operation in µs (less is better)", |f| f.cpu_us)
}

/// Writes a chart with these panels, one below the other.
pub fn write(folder: &Path, name: &str, panels: &[Panel]) -> Res<()> {
    let file = folder.join(name);
    std::fs::create_dir_all(folder)
        .and_then(|()| std::fs::write(&file, draw(panels)))
        .map_err(|e| format!("{}: {e}", file.display()))
}

/// The chart has its own background, so that it is also readable on a dark page.
fn draw(panels: &[Panel]) -> String {
    let (mut body, mut y) = (String::new(), 0.0);
    for panel in panels {
        y = panel.draw(y, &mut body);
    }
    let title = Vec::from_iter(panels.iter().map(|panel| panel.title.as_str())).join("; ");
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{y}\" viewBox=\"0 0 {WIDTH} {y}\" \
         font-family=\"sans-serif\" font-size=\"12\" role=\"img\">\n<title>{title}</title>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n{body}</svg>\n"
    )
}

fn text(x: f64, y: f64, style: &str, text: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y}\"{style}>{text}</text>\n")
}

fn rectangle(x: f64, y: f64, width: f64, colour: &str) -> String {
    format!("<rect x=\"{x}\" y=\"{y}\" width=\"{width:.1}\" height=\"{BAR_HEIGHT}\" fill=\"{colour}\"/>\n")
}

impl Panel {
    /// A group of bars for each of these workloads that was measured.
    fn of(report: &Report, workloads: &[&str], title: &str, figure: fn(Figures) -> f64) -> Panel {
        let mut bars = Vec::new();
        for &workload in workloads {
            for system in report.systems() {
                let value = report.figures(workload, system).map(figure);
                bars.extend(value.map(|value| Bar { group: workload.to_owned(), system, value }));
            }
        }
        Panel { title: title.to_owned(), bars }
    }

    /// Appends the panel's elements, and returns where it ends.
    fn draw(&self, top: f64, body: &mut String) -> f64 {
        let systems = distinct(self.bars.iter().map(|bar| bar.system));
        let largest = self.bars.iter().map(|bar| bar.value).fold(f64::MIN_POSITIVE, f64::max);
        *body += &text(BARS_LEFT, top + 22.0, " font-size=\"14\" font-weight=\"bold\"", &self.title);
        let mut x = BARS_LEFT;
        for (system, colour) in systems.iter().zip(COLOURS) {
            *body += &rectangle(x, top + 32.0, BAR_HEIGHT, colour);
            *body += &text(x + 20.0, top + 43.0, "", system);
            x += 100.0;
        }
        let mut y = top + 60.0;
        for group in distinct(self.bars.iter().map(|bar| bar.group.as_str())) {
            *body += &text(BARS_LEFT - 8.0, y + 11.0, " text-anchor=\"end\"", group);
            for (system, colour) in systems.iter().zip(COLOURS) {
                let bar = self.bars.iter().find(|bar| bar.group == group && bar.system == *system);
                let Some(bar) = bar else { continue };
                let width = BAR_WIDTH_MAX * bar.value / largest;
                *body += &rectangle(BARS_LEFT, y, width, colour);
                *body += &text(BARS_LEFT + width + 6.0, y + 11.0, "", &rounded(bar.value));
                y += BAR_HEIGHT + 2.0;
            }
            y += 10.0;
        }
        y
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_proportional_to_the_figures_of_the_selected_workloads() {
        let figures =
            |cpu_us| Figures { per_second: 1.0, p50_ms: 1.0, p99_ms: 1.0, cpu_us, busiest_thread_us: 1.0 };
        let mut report = Report::default();
        report.add("write", "kvnode", figures(50.0));
        report.add("write", "etcd", figures(200.0));
        report.add("batch", "etcd", figures(900.0));
        let svg = draw(&[Panel::of(&report, &["write", "not measured"], "CPU", |f| f.cpu_us)]);
        assert!(svg.contains("width=\"115.0\"") && svg.contains("width=\"460.0\""), "{svg}");
        assert!(!svg.contains("batch") && !svg.contains("not measured"), "{svg}");
    }

    #[test]
    fn each_panel_has_its_own_scale_and_place() {
        let panel = |value| Panel {
            title: "rate".to_owned(),
            bars: vec![Bar { group: "3 nodes".to_owned(), system: "kvnode", value }],
        };
        let svg = draw(&[panel(5000.0), panel(20.0)]);
        assert!(
            svg.contains("y=\"60\" width=\"460.0\"") && svg.contains("y=\"146\" width=\"460.0\""),
            "{svg}"
        );
    }
}
