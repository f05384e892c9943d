//! The trace of `up` or `build`: a span for the command, and one for each service and build below it. The trace is sent as OTLP JSON
//! when the command ends, if OpenTelemetry's variables name a collector. A failure is only a warning.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use orch_console::printer;
use orch_notice as notice;
use orch_spec::log_driver::encoded_pairs;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

/// Less than OpenTelemetry's ten seconds: the user waits for it.
const DEFAULT_TIMEOUT_MS: u64 = 2000;

/// A process runs one command.
static TRACE: Mutex<Option<Trace>> = Mutex::new(None);

struct Trace {
    endpoint: String,
    command: &'static str,
    start: Timestamp,
    spans: BTreeMap<String, Span>,
}

struct Span {
    start: Timestamp,
    end: Timestamp,
    failed: bool,
}

fn current() -> MutexGuard<'static, Option<Trace>> {
    TRACE.lock()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn exporter_setting(name: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}")).or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

/// Starts the trace, if one is asked for.
pub fn begin(command: &'static str) {
    let is_off = variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
        || variable("OTEL_TRACES_EXPORTER").is_some_and(|list| !list.contains("otlp"));
    if is_off {
        return;
    }
    let general =
        variable("OTEL_EXPORTER_OTLP_ENDPOINT").map(|base| format!("{}/v1/traces", base.trim_end_matches('/')));
    let endpoint = variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").or(general);
    *current() = endpoint.map(|endpoint| Trace { endpoint, command, start: Timestamp::now(), spans: BTreeMap::new() });
}

/// Records progress of a service or build. Its span lasts from its first progress to its last.
pub fn note(kind: &str, name: &str, failed: bool) {
    if let Some(trace) = &mut *current() {
        let now = Timestamp::now();
        let span = trace.spans.entry(format!("{kind} {name}")).or_insert(Span { start: now, end: now, failed });
        span.end = now;
        span.failed |= failed;
    }
}

/// Ends the trace and sends it.
pub async fn send(failed: bool) {
    let Some(trace) = current().take() else { return };
    if let Err(error) = export(&trace, failed).await {
        printer::say(notice::trace_not_sent(&error));
    }
}

async fn export(trace: &Trace, failed: bool) -> Result<()> {
    let (id, parent) = match variable("TRACEPARENT").as_deref().and_then(parse_parent) {
        Some((_, _, false)) => return Ok(()),
        Some((id, parent, true)) => (id.to_owned(), parent.to_owned()),
        None => (random_id()? + &random_id()?, String::new()),
    };
    ensure!(exporter_setting("PROTOCOL").as_deref() != Some("grpc"), "orch sends OTLP by HTTP, not by gRPC");
    let encode = |name: &str, own: &str, parent: &str, span: &Span| {
        json!({
            "traceId": id, "spanId": own, "parentSpanId": parent, "name": name, "kind": 1,
            "startTimeUnixNano": span.start.as_nanosecond().to_string(),
            "endTimeUnixNano": span.end.as_nanosecond().to_string(),
            "status": {"code": if span.failed { 2 } else { 1 }},
        })
    };
    let root = random_id()?;
    let whole = Span { start: trace.start, end: Timestamp::now(), failed };
    let mut spans = vec![encode(trace.command, &root, &parent, &whole)];
    for (name, span) in &trace.spans {
        spans.push(encode(name, &random_id()?, &root, span));
    }
    let scope = json!({"name": "orch", "version": env!("CARGO_PKG_VERSION")});
    let body = json!({"resourceSpans": [{"resource": resource()?, "scopeSpans": [{"scope": scope, "spans": spans}]}]});

    let url = trace.endpoint.parse().context("read the endpoint")?;
    let timeout = match exporter_setting("TIMEOUT") {
        Some(ms) => ms.parse().context("read the timeout")?,
        None => DEFAULT_TIMEOUT_MS,
    };
    let client = orch_https::client(&url, roots()?).timeout(Duration::from_millis(timeout)).build()?;
    let mut request = client.post(url).header("Content-Type", "application/json").body(body.to_string());
    for (name, value) in pairs("the list of headers", exporter_setting("HEADERS"))? {
        request = request.header(name, value);
    }
    let status = request.send().await.map_err(reqwest::Error::without_url)?.status();
    ensure!(status.is_success(), "the collector answered {status}");
    Ok(())
}

fn roots() -> Result<rustls::RootCertStore> {
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    let mut roots = rustls::RootCertStore::empty();
    if let Some(path) = exporter_setting("CERTIFICATE") {
        for certificate in CertificateDer::pem_file_iter(&path).with_context(|| format!("read {path}"))? {
            roots.add(certificate?)?;
        }
    }
    Ok(roots)
}

fn resource() -> Result<Value> {
    let mut all = BTreeMap::from([("service.name".to_owned(), "orch".to_owned())]);
    all.extend(pairs("OTEL_RESOURCE_ATTRIBUTES", variable("OTEL_RESOURCE_ATTRIBUTES"))?);
    all.extend(variable("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
    let attributes: Value =
        all.iter().map(|(key, value)| json!({"key": key, "value": {"stringValue": value}})).collect();
    Ok(json!({"attributes": attributes}))
}

fn pairs(what: &str, text: Option<String>) -> Result<Vec<(String, String)>> {
    encoded_pairs(&text.unwrap_or_default()).map_err(|why| anyhow!("{what}: {why}"))
}

fn random_id() -> Result<String> {
    Ok(format!("{:016x}", getrandom::u64()?))
}

/// The trace, the span, and whether they are sampled. W3C Trace Context says to ignore an invalid value.
fn parse_parent(text: &str) -> Option<(&str, &str, bool)> {
    let [_, trace, span, flags, ..] = text.split('-').collect::<Vec<_>>()[..] else { return None };
    let is_id = |id: &str, digits| {
        id.len() == digits && id.bytes().all(|digit| digit.is_ascii_hexdigit()) && id.contains(|digit| digit != '0')
    };
    if !is_id(trace, 32) || !is_id(span, 16) {
        return None;
    }
    let is_sampled = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
    Some((trace, span, is_sampled))
}
