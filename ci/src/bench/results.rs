//! The table of measurements and targets.

/// A bound on a measurement, or on its ratio to the baseline.
#[derive(Clone, Copy)]
pub(super) enum Target {
    None,
    AtMost(f64),
    AtLeast(f64),
    RatioAtMost(f64),
    RatioAtLeast(f64),
}

#[derive(Default)]
pub(super) struct Results {
    rows: Vec<String>,
    errors: Vec<String>,
}

impl Results {
    /// Adds a size or a memory use. Zero means that there was nothing to measure, which fails the task.
    pub(super) fn add_size(&mut self, name: &str, measured: f64, baseline: Option<f64>, target: Target) {
        if measured == 0.0 {
            return self.add_error(format!("{name} was not measured"));
        }
        self.add(name, measured, baseline, target);
    }

    /// Adds a measurement, whose `name` ends with its unit. Without a `baseline`, its ratio is to the target. A missed
    /// target fails the task.
    pub(super) fn add(&mut self, name: &str, measured: f64, baseline: Option<f64>, target: Target) {
        let base = baseline.unwrap_or_default();
        // `excess` is above 1 if the target is missed.
        let (text, bound, excess) = match target {
            Target::None => (String::new(), None, 0.0),
            Target::AtMost(most) => (format!("≤ {most}"), Some(most), measured / most),
            Target::AtLeast(least) => (format!("≥ {least}"), Some(least), least / measured),
            Target::RatioAtMost(most) => (format!("≤ {most:.2} ×"), None, measured / base / most),
            Target::RatioAtLeast(least) => (format!("≥ {least:.2} ×"), None, least * base / measured),
        };
        let number = |value: f64| format!("{value:.*}", usize::from(value < 100.0));
        let ratio = baseline
            .or(bound)
            .map_or("-".to_owned(), |base| format!("{:.2}", measured / base));
        let result = match target {
            Target::None => "",
            _ if excess <= 1.0 => "met",
            _ => "MISSED",
        };
        let row = format_row([
            name,
            &number(measured),
            &baseline.map_or("-".to_owned(), number),
            &ratio,
            &text,
            result,
        ]);
        println!("{row}");
        self.rows.push(row);
        if excess > 1.0 || excess.is_nan() {
            self.add_error(format!("{name} misses its target by a factor of {excess:.2}"));
        }
    }

    pub(super) fn add_error(&mut self, error: String) {
        self.errors.push(error);
    }

    /// Prints the table, and returns the errors.
    pub(super) fn finish(self) -> Result<(), String> {
        let header = format_row(["measurement", "measured", "baseline", "ratio", "target", ""]);
        println!("\n{header}\n{}", self.rows.join("\n"));
        self.errors
            .is_empty()
            .then_some(())
            .ok_or_else(|| self.errors.join("\n"))
    }
}

fn format_row([name, measured, baseline, ratio, target, result]: [&str; 6]) -> String {
    format!("{name:<52} {measured:>8} {baseline:>8} {ratio:>6} {target:>9}  {result}")
        .trim_end()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_missed_target_fails() {
        let mut results = Results::default();
        results.add("a", 96.0, Some(100.0), Target::RatioAtLeast(0.95));
        results.add("b", 1.1, None, Target::AtMost(1.0));
        assert!(results.rows[0].ends_with("met") && results.rows[1].ends_with("MISSED"));
        assert_eq!(results.finish().unwrap_err(), "b misses its target by a factor of 1.10");
    }

    #[test]
    fn a_missing_measurement_fails() {
        let mut results = Results::default();
        results.add_size("a", 0.0, None, Target::AtMost(10.0));
        results.add_size("b", 0.0, Some(0.7), Target::RatioAtMost(1.2));
        results.add("c", 0.0, Some(0.0), Target::RatioAtLeast(0.95));
        assert_eq!(results.errors.len(), 3, "{:?}", results.errors);
    }
}
