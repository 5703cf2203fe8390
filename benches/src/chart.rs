//! The manual's bar charts, as SVG.

use crate::report::{Figures, Report, rounded};
use harness::Res;
use std::path::Path;

const WIDTH: f64 = 720.0;
/// Where the bars begin, to the right of their labels.
const BARS_LEFT: f64 = 190.0;
const BAR_WIDTH_MAX: f64 = 460.0;
const BAR_HEIGHT: f64 = 14.0;
/// From the palette of Okabe and Ito, which colour-blind readers can tell apart.
const COLOURS: [&str; 3] = ["#0072b2", "#e69f00", "#009e73"];

/// Writes a chart each of throughput, latency and CPU time into `folder`.
pub fn write_all(report: &Report, workloads: &[&str], folder: &Path) -> Res<()> {
    std::fs::create_dir_all(folder).map_err(|e| format!("{}: {e}", folder.display()))?;
    let write = |name: &str, title: &str, figure: fn(Figures) -> f64| {
        let file = folder.join(name);
        std::fs::write(&file, draw(report, workloads, title, figure))
            .map_err(|e| format!("{}: {e}", file.display()))
    };
    write("throughput.svg", "Operations per second (more is better)", |f| f.per_second)?;
    write("latency.svg", "p99 latency in ms (less is better)", |f| f.p99_ms)?;
    write("cpu.svg", "Server CPU time per operation in µs (less is better)", |f| f.cpu_us)
}

/// A group of horizontal bars for each workload, one per system, on a linear scale from zero.
fn draw(report: &Report, workloads: &[&str], title: &str, figure: fn(Figures) -> f64) -> String {
    let systems = report.systems();
    let value = |workload: &str, system: &str| report.figures(workload, system).map(figure);
    let values = workloads.iter().flat_map(|w| systems.iter().filter_map(|system| value(w, system)));
    let largest = values.fold(f64::MIN_POSITIVE, f64::max);
    let text = |x: f64, y: f64, style: &str, text: &str| {
        format!("<text x=\"{x:.1}\" y=\"{y}\"{style}>{text}</text>\n")
    };
    let bar = |x: f64, y: f64, width: f64, colour: &str| {
        format!(
            "<rect x=\"{x}\" y=\"{y}\" width=\"{width:.1}\" height=\"{BAR_HEIGHT}\" fill=\"{colour}\"/>\n"
        )
    };
    let mut body = text(BARS_LEFT, 22.0, " font-size=\"14\" font-weight=\"bold\"", title);
    let mut x = BARS_LEFT;
    for (system, colour) in systems.iter().zip(COLOURS) {
        body += &(bar(x, 32.0, BAR_HEIGHT, colour) + &text(x + 20.0, 43.0, "", system));
        x += 100.0;
    }
    let mut y = 60.0;
    for workload in workloads.iter().filter(|w| report.workloads().contains(w)) {
        body += &text(BARS_LEFT - 8.0, y + 11.0, " text-anchor=\"end\"", workload);
        for (system, colour) in systems.iter().zip(COLOURS) {
            let Some(value) = value(workload, system) else { continue };
            let width = BAR_WIDTH_MAX * value / largest;
            body += &bar(BARS_LEFT, y, width, colour);
            body += &text(BARS_LEFT + width + 6.0, y + 11.0, "", &rounded(value));
            y += BAR_HEIGHT + 2.0;
        }
        y += 10.0;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{y}\" viewBox=\"0 0 {WIDTH} {y}\" \
         font-family=\"sans-serif\" font-size=\"12\" role=\"img\">\n<title>{title}</title>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n{body}</svg>\n"
    )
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
        let svg = draw(&report, &["write", "not measured"], "CPU", |f| f.cpu_us);
        assert!(svg.contains("width=\"115.0\"") && svg.contains("width=\"460.0\""), "{svg}");
        assert!(!svg.contains("batch") && !svg.contains("not measured"), "{svg}");
    }
}
