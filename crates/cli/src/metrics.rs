//! `--metrics`: serves the library's metrics over HTTP in the Prometheus text format.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use metrics::atomics::AtomicU64;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::args::Settings;
use crate::failure::Failure;
use crate::health::{self, LIVENESS_PATH, READINESS_PATH};
use crate::http::{Response, serve_once};
use crate::output::tell;

/// Timeout for reading one HTTP request and writing its response. It is short, so that idle connections
/// cannot occupy all request slots for long. For comparison, a Prometheus scraper gives up after 10 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of concurrent requests. Further connections wait in the listen backlog.
const REQUESTS_MAX: usize = 64;

/// The HTTP content type of the Prometheus text format.
const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Starts the metrics server if `--metrics` is configured.
pub(crate) fn begin(settings: &Settings) -> Result<(), Failure> {
    match settings.general.metrics {
        None => Ok(()),
        Some(address) => match serve(address) {
            // A config file or variable applies to every command on the machine, and only one can bind the
            // port.
            Err(failure) if settings.flags.metrics.is_none() => {
                tracing::warn!(%failure, "no metrics are served");
                Ok(())
            }
            served => served,
        },
    }
}

/// Installs the global recorder and serves its metrics until the process exits.
fn serve(address: SocketAddr) -> Result<(), Failure> {
    let fault = |error: std::io::Error| Failure::runtime(format!("--metrics {address}: {error}"));
    let listener = peerchannel::options::bind_tcp(address).map_err(fault)?;
    if address.port() == 0 {
        tell(&format!("metrics at http://{}/metrics", listener.local_addr().map_err(fault)?));
    }
    let registry = Registry::default();
    metrics::set_global_recorder(registry.clone())
        .map_err(|error| Failure::runtime(format!("--metrics: {error}")))?;
    tokio::spawn(async move {
        let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
        while let Ok(permit) = permits.clone().acquire_owned().await {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let registry = registry.clone();
                    tokio::spawn(async move {
                        let _ = timeout(
                            REQUEST_TIMEOUT,
                            serve_once(stream, |request| answer(request, &registry)),
                        )
                        .await;
                        drop(permit);
                    });
                }
                // Probably out of file descriptors, so back off.
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a metrics connection");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    });
    Ok(())
}

async fn answer(request: Request<Incoming>, registry: &Registry) -> Response {
    let verdict = |health: Result<(), String>| match health {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    };
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let (status, text) = match request.uri().path() {
        "/metrics" if is_read => (StatusCode::OK, registry.text()),
        LIVENESS_PATH if is_read => verdict(health::liveness().await.map_err(str::to_owned)),
        READINESS_PATH if is_read => verdict(health::readiness().await),
        _ => (StatusCode::NOT_FOUND, "GET /metrics\n".to_owned()),
    };
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(TEXT));
    response
}

/// The metrics recorder, which stores values by name and labels.
#[derive(Debug, Clone, Default)]
struct Registry(Arc<Mutex<BTreeMap<String, Family>>>);

/// All time series of one metric name.
#[derive(Debug, Default)]
struct Family {
    about: String,
    kind: Kind,
    // Values keyed by their formatted label set: one for each mesh of this process.
    values: BTreeMap<String, Arc<AtomicU64>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Counter,
    // Stored as the bits of an `f64`.
    Gauge,
}

impl Registry {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Family>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn describe(&self, name: &KeyName, about: &SharedString) {
        self.lock().entry(name.as_str().to_owned()).or_default().about = about.to_string();
    }

    fn register(&self, key: &Key, kind: Kind) -> Arc<AtomicU64> {
        let escaped = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let label = |label: &metrics::Label| format!("{}=\"{}\"", label.key(), escaped(label.value()));
        let labels = key.labels().map(label).collect::<Vec<_>>().join(",");
        let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
        let mut families = self.lock();
        let family = families.entry(key.name().to_owned()).or_default();
        family.kind = kind;
        family.values.entry(labels).or_default().clone()
    }

    /// Renders the metrics in the Prometheus text format, version 0.0.4.
    fn text(&self) -> String {
        let mut text = String::new();
        for (name, family) in self.lock().iter() {
            let kind = if family.kind == Kind::Gauge { "gauge" } else { "counter" };
            let _ = writeln!(text, "# HELP {name} {}\n# TYPE {name} {kind}", family.about);
            for (labels, value) in &family.values {
                let value = value.load(Ordering::Relaxed);
                let _ = match family.kind {
                    Kind::Counter => writeln!(text, "{name}{labels} {value}"),
                    Kind::Gauge => writeln!(text, "{name}{labels} {}", f64::from_bits(value)),
                };
            }
        }
        text
    }
}

impl Recorder for Registry {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, about: SharedString) {
        self.describe(&name, &about);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, about: SharedString) {
        self.describe(&name, &about);
    }

    // The library has no histograms.
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.register(key, Kind::Counter))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.register(key, Kind::Gauge))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_render_in_prometheus_text_format() {
        let registry = Registry::default();
        metrics::with_local_recorder(&registry, || {
            metrics::describe_counter!("c_total", "What is counted");
            metrics::counter!("c_total", "mesh" => "a \"b\"").absolute(7);
            metrics::gauge!("g").set(2.5);
        });
        let expected = "# HELP c_total What is counted\n# TYPE c_total counter\nc_total{mesh=\"a \\\"b\\\"\"} 7\n\
                        # HELP g \n# TYPE g gauge\ng 2.5\n";
        assert_eq!(registry.text(), expected);
    }
}
