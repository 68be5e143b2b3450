//! One reading of all metrics of a node. A request costs the node about the same whatever it asks for.

use sbc_tests::node::Node;
use serde_json::Value;

use crate::wait_equal;

pub(crate) struct Metrics(Vec<Value>);

impl Metrics {
    /// Waits for a reading in which the named metrics have these sums.
    #[track_caller]
    pub(crate) fn wait(what: &str, node: &Node, expected: &[(&str, u64)]) -> Metrics {
        let mut metrics = Metrics(Vec::new());
        wait_equal(what, &Vec::new(), || {
            metrics = Metrics::read(node);
            let sums = expected.iter().map(|(name, sum)| (*name, metrics.sum(name), *sum));
            let wrong = sums.filter(|(_, found, sum)| found != sum);
            Vec::from_iter(wrong.map(|(name, found, sum)| format!("{name} is {found}, not {sum}")))
        });
        metrics
    }

    fn read(node: &Node) -> Metrics {
        Metrics(serde_json::from_value(node.ctl("stats sbc_")["stats"].take()).expect("a list"))
    }

    /// The number of combinations of a name and labels.
    pub(crate) fn series(&self) -> u64 {
        self.0.len() as u64
    }

    /// The sum of a metric over its labels, as a whole number. The metric must exist.
    pub(crate) fn sum(&self, name: &str) -> u64 {
        let rows = self.0.iter().filter(|row| row["name"] == name);
        let sum = rows.filter_map(|row| row["value"].as_f64()).reduce(|sum, value| sum + value);
        format!("{:.0}", sum.expect(name)).parse().expect(name)
    }
}
