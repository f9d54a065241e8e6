//! The metric families of one scrape, and the limit on their series.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge;
use prometheus_client::registry::{Metric, Registry};

use super::declared::{self, Bound, Declaration};

type Labels = Vec<(&'static str, String)>;
type Gauge = gauge::Gauge<f64, AtomicU64>;
type Seconds = Counter<f64, AtomicU64>;

/// The families so far.
pub(super) struct Families {
    registry: Registry,
    omitted: Labelled<Gauge, 1>,
}

/// A family with `N` labels.
pub(super) struct Labelled<M, const N: usize> {
    keys: &'static [&'static str],
    family: Family<Labels, M>,
}

impl Families {
    /// Creates a registry in which each series has the label `node`.
    pub(super) fn new(node: &str) -> Self {
        let labels = [("node".into(), node.to_owned().into())];
        let mut registry = Registry::with_prefix_and_labels("overlay", labels.into_iter());
        let omitted = register(&mut registry, &declared::OMITTED.0);
        Self { registry, omitted }
    }

    pub(super) fn single(&mut self, gauge: &declared::Gauge<0>, value: f64) {
        self.gauge(gauge).set([], value);
    }

    pub(super) fn gauge<const N: usize>(&mut self, gauge: &declared::Gauge<N>) -> Labelled<Gauge, N> {
        register(&mut self.registry, &gauge.0)
    }

    pub(super) fn counter<const N: usize>(&mut self, counter: &declared::Counter<N>) -> Labelled<Counter, N> {
        register(&mut self.registry, &counter.0)
    }

    pub(super) fn seconds<const N: usize>(&mut self, counter: &declared::Counter<N>) -> Labelled<Seconds, N> {
        register(&mut self.registry, &counter.0)
    }

    /// Returns as many objects as the bound allows, in the given order, and counts the others.
    pub(super) fn limit<T, K: Ord>(
        &self,
        bound: &Bound,
        objects: impl IntoIterator<Item = T>,
        order: impl FnMut(&T) -> K,
    ) -> Vec<T> {
        let mut objects: Vec<_> = objects.into_iter().collect();
        self.omitted.set([bound.kind], objects.len().saturating_sub(bound.most) as f64);
        objects.sort_by_cached_key(order);
        objects.truncate(bound.most);
        objects
    }

    pub(super) fn encode(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        prometheus_text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

fn register<M: Default, const N: usize>(registry: &mut Registry, metric: &Declaration) -> Labelled<M, N>
where
    Family<Labels, M>: Metric,
{
    let family = Family::default();
    registry.register(metric.name, metric.help, family.clone());
    Labelled { keys: metric.labels, family }
}

impl<M, const N: usize> Labelled<M, N> {
    fn labels(&self, values: [&str; N]) -> Labels {
        self.keys.iter().copied().zip(values.map(str::to_owned)).collect()
    }
}

impl<const N: usize> Labelled<Gauge, N> {
    pub(super) fn set(&self, values: [&str; N], value: f64) {
        self.family.get_or_create(&self.labels(values)).set(value);
    }
}

impl<const N: usize> Labelled<Counter, N> {
    pub(super) fn add(&self, values: [&str; N], count: u64) {
        self.family.get_or_create(&self.labels(values)).inc_by(count);
    }
}

impl<const N: usize> Labelled<Seconds, N> {
    pub(super) fn add_micros(&self, values: [&str; N], micros: u64) {
        self.family.get_or_create(&self.labels(values)).inc_by(micros as f64 / 1e6);
    }
}
